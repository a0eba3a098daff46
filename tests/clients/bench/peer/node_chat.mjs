// A chat on Node.js, socket.io and the Redis Streams adapter, which speaks the events of `moim bench`. It has no presence. With `--full`,
// it also keeps each room's history and members in Redis, and sends join notices, with payloads of the same size as moim's.
//
//     node node_chat.mjs [--full] [--drain-window MS] PORT REDIS_URL
//
// It is set up to lose as little as possible in a deploy:
//
// - Connection state recovery is on. The stream keeps the adapter's default of 10,000 events, which is 100 s of the deploy benchmark's
//   messages. A client's offset is under a second old there, because its room is never silent for longer.
// - Memberships are in Redis, so a client whose session is lost is back in its rooms before it is connected.
// - A join, leave or message is acknowledged once Redis has it. A message that is sent again with the same `mid` is not repeated.
// - On SIGTERM, /readyz fails until the balancer has noticed. Then the clients are closed one by one over the drain window, with a
//   reason that socket.io treats as recoverable. The process exits once Redis has stored their sessions.
//
// socket.io stores a session only when its client disconnects, so a killed process stores none. Its clients get new sessions, and miss
// what was sent while they were away. An application can fetch that from a database of its own; this one does not.
import { once } from "node:events";
import { createServer } from "node:http";
import { Session } from "node:inspector/promises";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { createAdapter } from "@socket.io/redis-streams-adapter";
import { createClient } from "redis";
import { Server } from "socket.io";
import { DRAIN_WINDOW_MS, closeGradually } from "../close_gradually.mjs";

const EVENT_PACKET = 2;
/** Longer than the shipped HAProxy file needs for three failed health checks. */
const DRAIN_DELAY_MS = 3000;
/** Longer than a client retries a message. */
const MID_TTL_SECONDS = 120;
const ID_LENGTH = 11;

const options = { full: { type: "boolean" }, "drain-window": { type: "string", default: String(DRAIN_WINDOW_MS) } };
const { values, positionals } = parseArgs({ options, allowPositionals: true });
const [port, url] = positionals;
const redis = await createClient({ url }).connect();
let isDraining = false;
const server = createServer(async (request, response) => {
  if (request.url === "/collect-garbage") await collectGarbage();
  response.writeHead(isDraining ? 503 : 200).end();
});
const io = new Server(server, { adapter: createAdapter(redis, { onlyPlaintext: true }), connectionStateRecovery: {} });

const membershipsKey = (socket) => `rooms:${socket.handshake.auth.user}`;

/** Does what `io.to(room).emit(...data)` does, but returns the adapter's promise, so that an ack can wait for Redis at no further cost. */
const broadcast = (room, ...data) =>
  io.sockets.adapter.broadcast({ type: EVENT_PACKET, data }, { rooms: new Set([room]), except: new Set() });

/** Sends the message and its key to Redis in one pipeline, so that a crash cannot record a `mid` whose message was never sent. */
async function broadcastOnce(key, message) {
  if (await redis.exists(key)) return;
  await Promise.all([broadcast(message.room, "message", message), redis.set(key, "", { EX: MID_TTL_SECONDS })]);
}

const nextId = async () => (await redis.incr("id")).toString(36).padStart(ID_LENGTH, "0");

/** Stores a message, and returns it with its id. */
async function addToHistory(message) {
  const stored = { ...message, id: await nextId() };
  await redis.rPush(`history:${message.room}`, JSON.stringify(stored));
  return stored;
}

/** Stores and announces a room's new member, and returns the fields for its ack. */
async function addMember(room, user) {
  const key = `members:${room}`;
  const [id, , users] = await Promise.all([nextId(), redis.sAdd(key, user), redis.sMembers(key)]);
  await broadcast(room, "joined", { room, user, id });
  return { count: users.length, users };
}

/** Unlike `gc()`, this also shrinks the heap. V8 does that at unpredictable times, which would change the process's size by a third. */
async function collectGarbage() {
  const session = new Session();
  session.connect();
  await session.post("HeapProfiler.collectGarbage");
  session.disconnect();
}

async function drain() {
  isDraining = true;
  await sleep(DRAIN_DELAY_MS);
  await closeGradually(io, Number(values["drain-window"]));
  await io.close();
  // Redis responds in order, so it has stored all sessions by now.
  await redis.ping();
  process.exit();
}

// A recovered socket skips this middleware, and has its rooms from the session.
io.use(async (socket, next) => {
  socket.join(await redis.sMembers(membershipsKey(socket)));
  next();
});
io.on("connection", (socket) => {
  const { user } = socket.handshake.auth;
  socket.on("join", async (room, ack) => {
    await redis.sAdd(membershipsKey(socket), room);
    socket.join(room);
    ack(values.full ? { ok: true, room, ...(await addMember(room, user)) } : { ok: true, room });
  });
  socket.on("leave", async (room, ack) => {
    await redis.sRem(membershipsKey(socket), room);
    if (values.full) await redis.sRem(`members:${room}`, user);
    socket.leave(room);
    ack({ ok: true, room });
  });
  socket.on("message", async ({ room, text, mid }, ack) => {
    if (!socket.rooms.has(room)) return ack({ ok: false });
    let message = { room, user, text, at: Date.now() };
    if (values.full) message = await addToHistory(message);
    await (mid ? broadcastOnce(`mid:${user}:${mid}`, message) : broadcast(room, "message", message));
    ack({ ok: true, at: message.at });
  });
  if (values.full) {
    socket.on("history", async ({ room, limit }, ack) => {
      if (!socket.rooms.has(room)) return ack({ ok: false });
      const latest = await redis.lRange(`history:${room}`, -limit - 1, -1);
      ack({ ok: true, messages: latest.slice(-limit).map((json) => JSON.parse(json)), more: latest.length > limit });
    });
  }
  const rooms = [...socket.rooms].filter((room) => room !== socket.id);
  socket.emit("ready", { user, sid: socket.id, rooms, recovered: socket.recovered });
});
once(process, "SIGTERM").then(drain);
server.listen({ port: Number(port), host: "127.0.0.1", backlog: 4096 }); // The default backlog drops connects of a storm.
