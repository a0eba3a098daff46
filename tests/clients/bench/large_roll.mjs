// Measures rolling restarts under many clients, and compares them with one under few and with one of a release. Fails if a message
// is lost or a ratio exceeds its limit.
//
//   node bench/large_roll.mjs [--history 1000000] [--clients N] [--release 48a3ec7] [ROLL…]
//
// Each roll has three new nodes with the default drain, and a history in 10,000 rooms. `recommended` gives the README's figure: it runs
// socket.io-client with the recommended options, behind the shipped HAProxy file. In the other rolls, `moim bench rolling-restart`
// runs WebSocket clients that connect straight to the nodes. `--clients` replaces the number of chatting clients in every roll.
// MOIM_BIN names the moim to measure, and MOIM_TEST_RELEASES the folder of the release.
import { spawn } from "node:child_process";
import { json } from "node:stream/consumers";
import { parseArgs } from "node:util";
import { BIN, Cluster } from "../harness/cluster.mjs";
import { skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { rollingRestart, superviseOnce } from "../harness/rolling_restart.mjs";
import { withBalancedChat } from "./balanced_chat.mjs";
import { DEFAULT_DRAIN, addHistory, checkRatios, sum } from "./common.mjs";
import { IdleCrowd } from "./idle_crowd.mjs";

/** The options in `src/docs/chat/connect.md`. */
const RECOMMENDED_OPTIONS = {
  transports: ["websocket", "polling", "websocket"],
  tryAllTransports: true,
  reconnectionDelay: 50,
  retries: 10,
  ackTimeout: 10_000,
};
const ROLLS = {
  // HAProxy needs two descriptors for each client, so these fit into a limit of 20,000.
  recommended: { chatting: 9000, client: RECOMMENDED_OPTIONS },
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
const MESSAGES_PER_SECOND = 300;

const options = {
  history: { type: "string", default: "1000000" },
  clients: { type: "string" },
  release: { type: "string", default: "48a3ec7" },
};
const { values, positionals } = parseArgs({ options, allowPositionals: true });

function measureBehindBalancer({ chatting, client }) {
  const load = { clients: chatting, rate: MESSAGES_PER_SECOND, history: Number(values.history) };
  return withBalancedChat({ ...load, client, balancer: { mode: "offered" } }, async (chat) => {
    await chat.connect();
    return {
      ...(await chat.measure(() => rollingRestart(chat.cluster))),
      faults: sum(Object.values(await chat.faults())),
    };
  });
}

async function measureDirect({ chatting, idle = 0, isRelease }) {
  const cluster = await Cluster.start({ settings: DEFAULT_DRAIN, encrypted: true, start: false });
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

const direct = {};
const balanced = {};
for (const name of positionals.length > 0 ? positionals : Object.keys(ROLLS)) {
  const roll = { ...ROLLS[name], chatting: Number(values.clients ?? ROLLS[name].chatting) };
  const skipped = roll.isRelease && skipWithoutRelease(values.release);
  if (skipped) console.log(`the roll "${name}" is skipped: ${skipped}`);
  else if (roll.client) balanced[name] = await measureBehindBalancer(roll);
  else direct[name] = await measureDirect(roll);
}
if (Object.keys(balanced).length > 0) console.table(balanced);
if (Object.keys(direct).length > 0) console.table(direct, FIGURES);
const hasFaults =
  Object.values(balanced).some(({ faults }) => faults > 0) ||
  Object.entries(direct).some(([name, { lost, doubled }]) => !ROLLS[name].isRelease && lost + doubled > 0);
process.exit(checkRatios(direct, LIMITS) && !hasFaults ? 0 : 1);
