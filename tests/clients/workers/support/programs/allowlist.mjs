// A program whose middleware admits one client address, also when a client recovers.
import { createIo, serve } from "../runtime.mjs";

const io = createIo({ connectionStateRecovery: { skipMiddlewares: false } });
io.use(({ handshake }, next) => next(handshake.address === "192.0.2.1" ? undefined : new Error("not allowed")));
io.on("connection", (socket) => socket.emit("welcome"));
await serve(io);
