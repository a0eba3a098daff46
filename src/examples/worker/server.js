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

// After a deploy, the new process runs each socket's "add user" again, which restores `name`.
await moim(io, { move: { replay: ["add user"] } });

io.on("connection", (socket) => {
  let name;

  socket.on("add user", (wanted) => {
    if (name || typeof wanted !== "string") return;
    name = wanted;
    io.emit("line", `${name} has joined`);
  });

  socket.on("new message", (text) => {
    if (name && typeof text === "string") io.emit("line", format(name, text));
  });

  socket.on("disconnect", () => {
    if (name) io.emit("line", `${name} has left`);
  });
});

server.listen(process.env.PORT ?? 8080);
