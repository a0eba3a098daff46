// The app of `workers_release.mjs`. PACKAGE is the path of the worker package.
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { Server } from "socket.io";

const { PACKAGE, PORT, RECOVERY } = process.env;
const server = createServer((_, response) => response.end());
const io = new Server(server, RECOVERY ? { connectionStateRecovery: {} } : {});
await createRequire(import.meta.url)(PACKAGE).moim(io);

io.on("connection", async (socket) => {
  for (const room of socket.handshake.auth.rooms) await socket.join(room);
  socket.on("say", (room, text, ack) => ack(io.to(room).emit("said", text)));
  // The wait stands for a database query.
  socket.on("store", (room, text, ack) => setImmediate(() => ack(io.to(room).emit("said", text))));
  socket.emit("joined");
});
server.listen(PORT, "127.0.0.1");
