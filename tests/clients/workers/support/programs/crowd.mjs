// The two chat events that `harness/stock_crowd.mjs` uses.
import { createIo, serve } from "../runtime.mjs";

const io = createIo({ connectionStateRecovery: {} });
io.on("connection", (socket) => {
  socket.on("join", (room, ack) => {
    socket.join(room);
    ack({ ok: true });
  });
  socket.on("message", ({ room, text }, ack) => {
    io.to(room).emit("message", { text });
    ack({ ok: true });
  });
});
await serve(io);
