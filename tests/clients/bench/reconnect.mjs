// Compares the cost of moving stock clients with that of a release, behind HAProxy and with encrypted peer links.
//
//   node bench/reconnect.mjs [--clients 1500] [--release 48a3ec7]
//
// `cpu_ms` is the CPU time of a recovered reconnect, summed over three nodes. `pause_ms` is the median pause of their upgrades in
// place. Clients with default options start with long-polling, so most of their WebSockets are proxied by another node.
// MOIM_BIN names the moim to measure, and MOIM_TEST_RELEASES the folder of the release.
import assert from "node:assert/strict";
import { once } from "node:events";
import { parseArgs } from "node:util";
import { io } from "socket.io-client";
import { BIN, Cluster } from "../harness/cluster.mjs";
import { Haproxy } from "../harness/haproxy.mjs";
import { upgrade } from "../harness/in_place.mjs";
import { unpack } from "../harness/releases.mjs";
import { eventually } from "../harness/wait.mjs";
import { median, processorTime, sum } from "./common.mjs";

const TRANSPORTS = { default: ["polling", "websocket"], websocket: ["websocket"] };
const CONCURRENT_CONNECTS = 100;
const ROOM_MEMBERS = 20;

const options = { clients: { type: "string", default: "1500" }, release: { type: "string", default: "48a3ec7" } };
const { values } = parseArgs({ options });

/** Makes groups of sockets connect by `start`, and waits until each has its WebSocket. */
async function connectInGroups(sockets, start) {
  for (let first = 0; first < sockets.length; first += CONCURRENT_CONNECTS) {
    const group = sockets.slice(first, first + CONCURRENT_CONNECTS);
    const ready = group.map((socket) => once(socket, "ready"));
    group.forEach(start);
    await Promise.all(ready);
    await eventually("all have a WebSocket", () => group.every(({ io }) => io.engine.transport.name === "websocket"));
  }
}

async function measure(transports, release) {
  const cluster = await Cluster.start({ encrypted: true, start: false });
  const { nodes } = cluster;
  const sockets = [];
  let haproxy;
  try {
    const bin = release ? unpack(release, cluster.folder) : BIN;
    for (const node of nodes) Object.assign(node, { bin }).start();
    await cluster.allReady();
    haproxy = await Haproxy.start(cluster, { mode: "offered" });
    const settings = { transports, forceNew: true, autoConnect: false, reconnectionDelay: 1 };
    while (sockets.length < Number(values.clients)) {
      sockets.push(io(haproxy.url, { ...settings, auth: { user: `user-${sockets.length}` } }));
    }
    await connectInGroups(sockets, (socket) => socket.connect());
    await Promise.all(sockets.map((socket, nth) => socket.emitWithAck("join", `r${Math.floor(nth / ROOM_MEMBERS)}`)));

    const before = sum(nodes.map(processorTime));
    await connectInGroups(sockets, (socket) => socket.io.engine.close());
    const cpu = (sum(nodes.map(processorTime)) - before) / sockets.length;
    assert.ok(sockets.every(({ recovered }) => recovered));

    for (const node of nodes) await upgrade(node);
    const pauses = (await cluster.admin(nodes[0], "/v1/cluster")).nodes.map(({ upgraded }) => upgraded.silence_ms);
    return { cpu_ms: Number(cpu.toFixed(2)), pause_ms: median(pauses) };
  } finally {
    for (const socket of sockets) socket.disconnect();
    await haproxy?.close();
    await cluster.destroy();
  }
}

const results = {};
for (const [name, transports] of Object.entries(TRANSPORTS)) {
  const current = await measure(transports);
  const released = await measure(transports, values.release);
  const ratio = (figure) => Number((current[figure] / released[figure]).toFixed(2));
  results[name] = { ...current, cpu_ratio: ratio("cpu_ms"), pause_ratio: ratio("pause_ms") };
}
console.table(results);
process.exit(0);
