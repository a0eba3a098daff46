// The command line of scripts/bench-peer.sh. Builds the binaries that are not given, runs the trials, and prints the summary.
import { spawnSync } from "node:child_process";
import { existsSync } from "node:fs";
import { resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { parseArgs } from "node:util";
import { skipWithout } from "../../harness/installed.mjs";
import { SCENARIOS } from "./scenarios.mjs";
import { formatSummary } from "./summary.mjs";

const ROOT = fileURLToPath(new URL("../../../..", import.meta.url));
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

function refuse(reason) {
  console.error(`bench-peer.sh: ${reason}`);
  process.exit(2);
}

function parseCommandLine() {
  const text = (value) => ({ type: "string", default: value });
  const sizes = { messages: text("1000000"), rooms: text("10000") };
  const options = {
    peers: text("node,socketioxide"),
    seconds: text("5"),
    runs: text("1"),
    history: text("0"),
    ...sizes,
    help: { type: "boolean" },
  };
  try {
    return parseArgs({ allowPositionals: true, options });
  } catch (error) {
    return refuse(error.message);
  }
}

/// Returns the path in an environment variable, or undefined if it is not set.
function givenBinary(variable) {
  const path = process.env[variable];
  if (!path) return undefined;
  return existsSync(path) ? resolve(path) : refuse(`${variable}: there is no file ${path}`);
}

function buildBinary(crate, name) {
  const { status } = spawnSync("cargo", ["build", "--release", "--locked", "-p", crate, "--bin", name], {
    cwd: ROOT,
    stdio: "inherit",
  });
  return status === 0 ? resolve(ROOT, "target/release", name) : refuse(`cargo did not build ${name}`);
}

/// Functions that return the command of each peer.
const PEERS = {
  node: () => [process.execPath, fileURLToPath(new URL("node_chat.mjs", import.meta.url))],
  socketioxide: () => [givenBinary("PEER_BIN") ?? buildBinary("moim-peer", "peer")],
};

const { values, positionals } = parseCommandLine();
if (values.help) {
  console.log(USAGE);
  process.exit();
}
const [seconds, runCount] = [Number(values.seconds), Number(values.runs)];
if (![seconds, runCount].every((number) => Number.isInteger(number) && number >= 1))
  refuse("--seconds and --runs are whole numbers from 1");
const sizes = { messages: Number(values.messages), roomCount: Number(values.rooms) };
if (!Object.values(sizes).every((number) => Number.isInteger(number) && number >= 1))
  refuse("--messages and --rooms are whole numbers from 1");
const history = Number(values.history);
if (!Number.isInteger(history) || history < 0) refuse("--history is a whole number");
const namedPeers = values.peers === "none" ? [] : values.peers.split(",");
for (const name of namedPeers) if (!Object.hasOwn(PEERS, name)) refuse(`there is no peer ${name}; --help lists them`);
const scenarios = positionals.length === 0 || positionals.includes("all") ? Object.keys(SCENARIOS) : positionals;
for (const name of scenarios)
  if (!Object.hasOwn(SCENARIOS, name)) refuse(`there is no scenario ${name}; --help lists them`);
const trials = scenarios.flatMap((name) => SCENARIOS[name]);
const peers = trials.every(({ baseline }) => baseline) ? [] : namedPeers;
const missing =
  (peers.length > 0 && skipWithout("redis-server")) || (trials.some(({ roundTrip }) => roundTrip) && skipWithout("cc"));
if (missing) refuse(`${missing}. On Debian: apt-get install redis-server gcc`);

process.env.MOIM_BIN = givenBinary("MOIM_BIN") ?? buildBinary("moim", "moim");
const generator = givenBinary("BENCH_BIN") ?? process.env.MOIM_BIN;
const commands = Object.fromEntries(peers.map((name) => [name, PEERS[name]()]));
const { Stack } = await import("./stack.mjs"); // The harness reads MOIM_BIN when it is imported.

/// Runs a trial on moim and then on each peer or its baseline. Only one stack exists at a time, so that its backlog cannot slow the next.
async function runTrial({ title, roundTrip, baseline, settings, measure }) {
  const figures = {};
  for (const name of ["moim", ...(baseline ? [baseline] : peers)]) {
    const stack = new Stack({ name, generator, roundTrip });
    try {
      await (name === "moim" || name === baseline
        ? stack.startMoim(settings, baseline ? 0 : history)
        : stack.startPeer(...commands[name]));
      figures[name] = await measure(stack, seconds, sizes);
    } catch (error) {
      console.error(`bench-peer.sh: ${name} failed in "${title}": ${error.message}`);
      process.exitCode = 1;
    }
    await stack.stop({ keepLogs: !figures[name] });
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
