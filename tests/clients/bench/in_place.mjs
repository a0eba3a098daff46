// Compares upgrades in place by the number of clients, the history and the release. Fails if a ratio exceeds its limit.
//
//   node bench/in_place.mjs [--release 48a3ec7] [RUN…]
//
// Each run upgrades three new nodes under `moim bench rolling-restart --in-place`, at 300 messages a second to rooms of 20.
// `wait_ms` is the longest wait for an ack or a message. `pause_ms` is the time until a node has resumed its last client, as
// the median of the nodes. MOIM_BIN names the moim to measure, and MOIM_TEST_RELEASES the folder of the release.
import { CommandLine } from "./command_line.mjs";
import { measureUpgradeInPlace, withNodes } from "./direct_chat.mjs";
import { checkRatios, hasFaults, measureRuns } from "./runs.mjs";

const commandLine = new CommandLine({ release: "48a3ec7" });
const { release } = commandLine.values;

const NODES = 3;
/** `clients` is the number on each node. */
const RUNS = {
  "1k": { clients: 1000 },
  "1k-aged": { clients: 1000, history: 1_000_000 },
  "5k": { clients: 5000 },
  "5k-aged": { clients: 5000, history: 1_000_000 },
  "5k-release": { clients: 5000, release },
  "10k": { clients: 10_000 },
  "10k-release": { clients: 10_000, release },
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

function measure({ clients, history, release }) {
  const chatting = Math.min(clients * NODES, CHATTING_CLIENTS_MAX);
  const idle = clients * NODES - chatting;
  return withNodes({ history, idle, release }, (cluster) => measureUpgradeInPlace(cluster, chatting));
}

const results = await measureRuns(RUNS, commandLine.choose("run", RUNS), measure);
console.table(results);
process.exit(checkRatios(results, LIMITS) && !hasFaults(RUNS, results) ? 0 : 1);
