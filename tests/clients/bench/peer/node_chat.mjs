// A chat on Node.js with connection state recovery and the redis-streams adapter, which speaks the events of `moim bench`.
// A join, leave or message is one write to Redis, and is acknowledged after it. The chat has no history, presence or join notices.
//
//     node node_chat.mjs PORT REDIS_URL
import { createServer } from "node:http";
import { createAdapter } from "@socket.io/redis-streams-adapter";
import { createClient } from "redis";
import { Server } from "socket.io";

const EVENT_PACKET = 2;

const [port, url] = process.argv.slice(2);
const redis = await createClient({ url }).connect();
const server = createServer((_, response) => response.end());
const io = new Server(server, { adapter: createAdapter(redis, { onlyPlaintext: true }), connectionStateRecovery: {} });

/// Does what `io.to(room).emit(...data)` does, but returns the adapter's promise, so that an ack can wait for Redis at no further cost.
const broadcast = (room, ...data) =>
  io.sockets.adapter.broadcast({ type: EVENT_PACKET, data }, { rooms: new Set([room]), except: new Set() });

io.on("connection", async (socket) => {
  const { user } = socket.handshake.auth;
  const memberships = `rooms:${user}`;
  socket.on("join", async (room, ack) => {
    await redis.sAdd(memberships, room);
    socket.join(room);
    ack({ ok: true, room });
  });
  socket.on("leave", async (room, ack) => {
    await redis.sRem(memberships, room);
    socket.leave(room);
    ack({ ok: true, room });
  });
  socket.on("message", async ({ room, text }, ack) => {
    if (!socket.rooms.has(room)) return ack({ ok: false });
    const at = Date.now();
    await broadcast(room, "message", { room, user, text, at });
    ack({ ok: true, at });
  });
  if (!socket.recovered) socket.join(await redis.sMembers(memberships));
  const rooms = [...socket.rooms].filter((room) => room !== socket.id);
  socket.emit("ready", { user, sid: socket.id, rooms, recovered: socket.recovered });
});
server.listen({ port: Number(port), host: "127.0.0.1", backlog: 4096 }); // The default backlog drops connects of a storm.
