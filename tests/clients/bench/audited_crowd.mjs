// Stock clients who chat in rooms and account for every delivery of every message.
import { io } from "socket.io-client";
import { createSocket, send } from "../../../src/chat/moim-client.mjs";
import { Member } from "../harness/stock_crowd.mjs";
import { PATIENCE, eventually, within } from "../harness/wait.mjs";
import { RECOMMENDED_OPTIONS, percentile, startSending, sum } from "./common.mjs";

const ROOM_MEMBERS = 20;
const CHARACTERS = 100;
const CONCURRENT_CONNECTS = 20;
/** Time for a delivery that a later message to the same room has overtaken. */
const LATE_DELIVERY_WAIT = { within: 2000 };

class ModuleMember extends Member {
  createSocket(url, options) {
    return createSocket(io, url, options);
  }

  request(event, payload) {
    return send(this.socket, event, payload);
  }
}

export class AuditedCrowd {
  #members;
  #rooms = new Map();
  /** Each message by its text. `awaited` has the members that have not received it, and `waitMs` its longest wait so far. */
  #messages = new Map();
  /** The socket id of each member that has kept its session during this measurement. */
  #sessions = new Map();
  #stopSending;

  /** The clients use the client module if `usesModule`, and else the recommended options and `retries`. */
  constructor({ url, clients, usesModule = false }) {
    const roomCount = Math.ceil(clients / ROOM_MEMBERS);
    this.#members = Array.from({ length: clients }, (_, nth) => {
      const room = `room-${nth % roomCount}`;
      const auth = { user: `user-${nth}` };
      const member = usesModule
        ? new ModuleMember(url, room, { auth })
        : new Member(url, room, { ...RECOMMENDED_OPTIONS, auth });
      this.#rooms.set(room, [...(this.#rooms.get(room) ?? []), member]);
      member.socket.on("message", ({ text }) => {
        const message = this.#messages.get(text);
        if (message.awaited.delete(member)) message.waitMs = performance.now() - message.sentAt;
      });
      member.socket.on("connect", () => {
        const { recovered, id } = member.socket;
        if (!recovered || id !== this.#sessions.get(member)) this.#sessions.delete(member);
      });
      return member;
    });
  }

  /** Connects the clients and joins their rooms. Each has then received a message, and so has an offset to recover from. */
  async join() {
    // A room's members connect in a row, so that the balancer spreads each room over all servers.
    const remaining = [...this.#rooms.values()].flat().values();
    const joinEach = async () => {
      for (const member of remaining) {
        member.socket.connect();
        await within(PATIENCE, "a client joins", member.request("join", member.room));
      }
    };
    await Promise.all(Array.from({ length: CONCURRENT_CONNECTS }, joinEach));
    await this.#flushRooms();
  }

  /** Lets the clients take turns to send `rate` messages a second. */
  startMeasuring(rate) {
    const members = this.#members;
    this.#sessions = new Map(members.map((member) => [member, member.socket.id]));
    for (const member of members) member.duplicates = 0;
    this.#stopSending = startSending(rate, (nth) => this.#send(members[nth % members.length]));
  }

  /**
   * Stops sending once all clients are connected, and returns the figures since `startMeasuring`. Fails unless every message is
   * acknowledged. A message has one delivery for each member of its room, including the sender. A wait lasts from the send to the ack
   * or to a delivery, so a delivery that never happens has none.
   */
  async stopMeasuring() {
    const members = this.#members;
    await eventually("all clients are connected", () => members.every(({ socket }) => socket.connected));
    const messages = await within(PATIENCE, "all messages are acknowledged", this.#stopSending());
    const failed = messages.find(({ error }) => error);
    if (failed) throw failed.error;
    await this.#flushRooms();
    const missed = () => sum(messages.map(({ awaited }) => awaited.size));
    await eventually("all deliveries", () => missed() === 0, LATE_DELIVERY_WAIT).catch(() => {});
    const disconnected = members.filter(({ gaps }) => gaps.length > 0);
    const gaps = members.flatMap(({ gaps }) => gaps.splice(0));
    return {
      deliveries: sum(messages.map(({ room }) => this.#rooms.get(room).length)),
      missed: missed(),
      duplicates: sum(members.map(({ duplicates }) => duplicates)),
      disconnected: disconnected.length,
      kept: disconnected.filter((member) => this.#sessions.has(member)).length,
      medianGapMs: percentile(gaps, 0.5),
      p99GapMs: percentile(gaps, 0.99),
      longestWaitMs: messages.reduce((longest, { waitMs }) => Math.max(longest, waitMs), 0),
    };
  }

  close() {
    this.#stopSending?.();
    for (const { socket } of this.#members) socket.disconnect();
  }

  /** Resolves to the message's record once it is acknowledged or has failed with an `error`. */
  async #send(member) {
    const { room } = member;
    const mid = String(this.#messages.size);
    const text = mid.padEnd(CHARACTERS, "x");
    const message = { room, awaited: new Set(this.#rooms.get(room)), sentAt: performance.now() };
    this.#messages.set(text, message);
    await member.request("message", { room, text, mid }).catch((error) => (message.error = error));
    message.waitMs = performance.now() - message.sentAt;
    return message;
  }

  /** Sends one more message to each room, and waits until all members have it. */
  async #flushRooms() {
    const sends = [...this.#rooms.values()].map(([member]) => this.#send(member));
    const messages = await within(PATIENCE, "a message to each room is acknowledged", Promise.all(sends));
    await eventually("every client receives messages", () => messages.every(({ awaited }) => awaited.size === 0));
  }
}
