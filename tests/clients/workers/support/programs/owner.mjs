// Serves the chat's events `join` and `message` in the namespace /workers, as `tests/library/owners.rs` does with Rust handlers.
import { createIo, flag, serve } from "../runtime.mjs";

const io = createIo();
io.of("/workers").on("connection", (socket) => {
  socket.on("join", ({ room }, ack) => {
    socket.join(room);
    ack({ ok: true });
  });
  socket.on("message", (message, ack) => {
    socket.nsp.to(message.room).emit("message", message);
    ack({ ok: true });
  });
  socket.on("work", async (name, ack) => {
    console.log(`${name} begins`);
    await flag(name);
    ack(name);
  });
});
await serve(io);
