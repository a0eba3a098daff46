// A program that still sets another adapter, before and after it becomes a worker.
import { createIo, serve } from "../runtime.mjs";

/// Lacks the methods for sessions, as old adapters do.
class OldAdapter {
  init() {}
  close() {}
}

const io = createIo({ adapter: OldAdapter });
io.on("connection", (socket) => socket.emit("welcome"));
await serve(io);
try {
  io.adapter(OldAdapter);
} catch ({ message }) {
  console.log("thrown", message);
}
