// Holds very many idle clients through a rolling restart, and measures what they cost.
//
//   node bench/crowd.mjs [--clients 100000] [--nodes 3] [--rate 1000] [--window 10s] [--in-place]
//
// The clients connect at `rate` a second and join one room of ten each. Then node after node is restarted, with `window` as
// its `drain.window`, or upgraded in place. A client that loses its connection tries another node after a second or so, like a
// stock client. Each node needs an open file for each of its clients (`ulimit -Hn`), also while another node is away.
// MOIM_BIN names the moim to measure.
import { parseArgs } from "node:util";
import { Cluster } from "../harness/cluster.mjs";
import { upgrade } from "../harness/in_place.mjs";
import { sleep } from "../harness/wait.mjs";
import { print, processorTime, sum } from "./common.mjs";
import { IdleCrowd } from "./idle_crowd.mjs";

const IDLE_MS = 25_000;

const text = (given) => ({ type: "string", default: given });
const options = {
  clients: text("100000"),
  nodes: text("3"),
  rate: text("1000"),
  window: text("10s"),
  "in-place": { type: "boolean" },
};
const { values } = parseArgs({ options });
const count = Number(values.clients);
const settings = {
  "limits.connections": count * 2,
  "drain.delay": "1s",
  "drain.window": values.window,
  "drain.deadline": "120s",
};
const cluster = await Cluster.start({ nodes: Number(values.nodes), settings, encrypted: true });
const resident = (node) => node.residentKib;
const all = (figure) => sum(cluster.nodes.map(figure));
const [emptyKib, begun] = [all(resident), performance.now()];

const crowd = new IdleCrowd({ count, nodes: cluster.nodes, rate: Number(values.rate) });

try {
  await crowd.allConnected();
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
    await crowd.allConnected();
    console.error(`${node.name}: all are back after ${Math.round((performance.now() - since) / 1000)} s`);
  }
  print(await crowd.counts());
} finally {
  crowd.close();
  await cluster.destroy();
}
process.exit(0);
