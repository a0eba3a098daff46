// Acts on HTTP requests, whose responses stand for a signal outside moim. With `emitOnly`, it serves only those.
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { Server } from "socket.io";
import { config, serve } from "../runtime.mjs";

const socketOf = (sid) => io.sockets.sockets.get(sid);
const ACTIONS = {
  join: (sid, room) => void socketOf(sid).join(room),
  leave: (sid, room) => void socketOf(sid).leave(room),
  setData: (sid, value) => void (socketOf(sid).data.value = value),
  emit: (room, value) => void io.to(room).emit("report", value),
  emitWithAck: (room, value) => io.to(room).timeout(60_000).emitWithAck("question", value),
  fetch: async (room) => (await io.in(room).fetchSockets()).map(({ data }) => data.value),
  invite(room, value) {
    io.in(room).socketsJoin(value);
    io.to(value).emit("report", value);
  },
  emitAroundChanges(sid) {
    // With recovery, all later output waits for this call.
    io.in("door").socketsJoin("hall");
    io.to("door").emit("report", "before the join");
    socketOf(sid).join(["door", "window"]);
    io.to("window").emit("report", "before the leave");
    socketOf(sid).leave("window");
    io.to(["window", "hall"]).emit("report", "after the leave");
    io.to("door").emit("report", "end");
  },
  fetchAndClear(room) {
    const listed = io.in(room).fetchSockets();
    io.in(room).socketsLeave(room);
    return listed.then(({ length }) => length);
  },
};

const server = createServer(async (request, response) => {
  const [action, ...args] = JSON.parse(await text(request));
  response.end(JSON.stringify((await ACTIONS[action](...args)) ?? null));
});
const io = new Server(server, { connectionStateRecovery: config.recovery });

io.on("connection", async (socket) => {
  await socket.join("everybody");
  socket.on("enter", async (room, ack) => {
    await socket.join(room);
    const { length } = await io.in(room).fetchSockets();
    ack(io.to(room).emit(room, length));
  });
  socket.on("announce", (room, ack) => {
    socket.join(room);
    ack(socket.to(room).emit(room, "here"));
  });
  socket.on("done", () => io.emit("done"));
});
await serve(io);
