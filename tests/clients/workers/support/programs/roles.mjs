// Sockets refer to objects of the whole program, which a move must not change.
import { config, createIo, serve } from "../runtime.mjs";

const io = createIo();
const ROLES = { guest: { can: ["read"] }, admin: { can: ["read", "ban"] } };
const program = { name: config.name };
const players = new Map();
io.use((socket, next) => {
  socket.data.role = ROLES.guest;
  next(socket.moved && socket.handshake.auth.isExpired ? new Error("expired") : undefined);
});
io.on("connection", (socket) => {
  // A database driver makes such a promise for each connection.
  new Promise(() => {});
  socket.program = program;
  players.set(socket.id, (socket.data.player = { score: 0 }));
  socket.on("promote", (ack) => ack((socket.data.role = ROLES.admin)));
  socket.on("play", (ack) => {
    socket.data.player.score++;
    ack([socket.data.role.can, socket.program.name, players.get(socket.id).score]);
  });
});
await serve(io, { move: true });
