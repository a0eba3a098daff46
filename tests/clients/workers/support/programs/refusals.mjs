// Refuses a client at the check that its query names in `by`. It logs the beginning and the end of each socket.
//
//   isExpired   true to refuse. The flag with the program's name ends that
import { existsSync } from "node:fs";
import { join } from "node:path";
import { config, createIo, serve } from "../runtime.mjs";

const refuses = ({ _query }, check) =>
  config.isExpired && _query.by === check && !existsSync(join(config.folder, `${config.name}.flag`));
const io = createIo({
  allowRequest(request, done) {
    if (refuses(request, "allowRequest error")) done("no database", false);
    else done(null, !refuses(request, "allowRequest"));
  },
});

// Hooks into the response as express-session does.
io.engine.use((request, response, next) => {
  const { writeHead, end } = response;
  console.log("checked", request._query.by);
  if (request._query.by !== "session") return next();
  response.writeHead = (...args) => {
    response.setHeader("set-cookie", "session=1");
    return writeHead.apply(response, args);
  };
  response.end = (...args) =>
    setImmediate(() => {
      request.isStored = true;
      end.apply(response, args);
    });
  next();
});
io.engine.use((request, response, next) => {
  if (refuses(request, "engine error")) return next(new Error("no database"));
  if (refuses(request, "status")) {
    response.writeHead(401);
    return response.end("log in");
  }
  request.account = { id: 7 };
  next();
});

for (const nsp of [io.of("/app"), io.of("/second")]) {
  nsp.use((socket, next) => {
    if (refuses(socket.request, "middleware")) return next(new Error("token expired"));
    socket.user = { name: "ada" };
    next();
  });
  nsp.on("connection", (socket) => {
    socket.emit("welcome", config.name);
    socket.on("session", (ack) => ack(Boolean(socket.request.isStored)));
    socket.on("disconnect", () => {
      console.log("ended", socket.id, `${socket.user.name} ${socket.request.account.id}`);
      nsp.emit("left", socket.id);
    });
  });
}
await serve(io);
