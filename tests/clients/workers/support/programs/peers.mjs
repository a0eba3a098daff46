// Lets a test decide what each of several workers does, and when.
import { existsSync } from "node:fs";
import { join } from "node:path";
import { config, createIo, flag, serve } from "../runtime.mjs";

const io = createIo();

/// Blocks the event loop until the test has set this flag.
function block(name) {
  console.log(`blocked ${name}`);
  while (!existsSync(join(config.folder, `${name}.flag`)))
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 5);
}

const KICKS = {
  socketsLeave: () => io.in("staff").socketsLeave("staff"),
  "local socketsLeave": () => io.local.in("staff").socketsLeave("staff"),
  disconnectSockets: () => io.in("staff").disconnectSockets(),
  leave: () => {
    for (const socket of io.sockets.sockets.values()) socket.leave("staff");
    io.socketsJoin("guests");
  },
};

if (config.tenant) io.of("/tenant").on("census", (ack) => ack(config.name));
io.on("slow census", async (name, ack) => {
  console.log(`asked ${name}`);
  await flag(name);
  ack(config.name);
});

io.on("fill", (room, ack) => ack(io.local.socketsJoin(room)));

io.on("connection", (socket) => {
  const enter = () => {
    socket.join("staff");
    socket.data.state = "in";
  };
  socket.emit("welcome", config.name);
  socket.onAny((event) => console.log(`ran ${event}`));
  socket.on("block", block);
  socket.on("enter", enter);
  socket.on("enter late", (name) => enter(block(name)));
  socket.on("leave late", async (name) => {
    console.log(`waiting ${name}`);
    await flag(name);
    socket.leave("staff");
  });
  socket.on("join and block", (room, name) => block(name, socket.join(room)));
  socket.on("join object", (ack) => ack(socket.join({ toJSON: () => "staff" })));
  socket.on("ring object", (ack) => ack(void io.to({ toJSON: () => "staff" }).emit("heard", "object")));
  socket.on("kick late", (name, method, ack) => {
    block(name);
    KICKS[method]();
    ack();
  });
  socket.on("clear and fill", async (room, ack) => {
    io.in(room).socketsLeave(room);
    ack(await io.serverSideEmitWithAck("fill", room));
  });
  socket.on("leave and exit", () => {
    io.emit("goodbye");
    socket.disconnect();
    process.exit();
  });
  socket.on("exit", (ack) => {
    socket.leave("staff");
    socket.data.state = "out";
    ack();
  });
  socket.on("look", (ack) => {
    for (const room of ["staff", "guests"]) io.to(room).emit("heard", room);
    ack([socket.data.state ?? null, ...[...socket.rooms].slice(1)]);
  });
  socket.on("select", async (room, method, argument, ack) => {
    io.in(room)[method](argument);
    await io.fetchSockets();
    ack();
  });
  socket.on("ask", (ns, args, ack) =>
    io
      .of(ns)
      .serverSideEmitWithAck(...args)
      .then(ack, ({ message }) => ack(message)),
  );
  socket.on("disconnect", () => console.log(`left ${socket.id}`));
});
console.log("loaded");
if (config.startsAt) await flag(config.startsAt);
await serve(io);
// A member of the team is in the room of its files too.
for (const [event, method] of [
  ["join-room", "join"],
  ["leave-room", "leave"],
]) {
  io.of("/").adapter.on(event, (room, id) => room === "team" && io.sockets.sockets.get(id)?.[method]("guests"));
}
io.of("/").adapter.on("join-room", (room, id) => room === "forbidden" && io.sockets.sockets.get(id).leave(room));
