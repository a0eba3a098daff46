// An aged store: many rooms with a history, and traffic in all of them. `Load` records every event, so it cannot reach these sizes.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { io } from "socket.io-client";
import { http } from "./http.mjs";
import { rng } from "./rng.mjs";
import { PATIENCE, sleep, within } from "./wait.mjs";

const PROSE_CHARACTERS = 8 << 20;
const IMPORT_BATCH = { messages: 1000, characters: 700_000 };
const ROOMS_PER_WRITER = 100;
const WRITERS_MIN = 10;
const ACK_TIMEOUT = 15_000;
const RETRY_DELAY = 50;

/// Settings with which a few writers may send as much as many users.
export const NO_USER_LIMITS = { "limits.history-per-user": "100GiB", "limits.events": 100_000 };

export const roomNames = (count) => Array.from({ length: count }, (_, nth) => `room-${nth}`);

/// Returns a function that gives a text of some length. The texts have frequent and rare words, so they compress like prose.
export function proseGenerator() {
  const random = rng("prose");
  const word = () => String.fromCharCode(...Array.from({ length: 2 + random.below(6) }, () => 97 + random.below(26)));
  const words = Array.from({ length: 5000 }, () => Buffer.from(`${word()} `));
  const bytes = Buffer.alloc(PROSE_CHARACTERS);
  for (let at = 0; at < bytes.length;)
    at += words[Math.floor(words.length ** random.between(0, 1)) - 1].copy(bytes, at);
  const prose = bytes.toString();
  return (characters) => {
    const start = random.below(prose.length - characters);
    return prose.slice(start, start + characters);
  };
}

/// Imports `perRoom` messages into each room. `text` returns the next text.
export async function importHistory(node, { rooms, perRoom, text }) {
  const epoch = Date.now() - perRoom;
  let [batch, messages, characters] = [[], 0, 0];
  async function flush() {
    const response = await http(node.admin, "/v1/import", {
      method: "POST",
      body: { rooms: batch },
      timeout: PATIENCE,
    });
    if (response.status === 503) return sleep(RETRY_DELAY).then(flush);
    assert.equal(response.status, 200, response.text);
    [batch, messages, characters] = [[], 0, 0];
  }
  for (const room of rooms) {
    for (let nth = 0; nth < perRoom; nth++) {
      const message = { user: `${room}-user-${nth % 3}`, text: text(), at: epoch + nth };
      if (batch.at(-1)?.room !== room) batch.push({ room, messages: [] });
      batch.at(-1).messages.push(message);
      messages += 1;
      characters += message.text.length;
      if (messages >= IMPORT_BATCH.messages || characters >= IMPORT_BATCH.characters) await flush();
    }
  }
  if (messages > 0) await flush();
}

/// The `fs.Stats` of the journal in the node's current checkpoint, if there is one.
export function journalFile(node) {
  const state = join(node.data, "state");
  const file = statSync(join(state, readFileSync(join(state, "CURRENT"), "utf8"), "journal"), {
    throwIfNoEntry: false,
  });
  return file?.size > 0 ? file : undefined;
}

/// Sends each reconnect of a socket to the next node, as a load balancer does.
export function rotateNodes({ io: manager }, nodes) {
  let nth = nodes.findIndex(({ url }) => new URL(url).port === new URL(manager.uri).port);
  manager.on("reconnect_attempt", () => (manager.uri = nodes[++nth % nodes.length].url));
}

export const connect = ({ url }, user) =>
  io(url, {
    auth: { user },
    transports: ["websocket"],
    forceNew: true,
    reconnectionDelay: 50,
    reconnectionDelayMax: 500,
  });
export const ready = (socket) => within(PATIENCE, `${socket.auth.user} is ready`, once(socket, "ready"));

/// Returns the positive ack of an idempotent request. A timeout, a disconnect or a refusal with `retry` repeats the request.
export async function request(socket, event, payload) {
  const deadline = performance.now() + 3 * PATIENCE;
  for (;;) {
    const ack = await socket
      .timeout(ACK_TIMEOUT)
      .emitWithAck(event, payload)
      .catch(({ message }) => ({ error: { message, retry: true } }));
    if (ack.ok) return ack;
    if (!ack.error.retry || !socket.active || performance.now() > deadline)
      throw new Error(`${event}: ${JSON.stringify(ack.error)}`);
    await sleep(RETRY_DELAY);
  }
}

export const byId = (a, b) => (a.id < b.id ? -1 : 1);

async function readHistory(socket, room) {
  const messages = [];
  for (let page; page?.more !== false;) {
    page = await request(socket, "history", { room, limit: 200, before: messages[0]?.id });
    messages.unshift(...page.messages.map(({ id, text }) => ({ id, text })));
  }
  return messages;
}

/// Stock clients that share the rooms. Each room has one of them as its member.
export class Writers {
  sockets = [];
  socketOf = new Map();
  /// Number of deliveries of each message that waits for its ack, by its mid.
  deliveries = new Map();

  async join(nodes, rooms) {
    const count = Math.max(WRITERS_MIN, Math.ceil(rooms.length / ROOMS_PER_WRITER));
    this.sockets = Array.from({ length: count }, (_, nth) => connect(nodes[nth % nodes.length], `writer-${nth}`));
    await Promise.all(
      this.sockets.map(async (socket, nth) => {
        rotateNodes(socket, nodes);
        socket.on("message", ({ mid }) => this.deliveries.set(mid, this.deliveries.get(mid) + 1));
        await ready(socket);
        for (const room of rooms.filter((_, index) => index % count === nth)) {
          await request(socket, "join", room);
          this.socketOf.set(room, socket);
        }
      }),
    );
  }

  /// Sends a message and returns its id. Fails unless its writer has received it exactly once before the ack.
  async send(room, text) {
    const mid = randomUUID();
    this.deliveries.set(mid, 0);
    const { id } = await request(this.socketOf.get(room), "message", { room, text, mid });
    assert.equal(this.deliveries.get(mid), 1, `${id} in ${room} was delivered ${this.deliveries.get(mid)} times`);
    this.deliveries.delete(mid);
    return id;
  }

  /// Yields each room with the ids and texts of its whole history, as its writer reads them from `node`.
  async *readHistories(node) {
    for (const writer of this.sockets) {
      const socket = connect(node, writer.auth.user);
      try {
        await ready(socket);
        for (const [room, member] of this.socketOf)
          if (member === writer) yield [room, await readHistory(socket, room)];
      } finally {
        socket.disconnect();
      }
    }
  }

  close() {
    for (const socket of this.sockets) socket.disconnect();
  }
}

/// Calls `action` at `rate` a second, or as fast as possible, while `body` runs. At most `concurrency` calls are pending. Returns
/// the latency of each call in ms, from the time at which it was due.
export async function underLoad({ action, rate, concurrency = 32 }, body) {
  const [start, latencies] = [performance.now(), []];
  let [calls, isDone] = [0, false];
  async function repeat() {
    while (!isDone) {
      const due = rate ? start + (calls++ * 1000) / rate : performance.now();
      if (due > performance.now()) await sleep(due - performance.now());
      if (isDone) return;
      await action();
      latencies.push(performance.now() - due);
    }
  }
  const load = Promise.all(Array.from({ length: concurrency }, repeat));
  await Promise.race([load, body()]).finally(() => (isDone = true));
  await load;
  return latencies;
}
