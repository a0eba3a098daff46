// Pauses at one step of a move with `handover`. It logs "paused", and continues at the flag with its name.
//
//   startFlag   a flag for which the program waits before it dials the nodes
//   pauseAt     "save", "second save", "restored" or "committed" on the old worker; "middleware", "connection" or "restore" on the new one
import { existsSync } from "node:fs";
import { join } from "node:path";
import { logEndings } from "../moves.mjs";
import { config, createIo, flag, serve } from "../runtime.mjs";

const io = createIo();
let saves = 0;

async function pause(step) {
  if (config.pauseAt !== step) return;
  console.log("paused");
  await flag(config.name);
}

/// Blocks the event loop, because `save` is synchronous.
function block(step) {
  if (config.pauseAt !== step) return;
  console.log("paused");
  while (!existsSync(join(config.folder, `${config.name}.flag`)))
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 10);
}

io.use(async (socket, next) => {
  if (socket.moved) await pause("middleware");
  next();
});
io.on("connection", async (socket) => {
  console.log("connection", socket.id);
  logEndings(socket);
  socket.onRelease(() => pause("committed"));
  socket.on("count", (ack) => ack({ worker: config.name, count: (socket.data.count = (socket.data.count ?? 0) + 1) }));
  // The client stays busy for as long as it acks with true.
  const ask = () => socket.emit("again", (again) => again && ask());
  socket.on("ask", ask);
  if (socket.moved) await pause("connection");
});

function save(socket) {
  console.log("saved");
  block(++saves === 1 ? "save" : saves === 2 && "second save");
  // The commit waits for this ack.
  if (saves === 1 && config.pauseAt === "restored") socket.emit("again", () => {});
}

async function restore() {
  await pause("restore");
  console.log("restored");
}

if (config.startFlag) await flag(config.startFlag);
await serve(io, { handover: { save, restore } });
