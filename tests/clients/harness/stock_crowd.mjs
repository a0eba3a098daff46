// Many stock clients, spread evenly over rooms. Each room has one sender, whose messages are numbered.
import assert from "node:assert/strict";
import { io } from "socket.io-client";
import { token } from "./tokens.mjs";
import { eventually } from "./wait.mjs";

const CONCURRENT_CONNECTS = 20;
const TOKEN_SECONDS = 3600;

class Member {
  disconnects = 0;
  unacknowledged = 0;
  hasLostSession = false;
  received = new Set();

  constructor(url, room, options) {
    this.room = room;
    this.socket = io(url, { forceNew: true, autoConnect: false, retries: 10, ackTimeout: 10_000, ...options });
    this.socket.on("message", ({ text }) => this.received.add(text));
    this.socket.on("disconnect", () => (this.disconnects += 1));
    this.socket.on("connect", () => (this.hasLostSession ||= this.disconnects > 0 && !this.socket.recovered));
  }

  async request(event, payload) {
    const ack = await this.socket.emitWithAck(event, payload);
    if (ack.error?.retry) return this.request(event, payload);
    assert.ok(ack.ok, JSON.stringify(ack));
  }
}

export class StockCrowd {
  #members;
  /** Number of messages that this crowd has sent, by room. */
  sent = {};

  /** The clients have tokens if there is a `key`. */
  constructor({ url, name, count, rooms, key, transports = ["polling", "websocket"] }) {
    this.#members = Array.from({ length: count }, (_, nth) => {
      const user = `${name}-${nth}`;
      const claims = { sub: user, rooms: ["*"], exp: Date.now() / 1000 + TOKEN_SECONDS };
      const auth = key ? { token: token(key, claims) } : { user };
      return new Member(url, `room-${nth % rooms}`, { transports, auth });
    });
  }

  /** Connects a few clients at a time, until each has its WebSocket. */
  connect() {
    return this.#forEach(({ socket }) => {
      socket.connect();
      return eventually("a WebSocket", () => socket.connected && socket.io.engine.transport.name === "websocket");
    });
  }

  join() {
    return this.#forEach((member) => member.request("join", member.room));
  }

  /**
   * Lets the nth client send a message. Returns the time until the ack, unless the client was disconnected meanwhile, or first had to
   * send earlier messages.
   */
  async send(nth) {
    const member = this.#members[nth];
    const { room, socket, disconnects } = member;
    const isSentAtOnce = socket.connected && member.unacknowledged === 0;
    const began = performance.now();
    this.sent[room] = (this.sent[room] ?? 0) + 1;
    const text = String(this.sent[room]);
    member.unacknowledged += 1;
    await member.request("message", { room, text, mid: text });
    member.unacknowledged -= 1;
    return isSentAtOnce && member.disconnects === disconnects ? performance.now() - began : undefined;
  }

  /** Counts clients. `incomplete` ones lack a message of `sent`. */
  counts(sent = this.sent) {
    const count = (matches) => this.#members.filter(matches).length;
    return {
      disconnected: count(({ disconnects }) => disconnects > 0),
      away: count(({ socket }) => !socket.connected),
      notRecovered: count(({ hasLostSession }) => hasLostSession),
      incomplete: count(({ room, received }) => received.size < sent[room]),
    };
  }

  close() {
    for (const { socket } of this.#members) socket.disconnect();
  }

  async #forEach(work) {
    const remaining = this.#members.values();
    const run = async () => {
      for (const member of remaining) await work(member);
    };
    await Promise.all(Array.from({ length: CONCURRENT_CONNECTS }, run));
  }
}

/** Number of clients whose session is on this node, or whose WebSocket it proxies. */
export async function clientsThrough(cluster, node) {
  const { sockets, relayed } = (await cluster.admin(node, "/v1/cluster")).nodes.find(({ name }) => name === node.name);
  return sockets + relayed;
}
