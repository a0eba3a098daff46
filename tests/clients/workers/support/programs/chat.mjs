// One room. The log has a line for each call of a handler.
import { addProbes } from "../probes.mjs";
import { config, createIo, serve } from "../runtime.mjs";

const io = createIo();
addProbes(io.sockets);
io.on("connection", (socket) => {
  socket.on("login", ({ user }, ack) => {
    socket.data.user = user;
    socket.join("room");
    ack();
  });
  socket.on("say", (text, ack) => {
    console.log("said", `${socket.data.user}:${text}`);
    io.to("room").emit("said", `${socket.data.user}:${text}`);
    ack?.(config.name);
  });
  socket.on("upload", (number, bytes) => console.log("uploaded", number, bytes.length));
  socket.on("download", (size) => io.to("room").emit("file", Buffer.alloc(size, "file")));
  socket.on("handshakes", async (ack) => ack((await io.fetchSockets()).map(({ handshake }) => handshake)));
  socket.on("hang", () => new Promise(() => console.log("hangs", socket.data.user)));
  socket.on("disconnect", (reason) => console.log("left", `${socket.data.user}: ${reason}`));
});
await serve(io, { move: { replay: ["login"] } });
