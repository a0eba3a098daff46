// Light WebSocket clients in rooms of 50, and the memory that the servers retain for them after each step of use.
import assert from "node:assert/strict";
import { once } from "node:events";
import { PATIENCE, eventually, sleep, within } from "../../harness/wait.mjs";
import { procField, sum } from "../common.mjs";
import { LightSocket } from "../company/light_socket.mjs";
import { Routing } from "../company/routing.mjs";

export const ROOM_MEMBERS = 50;
/** Few rooms are active at once, as among real users, so that no figure is a transient peak. */
const CONCURRENT_ROOMS = 4;
/** Time for the servers to finish a step's work, and for their allocators to release memory. */
const SETTLE_MS = 2000;
const DELIVERY_WAIT = { every: 2 };

export class Client {
  /** The number of `message` events so far. */
  received = 0;

  constructor(routing, user) {
    this.socket = new LightSocket({ routing, user });
    this.socket.on("message", () => (this.received += 1));
  }

  waitFor(event) {
    return within(PATIENCE, `a client gets ${event}`, once(this.socket, event));
  }

  /** Returns the ack, which must be positive. */
  async request(event, payload) {
    const ack = await new Promise((resolve, reject) => {
      this.socket.timeout(PATIENCE).emit(event, payload, (error, ack) => (error ? reject(error) : resolve(ack)));
    });
    assert.ok(ack.ok, `${event}: ${JSON.stringify(ack.error)}`);
    return ack;
  }
}

class Room {
  members = [];
  #routing;

  constructor(name, routing) {
    this.name = name;
    this.#routing = routing;
  }

  async connect() {
    while (this.members.length < ROOM_MEMBERS) {
      const client = new Client(this.#routing, `${this.name}-user-${this.members.length}`);
      this.members.push(client);
      await client.waitFor("ready");
    }
  }

  /** Lets one member after another make a request. */
  async requestEach(event, payload) {
    for (const member of this.members) await member.request(event, payload);
  }

  /** Runs `action`, and waits until every member has received `count` more messages. */
  async receive(count, action) {
    for (const member of this.members) member.received = 0;
    await action();
    const isComplete = () => this.members.every(({ received }) => received >= count);
    await eventually(`each member of ${this.name} receives ${count} messages`, isComplete, DELIVERY_WAIT);
  }

  /** Lets all members but one miss `count` messages and recover them. `send(sender, count)` sends messages to the room. */
  async replay(count, send) {
    const [sender, ...absent] = this.members;
    // A recent offset is still in the bounded stream of the Redis adapter.
    await this.receive(1, () => send(sender, 1));
    await this.receive(count, async () => {
      for (const { socket } of absent) socket.suspend();
      await Promise.all(absent.map((member) => member.waitFor("disconnect")));
      await send(sender, count);
      for (const member of absent) {
        member.socket.resume();
        await member.waitFor("ready");
        assert.ok(member.socket.recovered, "a client recovers its session");
      }
    });
  }
}

/**
 * Connects `clients` to `ports`, and takes every room through each of `steps`, an object of functions of a `Room`. Returns a row for
 * the connects and one for each step, with the resident memory of `processes`: `totalMib`, and its growth `kibPerClient`.
 * `beforeReading` runs before each reading of the memory.
 */
export async function measureUse({ ports, processes, clients, steps, beforeReading }) {
  const routing = new Routing(ports);
  const rooms = Array.from({ length: clients / ROOM_MEMBERS }, (_, nth) => new Room(`room-${nth}`, routing));
  const settledKib = async () => {
    await beforeReading?.();
    await sleep(SETTLE_MS);
    return sum(processes.map((each) => procField(each, "status", "VmRSS")));
  };
  const emptyKib = await settledKib();
  const rows = [];
  try {
    for (const [step, use] of Object.entries({ connected: (room) => room.connect(), ...steps })) {
      const remaining = rooms.values();
      const useEach = async () => {
        for (const room of remaining) await use(room);
      };
      await Promise.all(Array.from({ length: CONCURRENT_ROOMS }, useEach));
      const kib = await settledKib();
      console.error(`${step}: ${Math.round(kib / 1024)} MiB`);
      rows.push({ step, totalMib: kib / 1024, kibPerClient: (kib - emptyKib) / clients });
    }
    return rows;
  } finally {
    for (const { socket } of rooms.flatMap(({ members }) => members)) socket.disconnect();
  }
}
