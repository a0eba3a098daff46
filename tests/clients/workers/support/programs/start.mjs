// A program that does not wait for moim, as one with `require`. It emits its name from the start. Its configuration also has:
//
//   server   the options of the constructor
//   attach   the options of `attach`, which is then called after `moim()` has resolved
//   flag     a flag for which that call waits
import { lookup } from "node:dns/promises";
import { createServer } from "node:http";
import { Server } from "socket.io";
import { isReady, moim } from "../../../../../src/workers/npm/index.js";
import { config, flag, moimOptions } from "../runtime.mjs";

const server = createServer(async (request, response) => {
  response.end(JSON.stringify(request.url === "/lookup" ? await lookup("localhost") : isReady(io)));
});
const io = config.attach ? new Server(config.server) : new Server(server, config.server);
const started = moim(io, moimOptions());
io.on("connection", (socket) => socket.on("who", (ack) => ack(config.name)));
io.emit("from", config.name);
if (config.attach) {
  await started;
  io.emit("from", config.name);
  if (config.flag) await flag(config.flag);
  io.attach(server, config.attach);
}
server.listen(config.port, "127.0.0.1", () => console.log("listening"));
