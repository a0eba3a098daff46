// A program that is written for Socket.IO's own recovery, as its manual shows. Only its last line knows of moim.
import { config, createIo, serve } from "../runtime.mjs";

const io = createIo({ connectionStateRecovery: { skipMiddlewares: false } });
io.use((socket, next) => {
  socket.data.user = socket.handshake.auth.user;
  socket.data.messages ??= 0;
  next();
});
io.on("connection", (socket) => {
  if (!socket.recovered) {
    socket.join("lobby");
    socket.emit("said", "welcome");
  }
  socket.on("say", (ack) => {
    io.to("lobby").emit("said", `${socket.data.user}:${++socket.data.messages}`);
    ack(config.name);
  });
});
await serve(io, { handover: true });
