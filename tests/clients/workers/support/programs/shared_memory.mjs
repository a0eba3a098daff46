// A list in memory that all sockets share. Nothing can move it.
import { createIo, serve } from "../runtime.mjs";

const io = createIo();
const todos = [];
io.on("connection", (socket) => {
  socket.on("add", (todo, ack) => {
    todos.push(todo);
    ack(todos);
  });
});
await serve(io, { move: true });
