// Each event, and each `kind` in a handshake, is one reason for which a client cannot be moved.
import { readFile } from "node:fs";
import { config, createIo, serve } from "../runtime.mjs";

const io = createIo();
let hasRefused = false;
io.engine.use(({ headers }, _response, next) => {
  const isExpired = config.isNext && headers.session === "expires" && !hasRefused;
  hasRefused ||= isExpired;
  next(isExpired ? new Error("session expired") : undefined);
});
io.use((socket, next) =>
  next(socket.moved && socket.handshake.auth.kind === "refused" ? new Error("token expired") : undefined),
);
io.on("connection", (socket) => {
  const { kind } = socket.handshake.auth;
  if (kind === "disconnected" && socket.moved) socket.disconnect();
  if (kind === "challenge" || kind === "skipped challenge") socket.emit(kind, () => {});
  if (kind === "timeout" && socket.moved) setTimeout(() => socket.disconnect(), 600);
  socket.data.user = new (class User {})();
  socket.channels = {};
  if (kind === "file" && socket.moved) readFile(process.argv[1], () => socket.emit("file was read", () => {}));
  if (kind === "proxy") socket.data = new Proxy({ since: new Date() }, {});

  const handlers = {
    mute: () => (socket.data.user.isMuted = true),
    renew: () => (socket.handshake.auth.token = "new"),
    "sign in": () => (socket.client.user = "ada"),
    filter: () => socket.use((_event, next) => next()),
    create: () => (socket.channels.news = true),
    worker: () => {},
    join: () => socket.join("room"),
    rename: () => (socket.username = "ada"),
    subscribe: () => socket.on("news", () => {}),
    harmless: () => {
      socket.data.score = 1;
      socket.leave("room");
    },
    often: () => {},
    large: () => {},
    "add listener once": () => socket.moved || socket.on("lost listener", () => {}),
    "join once": () => socket.moved || socket.join("room"),
    "open stream": () => (socket.stream = new AbortController()),
  };
  for (const [event, handle] of Object.entries(handlers)) {
    socket.on(event, (...args) => {
      handle();
      args.pop()(config.name);
    });
  }
  socket.on("redeem", (ack) => (socket.moved ? ack("already redeemed") : ack()));
  socket.on("join later", async (ack) => {
    await new Promise(setImmediate);
    socket.join("room");
    ack();
  });

  socket.on("hang", () => new Promise(() => {}));
  socket.on("ask", () => socket.emit("ignored", () => {}));
  // The signal comes from here, because a worker forgets an ack that has been missing for a long time.
  socket.on("stop without ack", () => process.kill(process.pid, "SIGTERM"));
});
await serve(io, {
  move: {
    replay: ["often", "large", "add listener once", "join once", "redeem", ["create", "login"]],
    skip: ["skipped challenge", "open stream"],
  },
});
