// Adds middleware at the time that `when` names: "start", "start of a pattern", "after moim", "later" or never.
import { config, createIo, serve } from "../runtime.mjs";

const io = createIo();
const logIn = (socket, next) => next(void (socket.user = socket.handshake.auth.user));
if (config.when === "start") io.use(logIn).use(logIn);
if (config.when === "start of a pattern") io.of(/^\/team-/).use(logIn);
io.on("connection", (socket) => {
  socket.on("who", (ack) => ack(socket.user ?? null));
  socket.on("configure", (ack) => ack(void (config.when === "later" && io.use(logIn))));
});
await serve(io);
if (config.when === "after moim") io.use(logIn);
