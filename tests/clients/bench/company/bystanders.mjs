// Stock clients that chat in a room of their own, whatever the company does.
import { request } from "../../harness/aged.mjs";
import { Member } from "../../harness/stock_crowd.mjs";
import { RECOMMENDED_OPTIONS, percentile, startSending, sum } from "../common.mjs";
import { Routing } from "./routing.mjs";

const ROOM = "bystanders";
const CLIENTS = 6;
const MESSAGES_PER_SECOND = 50;
/** Without `retries`, a message does not wait for the ack of the one before it. */
const OPTIONS = { transports: ["websocket"], reconnectionDelay: RECOMMENDED_OPTIONS.reconnectionDelay, retries: 0 };

export class Bystanders {
  strayDisconnects = 0;
  #members;
  #messages = [];
  /** Number of messages whose waits have been taken. */
  #taken = 0;
  #stopSending;

  constructor(ports) {
    this.routing = new Routing(ports);
    this.#members = Array.from({ length: CLIENTS }, (_, nth) => this.#connect(`bystander-${nth}`));
  }

  /** Number of messages so far. */
  get sent() {
    return this.#messages.length;
  }

  join() {
    return Promise.all(this.#members.map(({ socket }) => request(socket, "join", ROOM)));
  }

  startSending() {
    this.#stopSending = startSending(MESSAGES_PER_SECOND, (nth) => this.#send(nth));
  }

  stopSending() {
    this.#stopSending?.();
  }

  /** Whether the first `count` messages are acknowledged. */
  areAcked(count) {
    return this.#messages.slice(0, count).every(({ id }) => id);
  }

  /** The waits of the first `count` messages, except those of earlier calls. One without an ack counts with its wait so far. */
  takeWaits(count = this.sent) {
    const messages = this.#messages.slice(this.#taken, count);
    this.#taken = count;
    const waits = messages.map(({ sentAt, ackedAt = performance.now() }) => ackedAt - sentAt);
    return { ackP99Ms: percentile(waits, 0.99), ackMaxMs: waits.reduce((a, b) => Math.max(a, b), 0) };
  }

  /** Like `Crowd.audit`. */
  audit() {
    const acked = this.#messages.filter(({ id }) => id);
    return {
      acked: acked.map(({ id }) => ({ room: ROOM, id })),
      unacked: this.sent - acked.length,
      undelivered: sum(this.#members.map(({ received }) => acked.filter(({ text }) => !received.has(text)).length)),
    };
  }

  close() {
    this.stopSending();
    for (const { socket } of this.#members) socket.off("disconnect").disconnect();
  }

  #connect(user) {
    let route;
    const nextUrl = () => {
      route = this.routing.pick();
      return `http://127.0.0.1:${route.port}`;
    };
    const member = new Member(nextUrl(), ROOM, { ...OPTIONS, auth: { user } });
    const { socket } = member;
    socket.io.on("reconnect_attempt", () => (socket.io.uri = nextUrl()));
    socket.on("disconnect", () => (this.strayDisconnects += Number(!route.isRetired)));
    socket.connect();
    return member;
  }

  async #send(nth) {
    const text = String(nth);
    const message = { text, sentAt: performance.now() };
    this.#messages.push(message);
    const { socket } = this.#members[nth % CLIENTS];
    // The audit reports a message that has failed.
    const ack = await request(socket, "message", { room: ROOM, text, mid: text }).catch(() => undefined);
    if (ack) Object.assign(message, { id: ack.id, ackedAt: performance.now() });
  }
}
