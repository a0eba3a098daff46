// Puts each socket into the rooms that its `auth` names. Every namespace exists, and its middleware refuses `isBanned`.
// A client with `waits` stays in the middleware until the flag "admit" is set.
import { config, createIo, flag, serve } from "../runtime.mjs";

const io = createIo({ cleanupEmptyChildNamespaces: true });
for (const nsp of [io.of("/"), io.of(/^\/.+/)]) {
  nsp.use(async (socket, next) => {
    const { isBanned, waits } = socket.handshake.auth;
    if (waits) console.log("waiting", socket.nsp.name);
    if (waits) await flag("admit");
    next(isBanned ? new Error("banned") : undefined);
  });
  nsp.on("connection", (socket) => {
    socket.join(socket.handshake.auth.rooms ?? []);
    socket.on("worker", (ack) => ack(config.name));
    socket.on("say", (text) => socket.nsp.emit("said", text));
    socket.on("disconnect", (reason) => config.isQuiet || console.log("ended", socket.id, reason));
  });
}
await serve(io);
