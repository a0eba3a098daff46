// The company's users. Each runs the real client store with one open room, so it makes that store's requests and retries.
import { createStore } from "../../../../src/chat/moim-store.mjs";
import { startSending, sum } from "../common.mjs";
import { Layout, MESSAGE_CHARACTERS, roomName, userName } from "./layout.mjs";
import { LightSocket } from "./light_socket.mjs";
import { Routing } from "./routing.mjs";

const MESSAGES_PER_SECOND = 2;
const LEISURELY_CONCURRENCY = 6;

const newCounts = () => ({ timeouts: 0, refusals: 0, reconnects: 0, lostSessions: 0, strayDisconnects: 0 });

class User {
  /** When it first had the complete room list. */
  listedAt;
  /** When its session began. It must receive every message that is sent to its rooms from then on. */
  sessionAt = Infinity;
  /** Has a true element at the number of each message that it has received. */
  received = [];
  #isIdle = false;

  constructor(nth, { layout, routing, counts }) {
    this.nth = nth;
    const openRoom = roomName(layout.firstRoom(nth));
    this.socket = new LightSocket({ routing, user: userName(nth), openRoom });
    this.store = createStore(this.socket);
    this.store.open(openRoom);
    this.socket.on("ready", ({ recovered }) => {
      if (this.sessionAt !== Infinity) {
        counts.reconnects += 1;
        counts.lostSessions += Number(!recovered);
      }
      if (!recovered) this.sessionAt = performance.now();
      this.store.settled().then(() => (this.#isIdle = true));
    });
    this.socket.on("disconnect", () => {
      this.#isIdle = false;
      counts.strayDisconnects += Number(!this.socket.route.isRetired);
    });
    this.socket.on("message", ({ text }) => (this.received[parseInt(text)] = true));
    this.socket.on("ack", (event, ack) => {
      if (!ack) counts.timeouts += 1;
      else if (ack.error?.retry) counts.refusals += 1;
      if (event !== "rooms" || this.listedAt) return;
      const { loaded, rooms } = this.store.getSnapshot();
      const isComplete = loaded && rooms.filter(({ unread }) => unread > 0).length === layout.roomsPerUser;
      if (isComplete) this.listedAt = performance.now();
    });
  }

  /** Whether it is on a node that stays, and its store has finished the requests that follow a `ready`. */
  get isSettled() {
    return this.#isIdle && this.listedAt !== undefined && !this.socket.route.isRetired;
  }
}

export class Crowd {
  #users = [];
  #messages = [];
  #layout;
  #routing;
  #counts = newCounts();
  #arrivedAt;
  #stopSending;

  constructor({ ports, ...sizes }) {
    this.#layout = new Layout(sizes);
    this.#routing = new Routing(ports);
  }

  /** Lets the first `count` users log in and load, a few at a time. */
  async arriveAtLeisure(count) {
    const run = async () => {
      while (this.#users.length < count) await this.#addUser().store.settled();
    };
    await Promise.all(Array.from({ length: LEISURELY_CONCURRENCY }, run));
  }

  logOut() {
    for (const { socket } of this.#users.splice(0)) socket.removeAllListeners().disconnect();
  }

  /** Lets all users connect at once. Those who have loaded begin to send messages. */
  arrive() {
    this.#arrivedAt = performance.now();
    while (this.#users.length < this.#layout.users) this.#addUser();
    this.#stopSending = startSending(MESSAGES_PER_SECOND, (nth) => this.#send(nth));
  }

  retire(port) {
    this.#routing.retire(port);
  }

  restore(port) {
    this.#routing.restore(port);
  }

  /** `lastListMs` is the time from the arrival until the latest room list. */
  progress() {
    const listed = this.#users.filter(({ listedAt }) => listedAt);
    return {
      listed: listed.length,
      lastListMs: listed.reduce((latest, { listedAt }) => Math.max(latest, listedAt - this.#arrivedAt), 0),
      settled: this.#users.filter(({ isSettled }) => isSettled).length,
      acked: this.#messages.filter(({ ack }) => ack?.ok).length,
    };
  }

  /** Returns the counts since the last call. */
  takeCounts() {
    const counts = { ...this.#counts, presenceEvents: sum(this.#users.map(({ socket }) => socket.presenceEvents)) };
    Object.assign(this.#counts, newCounts());
    for (const { socket } of this.#users) socket.presenceEvents = 0;
    return counts;
  }

  stopSending() {
    this.#stopSending();
  }

  /** Returns the acknowledged messages, the number of the others, and the number of deliveries that are due but have not happened. */
  audit() {
    const acked = this.#messages.filter(({ ack }) => ack?.ok);
    const isMissing = ({ number, room, sentAt }, { nth, sessionAt, received }) =>
      !received[number] && sessionAt < sentAt && this.#layout.isMember(nth, room);
    return {
      acked: acked.map(({ room, ack }) => ({ room: roomName(room), id: ack.id })),
      unacked: this.#messages.length - acked.length,
      undelivered: sum(acked.map((message) => this.#users.filter((user) => isMissing(message, user)).length)),
    };
  }

  #addUser() {
    const user = new User(this.#users.length, { layout: this.#layout, routing: this.#routing, counts: this.#counts });
    this.#users.push(user);
    return user;
  }

  async #send(nth) {
    const senders = this.#users.filter(({ isSettled }) => isSettled);
    if (senders.length === 0) return;
    const sender = senders[nth % senders.length];
    const number = this.#messages.length;
    const message = { number, room: this.#layout.firstRoom(sender.nth), sentAt: performance.now() };
    this.#messages.push(message);
    const text = `${number} `.padEnd(MESSAGE_CHARACTERS, ".");
    message.ack = await sender.store.send({ room: roomName(message.room), text });
  }
}
