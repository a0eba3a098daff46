// Tells every client a secret. `config.cors` names the way in which the program allows `config.allowed`.
import { createServer } from "node:http";
import { Server } from "socket.io";
import { config, serve } from "../runtime.mjs";

const { allowed, transports } = config;
const OPTIONS = {
  list: { origin: [allowed], credentials: true },
  star: { origin: "*" },
  function: { origin: (origin, done) => setImmediate(() => done(null, origin === allowed)) },
};
const io = new Server(createServer(), { cors: OPTIONS[config.cors], ...(transports && { transports }) });
if (config.cors === "headers") io.engine.on("headers", (headers) => (headers["Access-Control-Allow-Origin"] = allowed));
if (config.narrows)
  io.engine.use((_request, response, next) => next(response.removeHeader("access-control-allow-origin")));
if (config.tickets) {
  const used = new Set();
  io.engine.use(({ _query: { ticket } }, _response, next) =>
    next(used.has(ticket) ? new Error("used") : void used.add(ticket)),
  );
  io.engine.opts.allowRequest = (request, done) => done(null, (request.user = { name: "ada" }));
  io.engine.on("initial_headers", (headers, { user }) => (headers["x-user"] = user.name));
}
io.of("/app").on("connection", (socket) => socket.emit("secret"));
await serve(io);
