// An app for Socket.IO on Node.js. `tests/library/port.rs` is its port.
import { once } from "node:events";
import { createServer } from "node:http";
import { Server } from "socket.io";

const LIMIT = 60_000;

export async function startApp({ recovers }) {
  const http = createServer((_, response) => {
    io.emit("announcement", 1);
    response.end();
  });
  const io = new Server(http, { maxHttpBufferSize: 2e6, ...(recovers && { connectionStateRecovery: {} }) });
  const online = new Set();
  io.use(logIn);
  io.use((socket, next) => (socket.data.user === "mallory" ? next(new Error("banned")) : next()));
  for (const module of [emits, rooms, presence]) io.on("connection", (socket) => module(socket, io, online));
  io.of("/game").on("connection", (socket) => socket.emit("welcome", socket.nsp.name));
  io.of(/^\/table\/\w+$/)
    .use(logIn)
    .on("connection", (socket) => socket.emit("welcome", socket.nsp.name));
  io.of("/table/vip").on("connection", (socket) => socket.emit("champagne", 1));
  await once(http.listen(0, "127.0.0.1"), "listening");
  const close = () => {
    io.close();
    http.closeAllConnections();
  };
  return { url: `http://127.0.0.1:${http.address().port}`, close };
}

function logIn(socket, next) {
  const user = socket.handshake.auth.token?.match(/^t-(.*)/)?.[1];
  if (!user) {
    const err = new Error("not authorized");
    err.data = { login: "/login" };
    return next(err);
  }
  socket.data.user = user;
  socket.account = `${user} at ${socket.handshake.address} in ${socket.nsp.name}`;
  next();
}

function emits(socket, io) {
  socket.use(([event], next) => next(event === "forbidden" ? new Error("no such thing") : undefined));
  socket.on("error", () => {});
  socket.on("handshake", (callback) => {
    const found = [socket.handshake.auth.token, socket.handshake.headers.cookie, socket.handshake.query.lang];
    callback(socket.account, ...found, socket.handshake.address);
  });
  socket.on("move", (from, to, ...rest) => (rest.length ? rest.at(-1)(from, to) : to(from, undefined)));
  socket.on("step", ({ from, to }, callback) => callback(from, to));
  socket.on("picture", (buffer) => socket.broadcast.emit("picture", buffer));
  socket.on("shapes", (callback) => {
    socket.emit("moved", "e2", "e4");
    socket.emit("moves", ["e2", "e4"]);
    socket.emit("start");
    socket.emit("state", { round: 1 });
    callback();
  });
  socket.on("ask me", async (callback) => callback(await socket.timeout(LIMIT).emitWithAck("ask", 1)));
  socket.on("ask all", async (callback) => callback((await io.timeout(LIMIT).emitWithAck("ask", 1)).sort()));
  socket.on("cursor", () => socket.broadcast.volatile.emit("cursor", 1));
  socket.on("to game", () => io.of("/game").emit("news", 1));
  socket.on("mark", (n) => io.emit("mark", n));
  socket.on("forbidden", () => socket.emit("leaked", 1));
  socket.on("twice", () => socket.emit("first", 1));
  socket.onAny((event, ...args) => socket.listenerCount(event) || socket.emit("any", event, args));
}

function rooms(socket, io) {
  /// Registers a handler whose event is acknowledged afterwards.
  const on = (event, handler) =>
    socket.on(event, (...args) => {
      handler(...args);
      args.at(-1)(true);
    });
  const joined = () => [...socket.rooms].filter((room) => room !== socket.id).sort();
  socket.on("twice", () => socket.emit("second", 1));
  socket.onAny((event) => socket.listenerCount(event) || socket.emit("any again", 1));
  on("join", (room) => socket.join(room));
  on("leave", (room) => socket.leave(room));
  on("team", (team) => (socket.data.team = team));
  socket.on("me", (callback) => callback(socket.data.user, socket.data.team, joined(), socket.recovered));
  socket.on("say", (room, text) => socket.to(room).emit("said", text));
  on("shout", (room, text) => io.in(room).except("away").emit("said", text));
  socket.on("who", async (room, callback) => {
    const all = await io.in(room).fetchSockets();
    callback(all.map((other) => [other.data.user, other.data.team, other.rooms.size]).sort());
  });
  on("gather", (room) => io.in(room).socketsJoin("hall"));
  on("scatter", (room) => io.in(room).socketsLeave("hall"));
  socket.on("kick", (room) => io.in(room).disconnectSockets());
  socket.on("disconnect", (reason) => {
    socket.to("watchers").emit("disconnected", socket.data.user, reason === "server namespace disconnect");
  });
  socket.on("disconnecting", () => socket.to("watchers").emit("leaving", socket.data.user, joined()));
}

function presence(socket, _, online) {
  online.add(socket.id);
  socket.emit("welcome", socket.data.user);
  socket.on("online", (callback) => callback(online.has(socket.id)));
  socket.on("disconnect", () => {
    online.delete(socket.id);
    socket.to("watchers").emit("offline", socket.data.user);
  });
}
