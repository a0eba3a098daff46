// The worker of `used_clients.mjs`, which sends whatever its clients request.
import { createServer } from "node:http";
import { Server } from "socket.io";
import { moim } from "../../../../src/workers/npm/index.js";

const { PORT, RECOVERY } = process.env;
const server = createServer((_, response) => response.end());
const io = new Server(server, RECOVERY ? { connectionStateRecovery: {} } : {});
await moim(io);

const PAYLOADS = {
  object: (bytes) => ({ text: "x".repeat(bytes) }),
  string: (bytes) => "x".repeat(bytes),
  binary: (bytes) => Buffer.alloc(bytes),
};

io.on("connection", (socket) => {
  socket.on("join", async (room, ack) => {
    await socket.join(room);
    ack({ ok: true });
  });
  socket.on("fetch", (bytes, ack) => ack({ ok: true, ...PAYLOADS.object(bytes) }));
  socket.on("send", ({ room, type = "object", bytes, count = 1 }, ack) => {
    const target = room ? io.to(room) : socket;
    for (let sent = 0; sent < count; sent++) target.emit("message", PAYLOADS[type](bytes));
    ack({ ok: true });
  });
  socket.emit("ready", {});
});
server.listen(PORT, "127.0.0.1");
