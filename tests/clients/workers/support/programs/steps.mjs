// Each numbered step of a client replaces its room and its `socket.data`, and causes a broadcast. The log has a line for each step,
// and for the beginning and the end of each socket. A step blocks the event loop while the file `NAME.blocked` exists.
//
//   namespaces   the namespaces, which all work alike
//   option       "handover" or "move"
//   startFlag    a flag for which the program waits before it dials the nodes
import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { join } from "node:path";
import { config, createIo, flag, serve } from "../runtime.mjs";

const io = createIo({ connectionStateRecovery: {} });
let sockets = 0;

function blockWhileAsked() {
  while (existsSync(join(config.folder, `${config.name}.blocked`)))
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 10);
}

const stateOf = ({ id, data, rooms }) => ({ data: data.step, rooms: [...rooms].filter((room) => room !== id) });

for (const namespace of config.namespaces.map((name) => io.of(name))) {
  let broadcasts = 0;
  // These calls have no `catch`, so a rejection ends the worker. Only a worker that is blocked may cause a timeout.
  async function callCluster() {
    namespace.serverSideEmit("roll call", (error) => error && assert.match(error.message, /missing \d+ responses/));
    await Promise.all([namespace.fetchSockets(), namespace.allSockets()]);
  }
  namespace.on("roll call", (ack) => ack());
  setInterval(callCluster, 1000).unref();
  namespace.on("connection", (socket) => {
    const number = String(++sockets);
    const logEnd = () => console.log("ended", number);
    console.log("began", number);
    socket.on("disconnect", logEnd).onRelease(logEnd);
    socket.on("disconnect", () => void namespace.fetchSockets());

    socket.on("step", (user, step, ack) => {
      console.log("step", `${user}:${step}`);
      blockWhileAsked();
      const found = stateOf(socket);
      for (const room of found.rooms) socket.leave(room);
      socket.join(`${user}:${step}`);
      socket.data.step = step;
      const broadcast = { worker: config.name, number: ++broadcasts };
      namespace.emit("stepped", broadcast);
      ack({ found, broadcast });
    });
  });
}
// `GET /NAMESPACE/SID` has the result of `fetchSockets`. For a socket of another worker, that is what its node knows.
io.httpServer.on("request", (request, response) => {
  const [, namespace, sid] = request.url.split("/");
  void io
    .of(namespace)
    .in(sid)
    .fetchSockets()
    .then((sockets) => response.end(JSON.stringify(sockets.map(stateOf))));
});
if (config.startFlag) {
  console.log("waiting");
  await flag(config.startFlag);
}

const identify = ({ nsp, id, data }) => `${nsp.name}/${id} at step ${data.step}`;
const OPTIONS = {
  handover: {
    save: identify,
    restore(socket, saved) {
      if (saved !== identify(socket)) console.log("mismatch", `${identify(socket)} got the value of ${saved}`);
    },
  },
  move: { skip: ["step"] },
};
await serve(io, { [config.option]: OPTIONS[config.option] });
