// A plain Socket.IO chat that is deployed without a disconnect. Run it, and open two tabs:
//
//   cargo run -- dev --worker src/examples/worker
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { moim } from "moim";
import { Server } from "socket.io";

// EDIT THIS LINE and save, for example to `${name} shouts: ${text.toUpperCase()}`.
const format = (name, text) => `${name} says: ${text}`;

const page = readFileSync(new URL("index.html", import.meta.url));
const server = createServer((_request, response) => response.setHeader("content-type", "text/html").end(page));
const io = new Server(server);

// In a deploy, each socket's id, rooms and `socket.data` move to the new process. A variable would not, so the name is in `data`.
await moim(io, { handover: true });

io.on("connection", (socket) => {
  socket.on("add user", (name) => {
    if (socket.data.name || typeof name !== "string") return;
    socket.data.name = name;
    io.emit("line", `${name} has joined`);
  });

  socket.on("new message", (text) => {
    if (socket.data.name && typeof text === "string") io.emit("line", format(socket.data.name, text));
  });

  socket.on("disconnect", () => {
    if (socket.data.name) io.emit("line", `${socket.data.name} has left`);
  });
});

server.listen(process.env.PORT ?? 8080);
