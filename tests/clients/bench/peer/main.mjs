// The command line of scripts/bench-peer.sh. Builds the binaries that are not given, runs the trials, and prints the summary.
import { fileURLToPath } from "node:url";
import { skipWithout } from "../../harness/installed.mjs";
import { CommandLine } from "../command_line.mjs";
import { SCENARIOS } from "./scenarios.mjs";
import { formatSummary } from "./summary.mjs";

const USAGE = `scripts/bench-peer.sh [OPTIONS] [SCENARIO…]     all scenarios unless some are named

  --peers NAME,…   node, socketioxide, or none (node,socketioxide)
  --seconds N      duration of a measurement (5)
  --runs N         runs of each scenario; the summary has the medians (1)
  --history N      messages that moim has stored before it is compared with the peers (0)
  --messages N     history of the aged cluster, which is compared with an empty moim (1000000)
  --rooms N        rooms of these two clusters; a room keeps 1,000 messages (10000)

  MOIM_BIN         a built moim; without it, a release is built
  PEER_BIN         the same for the peer on socketioxide (tests/peer)
  BENCH_BIN        the moim that makes the load, if it is not the measured one

${Object.entries(SCENARIOS)
  .map(([name, trials]) => `  ${name.padEnd(17)}${trials.map(({ title }) => title).join("; ")}`)
  .join("\n")}

A peer's "leader" is the process beside Redis; its other two are one round trip away. The peers need redis-server, and the delays cc.
The summary goes to stdout, and all other figures to stderr. The exit code is 1 if a trial fails.`;

const options = { peers: "node,socketioxide", seconds: 5, runs: 1, history: 0, messages: 1_000_000, rooms: 10_000 };
const commandLine = new CommandLine(options, { program: "bench-peer.sh", usage: USAGE });
const { values, positionals } = commandLine;

/// Functions that return the command of each peer.
const PEERS = {
  node: () => [process.execPath, fileURLToPath(new URL("node_chat.mjs", import.meta.url))],
  socketioxide: () => [commandLine.givenBinary("PEER_BIN") ?? commandLine.buildBinary("moim-peer", "peer")],
};

const seconds = commandLine.wholeNumber("seconds");
const runCount = commandLine.wholeNumber("runs");
const sizes = { messages: commandLine.wholeNumber("messages"), roomCount: commandLine.wholeNumber("rooms") };
const history = commandLine.wholeNumber("history", 0);
const namedPeers = values.peers === "none" ? [] : commandLine.choose("peer", PEERS, values.peers.split(","));
const scenarios = commandLine.choose("scenario", SCENARIOS, positionals.includes("all") ? [] : positionals);
const trials = scenarios.flatMap((name) => SCENARIOS[name]);
const peers = trials.every(({ baseline }) => baseline) ? [] : namedPeers;
const missing =
  (peers.length > 0 && skipWithout("redis-server")) || (trials.some(({ roundTrip }) => roundTrip) && skipWithout("cc"));
if (missing) commandLine.refuse(`${missing}. On Debian: apt-get install redis-server gcc`);

process.env.MOIM_BIN = commandLine.givenBinary("MOIM_BIN") ?? commandLine.buildBinary("moim", "moim");
const generator = commandLine.givenBinary("BENCH_BIN") ?? process.env.MOIM_BIN;
const commands = Object.fromEntries(peers.map((name) => [name, PEERS[name]()]));
const { withStack } = await import("./stack.mjs"); // The harness reads MOIM_BIN when it is imported.

/// Runs a trial on moim and then on each peer or its baseline. Only one stack exists at a time, so that its backlog cannot slow the next.
async function runTrial({ title, roundTrip, baseline, settings, measure }) {
  const figures = {};
  for (const name of ["moim", ...(baseline ? [baseline] : peers)]) {
    const stack = { name, command: commands[name], generator, roundTrip, settings, history: baseline ? 0 : history };
    try {
      figures[name] = await withStack(stack, (started) => measure(started, seconds, sizes));
    } catch (error) {
      console.error(`bench-peer.sh: ${name} failed in "${title}": ${error.message}`);
      process.exitCode = 1;
    }
  }
  return figures;
}

const results = [];
for (const trial of trials) {
  const runs = [];
  while (runs.length < runCount) runs.push(await runTrial(trial));
  results.push({ title: trial.title, baseline: trial.baseline, runs });
}
const tables = [...new Set(results.map(({ baseline }) => baseline))].map((baseline) =>
  formatSummary(
    results.filter((result) => result.baseline === baseline),
    baseline ? [baseline] : peers,
  ),
);
console.log(tables.join("\n\n"));
