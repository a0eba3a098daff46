// Compares upgrades in place by the number of clients, the history and the release. Fails if a ratio exceeds its limit.
//
//   node bench/in_place.mjs [--release 48a3ec7] [RUN…]
//
// Each run upgrades three new nodes under `moim bench rolling-restart --in-place`, at 300 messages a second to rooms of 20.
// `wait_ms` is the longest wait for an ack or a message. `pause_ms` is the time until a node has resumed its last client, as
// the median of the nodes. MOIM_BIN names the moim to measure, and MOIM_TEST_RELEASES the folder of the release.
import { spawn } from "node:child_process";
import { json } from "node:stream/consumers";
import { parseArgs } from "node:util";
import { BIN, Cluster } from "../harness/cluster.mjs";
import { skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { addHistory, checkRatios, median, sum } from "./common.mjs";
import { IdleCrowd } from "./idle_crowd.mjs";

/** `clients` is the number on each node. */
const RUNS = {
  "1k": { clients: 1000 },
  "1k-aged": { clients: 1000, history: 1_000_000 },
  "5k": { clients: 5000 },
  "5k-aged": { clients: 5000, history: 1_000_000 },
  "5k-release": { clients: 5000, isRelease: true },
  "10k": { clients: 10_000 },
  "10k-release": { clients: 10_000, isRelease: true },
};
/** The limits leave room for the noise of single runs. */
const LIMITS = [
  ["wait_ms", "5k", "5k-release", 0.5],
  ["wait_ms", "10k", "10k-release", 0.5],
  ["pause_ms", "1k-aged", "1k", 2.2],
  ["pause_ms", "5k-aged", "5k", 1.7],
  ["pause_ms", "10k", "5k", 3],
];
/** Largest number of chatting clients, so that their process needs under 20,000 open files. The others are idle. */
const CHATTING_CLIENTS_MAX = 18_000;

const options = { release: { type: "string", default: "48a3ec7" } };
const { values, positionals } = parseArgs({ options, allowPositionals: true });

async function measure({ clients, history = 0, isRelease }) {
  const cluster = await Cluster.start({ start: false });
  const { nodes } = cluster;
  const chatting = Math.min(clients * nodes.length, CHATTING_CLIENTS_MAX);
  const idle = clients * nodes.length - chatting;
  let crowd;
  try {
    const bin = isRelease ? unpack(values.release, cluster.folder) : BIN;
    for (const node of nodes) Object.assign(node, { bin }).start();
    await cluster.allReady();
    await addHistory(cluster, history);
    if (idle > 0) crowd = new IdleCrowd({ count: idle, nodes });
    await crowd?.allConnected();
    const load = ["--url", nodes.map(({ url }) => url).join(), "--sockets", chatting, "--rate", 300];
    const admins = nodes.map(({ admin }) => `127.0.0.1:${admin}`).join();
    const args = ["bench", "rolling-restart", ...load, "--admin", admins, "--in-place", "--json"];
    const figures = await json(spawn(BIN, args, { stdio: ["ignore", "pipe", "inherit"] }).stdout);
    const outcomes = (await cluster.admin(nodes[0], "/v1/cluster")).nodes.map(({ upgraded }) => upgraded);
    return {
      wait_ms: Math.max(figures.silence_max_ms, Math.round(figures.ack_max_ms)),
      pause_ms: median(outcomes.map(({ silence_ms }) => silence_ms)),
      faults: sum(outcomes.map(({ closed }) => closed)) + figures.disconnects + figures.lost + figures.doubled,
    };
  } finally {
    crowd?.close();
    await cluster.destroy();
  }
}

const results = {};
for (const name of positionals.length > 0 ? positionals : Object.keys(RUNS)) {
  const skipped = RUNS[name].isRelease && skipWithoutRelease(values.release);
  if (skipped) console.log(`the run "${name}" is skipped: ${skipped}`);
  else results[name] = await measure(RUNS[name]);
}
console.table(results);
const hasFaults = Object.entries(results).some(([name, { faults }]) => !RUNS[name].isRelease && faults > 0);
process.exit(checkRatios(results, LIMITS) && !hasFaults ? 0 : 1);
