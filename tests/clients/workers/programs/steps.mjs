// Each numbered step of a client replaces its room and its `socket.data`, and causes a broadcast. The log has a line for each step.
// A step blocks the event loop while the file `NAME.blocked` exists. With `startFlag`, the program waits for that flag before it
// dials the nodes.
import { existsSync } from "node:fs";
import { join } from "node:path";
import { config, createIo, flag, serve } from "../runtime.mjs";

const io = createIo({ connectionStateRecovery: {} });
const steps = io.of("/steps");
let broadcasts = 0;

function blockWhileAsked() {
  while (existsSync(join(config.folder, `${config.name}.blocked`))) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 10);
}

const stateOf = ({ id, data, rooms }) => ({ data: data.step, rooms: [...rooms].filter((room) => room !== id) });

steps.on("connection", (socket) => {
  socket.on("step", (user, step, ack) => {
    console.log("step", `${user}:${step}`);
    blockWhileAsked();
    const found = stateOf(socket);
    for (const room of found.rooms) socket.leave(room);
    socket.join(`${user}:${step}`);
    socket.data.step = step;
    const broadcast = { worker: config.name, number: ++broadcasts };
    steps.emit("stepped", broadcast);
    ack({ found, broadcast });
  });
});
// `GET /SID` has the result of `fetchSockets`. For a socket of another worker, that is what its node knows.
io.httpServer.on("request", (request, response) => {
  steps.in(request.url.slice(1)).fetchSockets().then(
    (sockets) => response.end(JSON.stringify(sockets.map(stateOf))),
    (error) => response.writeHead(503).end(error.message),
  );
});
if (config.startFlag) {
  console.log("waiting");
  await flag(config.startFlag);
}
await serve(io, { move: { skip: ["step"] } });
