// Serves two namespaces at the path `config.path`, and tells each client the URL of its first request.
import { config, createIo, serve } from "../runtime.mjs";

const io = createIo({ path: config.path });
for (const ns of ["/", "/second"]) {
  io.of(ns).on("connection", (socket) => socket.on("urls", (ack) => ack([socket.handshake.url, socket.request.url])));
}
await serve(io);
