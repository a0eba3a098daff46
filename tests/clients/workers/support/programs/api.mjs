// Lets clients call the API of socket.io.
import { addProbes } from "../probes.mjs";
import { config, createIo, serve } from "../runtime.mjs";

const io = createIo();
addProbes(io.sockets);
io.use((socket, next) =>
  next(socket.handshake.auth.banned && Object.assign(new Error("banned"), { data: { days: 3 } })),
);
io.on("census", (value, ack) => ack([config.name, value]));
io.on("notice", (text) => console.log("notice", text));

/// Follows a path such as `["io", ["to", "room"], "local", ["emit", "event"]]`.
const follow = (roots, path) =>
  path.reduce((object, part) => (Array.isArray(part) ? object[part[0]](...part.slice(1)) : object[part]), roots);

let rounds = 0;

/// Output of every kind in one tick, for sockets on all nodes and workers.
function emitRound(ids, ack) {
  const round = rounds++;
  const room = `round ${round}`;
  const own = [...io.sockets.sockets.values()];
  const others = ids.filter((id) => !io.sockets.sockets.has(id));
  io.to(room).emit("step", `${round} before the join`);
  for (const socket of own) socket.join(room);
  io.in(others).socketsJoin(room);
  io.to(room).emit("step", `${round} room`);
  for (const target of [...own, io.to(others)]) target.emit("step", `${round} socket`);
  io.socketsLeave(room);
  io.to(room).emit("step", `${round} after the leave`);
  io.emit("step", `${round} all`);
  ack(round);
  io.emit("step", `${round} last`);
}

io.on("connection", (socket) => {
  const { data } = socket;
  socket.use(([event], next) => next(event === "forbidden" ? new Error("not allowed") : undefined));
  socket.on("forbidden", () => socket.emit("failed", "the handler has run"));
  socket.on("error", ({ message }) => socket.emit("failed", message));
  socket.on("worker", (ack) => ack(config.name));
  socket.on("echo", (...args) => args.pop()(...args));
  socket.on("call", async (path, ack) => {
    try {
      const value = await follow({ io, socket }, path);
      ack({ value: value instanceof Set ? [...value] : value });
    } catch ({ message }) {
      ack({ error: message });
    }
  });
  socket.on("fetch", async (room, ack) => {
    ack(
      (await io.in(room).fetchSockets()).map(({ id, rooms, data, handshake }) => ({
        id,
        rooms: [...rooms],
        data,
        auth: handshake.auth,
      })),
    );
  });
  socket.on("call fetched", async (id, path, ack) => ack(await follow((await io.in(id).fetchSockets())[0], path)));
  socket.on("set by reference", (profile, ack) => ack((data.profile = profile)));
  socket.on("set in a timer", (mood) => setTimeout(() => socket.emit("set", (socket.data.profile.mood = mood))));
  socket.on("round", emitRound);
  socket.on("disconnecting", (reason) =>
    console.log("disconnecting", socket.id, reason, [...socket.rooms].slice(1).join()),
  );
});

const greet = (socket) => {
  socket.on("shout", (text) => socket.nsp.emit("shouted", `${text} in ${socket.nsp.name}`));
};
io.of(/^\/tenant-\d+$/)
  .use((socket, next) => next(socket.nsp.name === "/tenant-0" ? new Error("closed") : undefined))
  .on("connection", greet);
io.of((name, auth, next) => next(null, auth.invitation === name)).on("connection", greet);

await serve(io);
