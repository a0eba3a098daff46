// Tracks who is online twice: in a map of this process, and in a counter that all workers share, which the test sums up
// from the lines "count" in their logs.
//
//   hasOnRelease   true to clean the map in `onRelease` too
//   failure        the step at which a move to this worker fails: "middleware", "restore" or "listener"
//   changes        true to change the state of each socket after its snapshot, so that this worker ends the move
import { config, createIo, serve } from "../runtime.mjs";

const online = new Map();
let saves = 0;
const io = createIo();
io.use((socket, next) => next(socket.moved && config.failure === "middleware" ? new Error("expired") : undefined));
io.on("connection", (socket) => {
  console.log("connection", socket.id);
  online.set(socket.id, socket.handshake.auth.user);
  if (!socket.moved) console.log("count", 1);
  socket.on("disconnect", () => {
    online.delete(socket.id);
    console.log("count", -1);
  });
  if (config.hasOnRelease) socket.onRelease(() => online.delete(socket.id));
  socket.on("who", (ack) => ack([...online.values()].sort()));
  if (config.failure !== "listener") socket.on("typing", () => {});
});
await serve(io, {
  handover: { save: () => (config.changes ? ++saves : 0), restore: () => config.failure !== "restore" },
});
