// Like `ordering`, but each action names its namespace. It serves `config.serves`, which is a pattern if it begins with ^.
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { Server } from "socket.io";
import { config, serve } from "../runtime.mjs";

const ACTIONS = {
  create() {},
  join: (nsp, sid, room) => void nsp.sockets.get(sid).join(room),
  socketsJoin: (nsp, sid, room) => void nsp.in(sid).socketsJoin(room),
  emit: (nsp, room, value) => void nsp.to(room).emit("report", value),
  count: async (nsp, room) => (await nsp.in(room).fetchSockets()).length,
};

const server = createServer(async (request, response) => {
  const [action, ns, ...args] = JSON.parse(await text(request));
  response.end(JSON.stringify((await ACTIONS[action](io.of(ns), ...args)) ?? null));
});
const io = new Server(server, { connectionStateRecovery: config.recovery });

io.of(config.serves.startsWith("^") ? new RegExp(config.serves) : config.serves).on("connection", () => {});
await serve(io);
