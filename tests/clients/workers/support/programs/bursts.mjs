// Emits many pages at once: in `connection` if the client's `auth` asks for them, or on request.
import { setImmediate } from "node:timers/promises";
import { createIo, serve } from "../runtime.mjs";

function emitPages(socket, { count, bytes }) {
  const text = "x".repeat(bytes);
  for (let page = 0; page < count; page++) socket.emit("page", page, text);
}

const io = createIo();
io.on("connection", (socket) => {
  if (socket.handshake.auth.count) emitPages(socket, socket.handshake.auth);
  socket.on("pages", (size) => emitPages(socket, size));
  socket.on("share", (document) => socket.broadcast.emit("document", document.length, document));
  socket.on("ping", (ack) => ack());
  socket.on("kick", (size) => {
    emitPages(socket, size);
    socket.disconnect();
    io.emit("kicked");
  });
  // Each step is a namespace and a size. There is only one client.
  socket.on("interleave", async (steps) => {
    for (const [page, [ns, bytes]] of steps.entries()) {
      const [target] = io.of(ns).sockets.values();
      target.emit("page", page, "x".repeat(bytes));
      if (page % 50 === 0) await setImmediate();
    }
  });
});
io.of("/other");
await serve(io);
