// Holds very many idle clients through a rolling restart, and measures what they cost.
//
//   node bench/crowd.mjs [--clients 100000] [--nodes 3] [--rate 1000] [--window 10s] [--in-place]
//
// The clients connect at `rate` a second and join one room of ten each. Then node after node is restarted, with `window` as
// its `drain.window`, or upgraded in place. A client that loses its connection tries another node after a second or so, like a
// stock client. Each node needs an open file for each of its clients (`ulimit -Hn`), also while another node is away.
// MOIM_BIN names the moim to measure.
import { fork } from "node:child_process";
import { once } from "node:events";
import { parseArgs } from "node:util";
import { Cluster } from "../harness/cluster.mjs";
import { upgrade } from "../harness/in_place.mjs";
import { eventually, sleep } from "../harness/wait.mjs";
import { print, processorTime, sum } from "./common.mjs";

/// Largest number of clients in one process. Each process connects from a loopback address of its own.
const SHARE = 17_000;
const IDLE_MS = 25_000;
const PATIENCE = { within: 600_000, every: 1000 };

const text = (given) => ({ type: "string", default: given });
const options = { clients: text("100000"), nodes: text("3"), rate: text("1000"), window: text("10s"), "in-place": { type: "boolean" } };
const { values } = parseArgs({ options });
const [count, processes] = [Number(values.clients), Math.ceil(Number(values.clients) / SHARE)];
const settings = { "limits.connections": count * 2, "drain.delay": "1s", "drain.window": values.window, "drain.deadline": "120s" };
const cluster = await Cluster.start({ nodes: Number(values.nodes), settings, encrypted: true });
const resident = (node) => node.residentKib;
const all = (figure) => sum(cluster.nodes.map(figure));
const [emptyKib, begun] = [all(resident), performance.now()];

const crowds = Array.from({ length: processes }, (_, nth) => {
  const [first, end] = [nth, nth + 1].map((n) => Math.floor((count * n) / processes));
  const ports = cluster.nodes.map(({ client }) => client);
  const order = { first, end, ports, from: `127.0.1.${nth + 1}`, rate: Number(values.rate) / processes };
  return fork(new URL("idle.mjs", import.meta.url), [JSON.stringify(order)]);
});
async function counts() {
  const answers = await Promise.all(crowds.map(async (crowd) => (crowd.send("count"), (await once(crowd, "message"))[0])));
  return Object.fromEntries(Object.keys(answers[0]).map((name) => [name, sum(answers.map((each) => each[name]))]));
}
const allIn = () => eventually("all clients are in", async () => {
  const { connected, disconnects } = await counts();
  console.error(`${connected} connected, ${disconnects} disconnects`);
  return connected === count;
}, PATIENCE);

try {
  await allIn();
  const [seconds, busy] = [(performance.now() - begun) / 1000, all(processorTime)];
  print({ clients: count, all_in_after_s: seconds, cpu_ms_per_connect_and_join: busy / count });
  // Each client is pinged once in this time.
  await sleep(IDLE_MS);
  print({
    idle_cores_of_each_node: (all(processorTime) - busy) / IDLE_MS / cluster.nodes.length,
    mib_of_each_node: all(resident) / 1024 / cluster.nodes.length,
    kib_per_client_on_all_nodes: (all(resident) - emptyKib) / count,
  });
  for (const node of cluster.nodes) {
    const since = performance.now();
    await (values["in-place"] ? upgrade(node) : cluster.restart(node));
    await allIn();
    console.error(`${node.name}: all are back after ${Math.round((performance.now() - since) / 1000)} s`);
  }
  print(await counts());
} finally {
  for (const crowd of crowds) crowd.kill();
  await cluster.destroy();
}
process.exit(0);
