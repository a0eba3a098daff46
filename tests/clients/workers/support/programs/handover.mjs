// A program with the option `handover`, whose sockets can move. A client chooses special behaviour with `kind` in its handshake.
//
//   hasFeed   true to pass an outside feed to the sockets
//   lingers   true to keep running after the stop, with a timer for each socket. It also listens to the adapter too early
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect } from "node:util";
import { addFeed, logEndings, logRoomEvents } from "../moves.mjs";
import { config, createIo, flag, serve } from "../runtime.mjs";

/// Longer than the time for which idle clients wait for a busy one if there is a successor.
const SLOW_HANDLER_MS = 700;
const CLEAN_UP_MS = 100;

const io = createIo();
const carts = new Map();
const responses = [];
const never = () => new Promise(() => {});
const kindOf = (socket) => socket.handshake.auth.kind;
const show = (value) => inspect(value, { depth: null, sorted: true });

const everyType = () => ({
  json: { list: [1, "two", null, { three: true }] },
  date: new Date(0),
  pattern: /a+/gi,
  map: new Map([[1, new Set([new Date(1), Buffer.from("png")])]]),
});

class Database {
  worker = config.name;
}

async function middleware(socket, next) {
  console.log("middleware", socket.id);
  if (socket.moved && kindOf(socket) === "paused") {
    console.log("paused");
    await flag(config.name);
  }
  next();
}

async function onConnection(socket) {
  const { id, moved, recovered, replaying } = socket;
  console.log(
    "connection",
    id,
    JSON.stringify({ moved, recovered, replaying, rooms: [...socket.rooms], count: socket.data.count }),
  );
  logEndings(socket, { hasOnRelease: kindOf(socket) !== "without onRelease" });
  socket.data.pool = { size: 1, database: new Database() };
  if (!moved) {
    socket.data.count = 0;
    socket.emit("welcome");
  }

  if (kindOf(socket) === "cleans up") {
    const cleanUp = () => sleep(CLEAN_UP_MS).then(() => console.log("cleaned", id));
    socket.on("disconnect", cleanUp).onRelease(cleanUp);
  }
  if (kindOf(socket) === "clean-up hangs") socket.on("disconnect", never).onRelease(never);
  if (config.lingers) setInterval(() => socket.emit("tick"), 50);

  socket.on("fill", (ack) => {
    Object.assign(socket.data, everyType());
    carts.set(id, { ns: socket.nsp.name, ...everyType() });
    socket.join(["zoo", "attic", "lobby", "garden"]);
    socket.leave("lobby");
    ack();
  });
  socket.on("describe", (ack) => {
    const { pool, count, ...data } = socket.data;
    const state = {
      id,
      connection: socket.conn.id,
      transport: socket.conn.transport.name,
      handshake: socket.handshake,
      rooms: [...socket.rooms],
      data: show(data),
      cart: show(carts.get(id)),
    };
    socket.data.count++;
    ack({ state, count, pool: pool.database.worker, flags: [socket.moved, socket.recovered, socket.replaying] });
  });
  socket.on("worker", (ack) => ack(config.name));
  socket.on("responses", (ack) => ack([config.name, responses]));
  socket.on("join", (room, ack) => ack(socket.join(room)));
  socket.on("ring", (room) => socket.nsp.to(room).emit("rung", room));
  socket.on("files", (ack) => ack(Object.keys(createRequire(import.meta.url).cache)));
  socket.on("give", async (receiver) => {
    const other = io.sockets.sockets.get(receiver);
    socket.emit("begun");
    await flag(config.name);
    await sleep(SLOW_HANDLER_MS);
    other.data.count += 10;
    console.log("order given");
  });
  socket.on("invite", async (receiver) => {
    const other = io.sockets.sockets.get(receiver);
    socket.emit("begun");
    await flag(config.name);
    other.join("ignored");
    other.disconnect();
    io.in(receiver).socketsJoin("party");
    other.emit("invited", { connected: other.connected, isListed: io.sockets.sockets.has(receiver) });
  });
  if (moved && kindOf(socket) === "asked") responses.push(await socket.emitWithAck("question", "connection"));
}

for (const name of ["/", "/second", /^\/team-\d+$/]) io.of(name).use(middleware).on("connection", onConnection);
if (config.hasFeed) addFeed(io.sockets);
if (config.lingers) {
  process.on("SIGTERM", () => {});
  io.sockets.adapter.on("join-room", () => {});
}

await serve(io, {
  handover: {
    save(socket) {
      console.log("order save");
      return carts.get(socket.id);
    },
    async restore(socket, cart, { gap }) {
      console.log("restore", socket.id, JSON.stringify({ gap, replaying: socket.replaying }));
      carts.set(socket.id, cart);
      if (kindOf(socket) === "asked") responses.push(await socket.emitWithAck("question", "restore"));
      return kindOf(socket) !== "declined";
    },
  },
});
// `moim()` replaces the adapter.
logRoomEvents(io.sockets, ["kept", "failed", "later"]);
