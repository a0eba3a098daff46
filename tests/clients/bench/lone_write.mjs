// Compares the CPU time of a message and of a join with the last release. At low rates, nearly every write is a Raft entry of its
// own, so waking threads is most of its cost. Each version has three nodes, and they take turns. It needs an idle machine.
//
//   MOIM_BIN=target/release/moim node tests/clients/bench/lone_write.mjs [--rounds 7] [--seconds 3] [SCENARIO…]
//
// The scenarios are `messages-100` and `messages-1000` (a second, to rooms of five), and `joins-1` and `joins-32` (clients that each
// wait for their ack). A ratio is the median of the rounds. Missing a target does not fail the script.
import { execFile } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { BIN, Cluster } from "../harness/cluster.mjs";
import { listed, skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { CommandLine } from "./command_line.mjs";
import { median } from "./common.mjs";

const messagesAt = (rate) => ({
  args: ["ramp", "--rooms", 20, "--rate", rate, "--steps", 1],
  figure: `at_${rate}_cpu_seconds_per_1000_messages`,
  target: 0.75,
});
const joinsOf = (clients) => ({
  args: ["rooms", "--sockets", clients],
  figure: "cpu_seconds_per_1000_requests",
  target: 0.85,
});
const SCENARIOS = {
  "messages-100": messagesAt(100),
  "messages-1000": messagesAt(1000),
  "joins-1": joinsOf(1),
  "joins-32": joinsOf(32),
};

const commandLine = new CommandLine({ rounds: 7, seconds: 3 });
const [rounds, seconds] = ["rounds", "seconds"].map((option) => commandLine.wholeNumber(option));
const scenarios = commandLine.choose("scenario", SCENARIOS);
const release = listed.at(-1);
const missing = skipWithoutRelease(release);
if (missing) commandLine.refuse(`${missing}. Run scripts/build-releases.sh newest`);

async function startCluster(bin) {
  const cluster = await Cluster.start({ start: false });
  for (const node of cluster.nodes) Object.assign(node, { bin }).start();
  await cluster.allReady();
  return cluster;
}

/** The CPU time of all nodes for one operation, in milliseconds. */
async function measure(cluster, { args, figure }) {
  // A single client connects to the first URL, and most clients are on a follower.
  const leader = await cluster.leader();
  const urls = [...cluster.nodes.filter((node) => node !== leader), leader].map(({ url }) => url).join(",");
  const command = ["bench", ...args, "--seconds", seconds, "--json", "--url", urls];
  const { stdout } = await promisify(execFile)(BIN, command.map(String));
  return JSON.parse(stdout)[figure];
}

async function compare(name, current, released) {
  const scenario = SCENARIOS[name];
  const samples = [];
  for (let round = 0; round < rounds; round++) {
    const sample = new Map();
    for (const cluster of round % 2 ? [current, released] : [released, current]) {
      sample.set(cluster, await measure(cluster, scenario));
    }
    samples.push(sample);
  }
  const [now, before] = [current, released].map((cluster) => median(samples.map((sample) => sample.get(cluster))));
  const ratios = samples.map((sample) => sample.get(current) / sample.get(released));
  const [ratio, lowest, highest] = [median(ratios), Math.min(...ratios), Math.max(...ratios)].map((it) =>
    it.toFixed(2),
  );
  const verdict = median(ratios) <= scenario.target ? "reached" : "not reached";
  console.log(
    `${name.padEnd(15)}${now.toFixed(3)} ms, release ${release} ${before.toFixed(3)} ms; ` +
      `ratio ${ratio} (${lowest} to ${highest}); target ${scenario.target} ${verdict}`,
  );
}

const folder = mkdtempSync(join(tmpdir(), "moim-bench-"));
const clusters = [];
try {
  for (const bin of [BIN, unpack(release, folder)]) clusters.push(await startCluster(bin));
  for (const name of scenarios) await compare(name, ...clusters);
} finally {
  for (const cluster of clusters) await cluster.destroy();
  rmSync(folder, { recursive: true });
}
