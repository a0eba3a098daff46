// Makes the calls that wait for a node, without a `catch`.
import { config, createIo, serve } from "../runtime.mjs";
import { PATIENCE } from "../../../harness/wait.mjs";

const io = createIo();

async function callCluster() {
  io.serverSideEmit("note", "first");
  io.serverSideEmit("note", "second");
  const [sockets, ids, workers, acks] = await Promise.all([
    io.fetchSockets(),
    io.allSockets(),
    io.serverSideEmitWithAck("name"),
    io.in("nobody").timeout(PATIENCE).emitWithAck("ping"),
  ]);
  return { sockets: sockets.length, ids: ids.size, workers, acks };
}

io.on("note", (text) => console.log("note", text));
io.on("name", (ack) => ack(config.name));
io.on("slow name", (ack) => {
  process.once("SIGUSR2", () => ack(config.name));
  console.log("asked once");
});
io.on("connection", (socket) => {
  socket.on("calls", async (ack) => ack(await callCluster()));
  socket.on("slow name", async (ack) => ack(await io.serverSideEmitWithAck("slow name")));
  socket.on("unanswered", (ack) => io.serverSideEmit("no listener", (error) => ack(error.message)));
  socket.on("count", () => {
    let number = 0;
    setInterval(() => io.serverSideEmit("note", ++number), 100).unref();
  });
  socket.on("notify", () => socket.emit("notice", () => {}));
  socket.on("room", (method, room, ack) => ack(socket[method](room)));
  socket.on("emit", (room, ack) => {
    io.local.to(room).emit("heard", "local");
    ack(io.emit("heard", "all"));
  });
  if (config.callsAtDisconnect)
    socket.on("disconnect", async () => console.log("result", JSON.stringify(await callCluster())));
});
await serve(io);
