// Compares rolling restarts under many clients with one under few, and with one of a release. Fails if a ratio exceeds its limit.
//
//   node bench/large_roll.mjs [--history 1000000] [--release 48a3ec7] [ROLL…]
//
// Each roll has three new nodes with the default drain, and a history in 10,000 rooms. `moim bench rolling-restart` runs the
// chatting clients and measures them. MOIM_BIN names the moim to measure, and MOIM_TEST_RELEASES the folder of the release.
import { spawn } from "node:child_process";
import { json } from "node:stream/consumers";
import { parseArgs } from "node:util";
import { BIN, Cluster } from "../harness/cluster.mjs";
import { skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { superviseOnce } from "../harness/rolling_restart.mjs";
import { addHistory, checkRatios } from "./common.mjs";
import { IdleCrowd } from "./idle_crowd.mjs";

const ROLLS = {
  small: { chatting: 3000 },
  chatting: { chatting: 18_000 },
  idle: { chatting: 3000, idle: 27_000 },
  release: { chatting: 18_000, isRelease: true },
};
const LIMITS = [
  ["gap_p99_ms", "chatting", "small", 3],
  ["gap_p99_ms", "idle", "small", 3],
  // The aim for acks is 3 too. Two cores for all nodes and clients do not reach it, so these limits only catch a regression.
  ["ack_p99_ms", "chatting", "small", 7],
  ["ack_p99_ms", "idle", "small", 10],
  ["ack_p99_ms", "chatting", "release", 0.8],
  ["restart_seconds", "chatting", "release", 2],
];
const FIGURES = [
  "gap_p50_ms",
  "gap_p99_ms",
  "ack_p50_ms",
  "ack_p99_ms",
  "restart_seconds",
  "disconnects",
  "unacked",
  "lost",
  "doubled",
];
const SETTINGS = { "drain.delay": "1s", "drain.window": "10s" };
const MESSAGES_PER_SECOND = 300;

const options = { history: { type: "string", default: "1000000" }, release: { type: "string", default: "48a3ec7" } };
const { values, positionals } = parseArgs({ options, allowPositionals: true });

async function measure({ chatting, idle = 0, isRelease }) {
  const cluster = await Cluster.start({ settings: SETTINGS, encrypted: true, start: false });
  let crowd;
  try {
    const bin = isRelease ? unpack(values.release, cluster.folder) : BIN;
    for (const node of cluster.nodes) Object.assign(node, { bin }).start();
    await cluster.allReady();
    await addHistory(cluster, Number(values.history));
    if (idle > 0) crowd = new IdleCrowd({ count: idle, nodes: cluster.nodes });
    await crowd?.allConnected();
    // A client moves to the next URL. With the URLs in the order of the restarts, the last node gets all clients: the worst case.
    const leader = await cluster.leader();
    const urls = [...cluster.others(leader), leader].map(({ url }) => url);
    const load = ["--url", urls.join(), "--sockets", chatting, "--rate", MESSAGES_PER_SECOND];
    const args = ["bench", "rolling-restart", ...load, ...superviseOnce(cluster, bin), "--json"];
    const figures = await json(spawn(BIN, args, { stdio: ["ignore", "pipe", "inherit"] }).stdout);
    await crowd?.allConnected();
    return figures;
  } finally {
    crowd?.close();
    await cluster.destroy();
  }
}

const results = {};
for (const name of positionals.length > 0 ? positionals : Object.keys(ROLLS)) {
  const skipped = ROLLS[name].isRelease && skipWithoutRelease(values.release);
  if (skipped) console.log(`the roll "${name}" is skipped: ${skipped}`);
  else results[name] = await measure(ROLLS[name]);
}
console.table(results, FIGURES);
const hasFaults = Object.entries(results).some(
  ([name, { lost, doubled }]) => !ROLLS[name].isRelease && lost + doubled > 0,
);
process.exit(checkRatios(results, LIMITS) && !hasFaults ? 0 : 1);
