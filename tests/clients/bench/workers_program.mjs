// The chat of `workers.mjs`. It uses Redis if REDIS_URL is set, and moim otherwise.
import { once } from "node:events";
import { createServer } from "node:http";
import { setImmediate } from "node:timers/promises";
import { Server } from "socket.io";
import { closeGradually } from "./close_gradually.mjs";

const { PORT, RECOVERY, REDIS_URL } = process.env;
const server = createServer((_, response) => response.end());
const io = new Server(server, RECOVERY ? { connectionStateRecovery: {} } : {});

if (REDIS_URL) {
  const { createClient } = await import("redis");
  const { createAdapter } = await import(RECOVERY ? "@socket.io/redis-streams-adapter" : "@socket.io/redis-adapter");
  const connect = () => createClient({ url: REDIS_URL }).connect();
  const redis = await connect();
  io.adapter(RECOVERY ? createAdapter(redis) : createAdapter(redis, await connect()));
  // The ping waits until Redis has the sessions.
  once(process, "SIGTERM")
    .then(() => RECOVERY && closeGradually(io))
    .then(() => io.close())
    .then(() => redis.ping())
    .then(() => process.exit());
} else {
  const { moim } = await import("../../../src/workers/npm/index.js");
  await moim(io, { handover: true });
}

io.on("connection", (socket) => {
  socket.on("join", (user, rooms) => {
    socket.data.user = user;
    socket.join(rooms);
    socket.emit("joined");
  });
  const say = (room, message) => io.to(room).emit("said", { ...message, user: socket.data.user });
  socket.on("say", say);
  socket.on("store", async (room, message) => {
    // The wait stands for a database query.
    await setImmediate();
    say(room, message);
  });
});
server.listen(PORT, "127.0.0.1");
