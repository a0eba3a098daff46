// Measures rolling restarts under many clients, and compares them with one under few and with one of a release. Fails if a message
// is lost or a ratio exceeds its limit.
//
//   node bench/large_roll.mjs [--history 1000000] [--clients N] [--release 48a3ec7] [ROLL…]
//
// Each roll has three new nodes with the default drain, and a history in 10,000 rooms. `recommended` runs
// socket.io-client with the recommended options, behind the shipped HAProxy file. In the other rolls, `moim bench rolling-restart`
// runs WebSocket clients that connect straight to the nodes. `--clients` replaces the number of chatting clients in every roll.
// MOIM_BIN names the moim to measure, and MOIM_TEST_RELEASES the folder of the release.
import { RECOMMENDED_SETUP, measureBalancedRestart, withBalancedChat } from "./balanced_chat.mjs";
import { CommandLine } from "./command_line.mjs";
import { DEFAULT_DRAIN } from "./common.mjs";
import { MESSAGES_PER_SECOND, measureRollingRestart, withNodes } from "./direct_chat.mjs";
import { checkRatios, hasFaults, measureRuns } from "./runs.mjs";

const commandLine = new CommandLine({ history: 1_000_000, clients: undefined, release: "48a3ec7" });
const history = commandLine.wholeNumber("history", 0);
const givenClients = commandLine.wholeNumber("clients");

const ROLLS = {
  // HAProxy needs two descriptors for each client, so these fit into a limit of 20,000.
  recommended: { chatting: 9000, isBalanced: true },
  small: { chatting: 3000 },
  chatting: { chatting: 18_000 },
  idle: { chatting: 3000, idle: 27_000 },
  release: { chatting: 18_000, release: commandLine.values.release },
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

function measure({ chatting, isBalanced, idle, release }) {
  const clients = givenClients ?? chatting;
  if (isBalanced) {
    return withBalancedChat(
      { ...RECOMMENDED_SETUP, clients, history, rate: MESSAGES_PER_SECOND },
      measureBalancedRestart,
    );
  }
  const nodes = { settings: DEFAULT_DRAIN, encrypted: true, history, idle, release };
  return withNodes(nodes, (cluster) => measureRollingRestart(cluster, clients));
}

const results = await measureRuns(ROLLS, commandLine.choose("roll", ROLLS), measure);
const { recommended, ...direct } = results;
if (recommended) console.table({ recommended });
if (Object.keys(direct).length > 0) console.table(direct, FIGURES);
process.exit(checkRatios(results, LIMITS) && !hasFaults(ROLLS, results) ? 0 : 1);
