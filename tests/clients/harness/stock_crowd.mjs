// Many stock clients, spread evenly over rooms. Each room's messages are numbered, so only one crowd may send to it.
import assert from "node:assert/strict";
import { io } from "socket.io-client";
import { LIGHT_TRANSPORTS } from "./stock_crowd_transports.mjs";
import { token } from "./tokens.mjs";
import { eventually, sleep } from "./wait.mjs";

const CONCURRENT_CONNECTS = 20;
const TOKEN_SECONDS = 3600;

/** A stock client in one room, which records what it receives and how it reconnects. */
export class Member {
  disconnects = 0;
  unacknowledged = 0;
  hasLostSession = false;
  received = new Set();
  duplicates = 0;
  /** Milliseconds from each disconnect to the next connect. */
  gaps = [];
  #disconnectedAt;
  #id;

  constructor(url, room, options) {
    this.room = room;
    this.socket = this.createSocket(url, { forceNew: true, autoConnect: false, ...options });
    this.socket.on("message", ({ text }) => {
      if (this.received.has(text)) this.duplicates += 1;
      this.received.add(text);
    });
    this.socket.on("disconnect", () => {
      this.disconnects += 1;
      this.#disconnectedAt = performance.now();
    });
    this.socket.on("connect", () => {
      this.#id ??= this.socket.id;
      if (this.disconnects === 0) return;
      this.gaps.push(performance.now() - this.#disconnectedAt);
      this.hasLostSession ||= !this.socket.recovered || this.socket.id !== this.#id;
    });
  }

  createSocket(url, options) {
    return io(url, { retries: 10, ackTimeout: 10_000, ...options });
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

  /** The clients have tokens if there is a `key`, and lightweight transports if `isLight`. Other options go to socket.io-client. */
  constructor({ url, name, count, rooms, key, isLight, transports = ["polling", "websocket"], ...options }) {
    options.transports = isLight ? transports.map((transport) => LIGHT_TRANSPORTS[transport]) : transports;
    this.#members = Array.from({ length: count }, (_, nth) => {
      const user = `${name}-${nth}`;
      const claims = { sub: user, rooms: ["*"], exp: Date.now() / 1000 + TOKEN_SECONDS };
      const auth = key ? { token: token(key, claims) } : { user };
      return new Member(url, `room-${nth % rooms}`, { ...options, auth });
    });
  }

  /** Connects a few clients at a time, until each has its WebSocket. The connects are spread evenly over at least `durationMs`. */
  connect(durationMs = 0) {
    const began = performance.now();
    return this.#forEach(async ({ socket }, nth) => {
      const earlyMs = began + (durationMs * nth) / this.#members.length - performance.now();
      if (earlyMs > 0) await sleep(earlyMs);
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

  /** Number of messages that clients have received again. */
  duplicates() {
    return this.#members.reduce((sum, { duplicates }) => sum + duplicates, 0);
  }

  /** Returns the gaps since the last call: a list for each client that has reconnected. */
  takeGaps() {
    return this.#members.map(({ gaps }) => gaps.splice(0)).filter((gaps) => gaps.length > 0);
  }

  close() {
    for (const { socket } of this.#members) socket.disconnect();
  }

  async #forEach(work) {
    const remaining = this.#members.entries();
    const run = async () => {
      for (const [nth, member] of remaining) await work(member, nth);
    };
    await Promise.all(Array.from({ length: CONCURRENT_CONNECTS }, run));
  }
}

/** Number of clients whose session is on this node, or whose WebSocket it proxies. */
export async function clientsThrough(cluster, node) {
  const { sockets, relayed } = (await cluster.admin(node, "/v1/cluster")).nodes.find(({ name }) => name === node.name);
  return sockets + relayed;
}
