// A program with the option `move`. Each namespace keeps state in a way that a replay alone would get wrong.
import { randomUUID } from "node:crypto";
import { addFeed, logEndings, logRoomEvents } from "../moves.mjs";
import { config, createIo, flag, serve } from "../runtime.mjs";

const io = createIo();

/// A namespace whose sockets log their end, and tell their worker.
function namespace(name) {
  return io.of(name).on("connection", (socket) => {
    logEndings(socket);
    socket.on("worker", (ack) => ack(config.name));
  });
}

async function pauseMove(socket, next) {
  if (socket.moved) {
    console.log("paused");
    await flag(config.name);
  }
  next();
}

addFeed(namespace("/feed").use(pauseMove));

const drafts = namespace("/drafts").on("connection", (socket) =>
  socket.on("open", (room, ack) => ack(socket.join(room))),
);

class Api {
  worker = config.name;
}
namespace("/sessions").on("connection", (socket) => {
  socket.data.session ??= { visits: 0, api: new Api() };
  socket.on("visit", (ack) => ack([++socket.data.session.visits, socket.data.session.api.worker]));
});

const roles = namespace("/roles").use(pauseMove);
roles.on("demote", (ack) => {
  for (const socket of roles.sockets.values()) socket.data.role = "guest";
  ack(roles.sockets.size);
});
io.httpServer.on(
  "request",
  async ({ url }, response) => url === "/demote" && response.end(String(await roles.serverSideEmitWithAck("demote"))),
);

const roomOfProcess = randomUUID();
namespace("/random").on("connection", (socket) => socket.on("login", (ack) => ack(socket.join(roomOfProcess))));

namespace("/client").on("connection", (socket) => socket.on("sign in", (ack) => ack((socket.client.user = "ada"))));

const waiting = [];
const news = namespace("/news").on(
  "connection",
  (socket) => waiting.push(socket.id) === 1 && setTimeout(() => news.emit("came", waiting.splice(0)), 50),
);

await serve(io, { move: { replay: ["open", "login"], skip: ["sign in"] } });
// `moim()` replaces the adapter.
logRoomEvents(drafts, ["plan"]);
