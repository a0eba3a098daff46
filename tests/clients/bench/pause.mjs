// Measures the pause of an upgrade in place: the time in which the clients of one node are neither read nor written to.
//
//   node bench/pause.mjs [--nodes 3] [--clients 1000] [--rate 100] [--upgrades 9]
//
// All `clients` stock clients are on the node that is upgraded, in rooms of 20. Each room has a sender on the last node,
// and these send `rate` messages a second in all. The pause is the `silence_ms` that the node reports. The delay is the
// longest time that a message took to a member around one upgrade.
// The exit code is 1 if a client was disconnected. MOIM_BIN names the moim to measure.
import { parseArgs } from "node:util";
import { io } from "socket.io-client";
import { Cluster } from "../harness/cluster.mjs";
import { upgrade } from "../harness/in_place.mjs";
import { sleep } from "../harness/wait.mjs";
import { median, print } from "./common.mjs";

const ROOM_MEMBERS = 20;
/// Time before and after each upgrade, in milliseconds.
const SETTLE_TIME = 500;

const option = (value) => ({ type: "string", default: String(value) });
const { values } = parseArgs({
  options: { nodes: option(3), clients: option(1000), rate: option(100), upgrades: option(9) },
});

const cluster = await Cluster.start({ nodes: Number(values.nodes) });
const [node] = cluster.nodes;
const [clients, senders, pauses, delays] = [[], [], [], []];
let [longestDelay, disconnects, sent] = [0, 0, 0];
let sending;

async function addClient({ url }, room) {
  const socket = io(url, { transports: ["websocket"], forceNew: true, auth: { user: `u${clients.length}` } });
  clients.push(socket);
  socket.on("message", ({ text }) => (longestDelay = Math.max(longestDelay, performance.now() - Number(text))));
  socket.on("disconnect", () => (disconnects += 1));
  await socket.emitWithAck("join", room);
  return { socket, room };
}

function sendMessage() {
  const { socket, room } = senders[sent++ % senders.length];
  socket.emit("message", { room, text: String(performance.now()) });
}

try {
  while (senders.length * ROOM_MEMBERS < Number(values.clients)) {
    const room = `r${senders.length}`;
    await Promise.all(Array.from({ length: ROOM_MEMBERS }, () => addClient(node, room)));
    senders.push(await addClient(cluster.nodes.at(-1), room));
  }
  if (Number(values.rate) > 0) sending = setInterval(sendMessage, 1000 / Number(values.rate));
  while (pauses.length < Number(values.upgrades)) {
    await sleep(SETTLE_TIME);
    longestDelay = 0;
    await upgrade(node);
    await sleep(SETTLE_TIME);
    const { nodes } = await cluster.admin(node, "/v1/cluster");
    pauses.push(nodes.find(({ name }) => name === node.name).upgraded.silence_ms);
    delays.push(Math.round(longestDelay));
  }
  print({
    pause_p50_ms: median(pauses),
    pause_max_ms: Math.max(...pauses),
    delay_p50_ms: median(delays),
    delay_max_ms: Math.max(...delays),
    disconnects,
  });
  process.exitCode = disconnects > 0 ? 1 : 0;
} finally {
  clearInterval(sending);
  for (const socket of clients) socket.disconnect();
  await cluster.destroy();
}
