// A program that stops in many ways. A client chooses one with the event "do", and lines with "order" show what has happened when.
//
//   framework     "fastify", or "late" for an HTTP server that is attached after moim()
//   ends          the event of the process at which the program's own listener ends it
//   busyPort      a port at which the first `listen` fails
//   stopsAtOnce   true to call stop(io) before moim() has resolved
//   lacks         "promiseHooks", "asyncHooks" or "emit", to resemble another runtime
import asyncHooks from "node:async_hooks";
import cluster from "node:cluster";
import { subscribe } from "node:diagnostics_channel";
import { once } from "node:events";
import { createServer } from "node:http";
import { setImmediate as nextTurn } from "node:timers/promises";
import v8 from "node:v8";
import { Server } from "socket.io";

const { lacks } = JSON.parse(process.argv[2]);
if (lacks === "promiseHooks") v8.promiseHooks = undefined;
if (lacks === "asyncHooks")
  asyncHooks.createHook = () => ({
    enable() {
      return this;
    },
    disable() {},
  });
if (lacks === "emit") {
  const { emit } = process;
  Object.defineProperty(process, "emit", { get: () => emit, set() {} });
  Object.defineProperty(process.versions, "bun", { value: "1.5.0" });
  asyncHooks.AsyncResource.prototype.emitDestroy = () => {};
}
const { moim, stop } = await import("../../../../../src/workers/npm/index.js");
const { config, flag, moimOptions } = await import("../runtime.mjs");

// The harness kills only the process that it has started, which may be a launcher. A process of node:cluster ends by itself.
const parent = process.ppid;
if (!cluster.isWorker) setInterval(() => process.ppid !== parent && process.exit(), 100).unref();

const fastify = config.framework === "fastify" && (await import("fastify")).default();
const server = fastify
  ? fastify.server
  : createServer((request, response) => (request.url === "/stream" ? response.write("open") : response.end()));
const io = new Server(config.framework === "late" ? undefined : server, { connectionStateRecovery: config.recovery });
const listen = () =>
  fastify
    ? fastify.listen({ port: config.port, host: "127.0.0.1" })
    : once(server.listen(config.port, "127.0.0.1"), "listening");

const links = [];
subscribe("net.client.socket", ({ socket }) => links.push(socket));

function end() {
  console.log("order ended");
  io.emit("goodbye", config.name);
  process.exit(7);
}

const ACTIONS = {
  close: () => (fastify ? fastify.close().then(end) : server.close(end)),
  reopen: () =>
    server.close(async () => {
      await listen();
      io.emit("reopened");
    }),
  stop: async () => {
    await Promise.all([stop(io), stop(io)]);
    console.log("order stopped", server.listening);
    await io.close();
    end();
  },
  exit: end,
  // TLS writes nothing while an earlier write is pending. This makes one, as a heartbeat can at any time, and waits for its end.
  "exit between writes": async () => {
    io.to("nobody").emit("earlier");
    do await nextTurn();
    while (links.some((link) => link.writableLength > 0));
    end();
  },
  "exit and emit": () => process.on("exit", () => io.emit("goodbye", config.name)).exit(7),
  flood: () => {
    for (let nth = 0; nth < 64; nth++) io.to("nobody").emit("large", "x".repeat(1 << 20));
    end();
  },
};

io.on("connection", (socket) => {
  socket.on("do", (action) => void ACTIONS[action]());
  socket.on("worker", (ack) => ack(config.name));
  socket.on("peers", async (ack) => ack(await io.serverSideEmitWithAck("name")));
  socket.on("await stop", async () => {
    await stop(io);
    end();
  });
  socket.on("save", async () => {
    socket.emit("saving");
    await flag(config.name);
    console.log("order saved");
    socket.emit("saved", config.name);
  });
});
io.on("name", (ack) => ack(config.name));
if (config.ends) process.on(config.ends, (message) => (config.ends !== "message" || message === "shutdown") && end());

const started = moim(io, moimOptions({ move: true }));
if (config.stopsAtOnce) await stop(io).then(() => console.log("order stopped"));
await started;
if (config.framework === "late") io.attach(server);
if (config.busyPort) {
  await once(server.listen(config.busyPort, "127.0.0.1"), "error");
  await once(server.close(), "close");
}
await listen();
console.log("listening");
if (config.options?.emitOnly) await flag(config.name).then(end);
