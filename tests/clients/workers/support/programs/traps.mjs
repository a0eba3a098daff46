// One namespace for each way in which a move could go wrong silently.
import { EventEmitter, once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { config, createIo, flag, serve } from "../runtime.mjs";

/// Longer than the timeouts that a move waits for, and shorter than its wait for listeners.
const LATE_CALLBACK_MS = 550;

const io = createIo({ allowRequest: ({ headers }, done) => done(null, headers.visitor !== "unwanted") });
io.engine.use(({ headers }, response, next) => {
  if (headers.visitor === "stranger") next(new Error("no session"));
  else if (headers.visitor === "guest") response.writeHead(401).end();
  else next();
});
io.on("connection", (socket) => console.log("admitted", socket.handshake.headers.visitor));

io.of("/acks").on("connection", (socket) => {
  socket.on("ask", (text, timeout, ack) =>
    socket.timeout(timeout).emit("confirm", text, (error, response) => ack(error ? "timeout" : response)),
  );
});

io.of("/rooms").on("connection", (socket) => {
  socket.join("lobby");
  socket.on("enter", (room, ack) => ack(socket.join(room)));
  socket.on("exit", (room, ack) => ack(socket.leave(room)));
  socket.on("ring", (rooms, ack) => {
    for (const room of rooms) socket.nsp.to(room).emit("rung", room);
    ack([...socket.rooms]);
  });
});

const users = new Map();
io.of("/whispers").on("connection", async (socket) => {
  const { user } = socket.handshake.auth;
  socket.on("whisper", (to, ack) => ack(users.get(to)?.emit("whisper", user) ?? false));
  if (user === "slow") await sleep(50);
  users.set(user, socket);
  socket.emit("ready");
});

const names = new Map();
io.of("/names").on("connection", (socket) => {
  socket.on("name", (ack) => ack(names.get(socket.id)));
  socket.on("claim", (name, ack) => {
    if ([...names.values()].includes(name)) return ack("taken");
    names.set(socket.id, name);
    socket.join("named");
    ack();
  });
});

io.of("/late").on("connection", (socket) => {
  setTimeout(() => {
    socket.on("worker", (ack) => ack(config.name));
    if (!socket.moved) socket.emit("ready");
  }, LATE_CALLBACK_MS);
});

const clock = new EventEmitter();
setInterval(() => clock.emit("tick"), 50);
io.of("/timers").on("connection", async (socket) => {
  setInterval(() => socket.emit("tick", config.name), 50);
  // The listener runs during the move, but for a timer that the move has not started.
  clock.once("tick", () => socket.nsp.emit("outside", config.name));
  await once(clock, "tick");
  socket.emit("inside", config.name);
});

io.of("/state").on("connection", (socket) => {
  console.log("flags", socket.moved, socket.replaying);
  socket.on("disconnect", () => console.log("disconnected", socket.id));
  socket.on("store", (ack) => {
    socket.cart = new Map([["tea", new Set([new Date(0)])]]);
    socket.data.avatar = Buffer.from("png");
    ack();
  });
  socket.on("load", (ack) =>
    ack([[...socket.cart.get("tea")][0].getTime(), socket.data.avatar.toString(), socket.moved, socket.replaying]),
  );
});

io.of("/busy").on("connection", (socket) => {
  socket.on("worker", (ack) => ack(config.name));
  socket.on("save", async () => {
    await flag(config.name);
    console.log("order saved");
    socket.emit("saved", config.name);
  });
});

const listen = (name) =>
  process.on("SIGTERM", () => {
    console.log("order", name, "listener");
    if (name === "later") process.exit(7);
  });
if (config.hasListeners) listen("earlier");
if (config.closes) process.on("SIGTERM", () => io.close(() => process.exit(8)));
await serve(io, { move: { replay: ["enter", "claim"], skip: ["store"] } });
if (config.hasListeners) listen("later");
