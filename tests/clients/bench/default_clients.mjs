// Compares clients with default options, which start with long-polling, with WebSocket-only ones behind HAProxy.
//
//   node bench/default_clients.mjs [--clients 6000] [--rate 300] [--stock-transports] [CONFIGURATION…]
//
//   websocket     WebSocket-only clients behind the shipped HAProxy file: the baseline of the ratios
//   shipped       default clients behind that file, which routes by the sid
//   round-robin   default clients behind plain round robin, so that most are proxied
//
// Each configuration connects one crowd, and takes it through an upgrade in place, a `kill -9` of a follower and a rolling restart.
// The kill precedes the restart, because a restart leaves the clients unevenly spread. The run fails if a message is lost or
// duplicated, a client does not recover, an upgrade in place disconnects one, or a ratio exceeds its limit.
//
// The clients are socket.io-client with lightweight transports, or with its own under `--stock-transports`. The `generator` figures
// are their CPU time. The round-robin balancer accepts 8,000 connections. MOIM_BIN names the moim to measure.
import { moim } from "../harness/cli.mjs";
import { rollingRestart } from "../harness/rolling_restart.mjs";
import { withBalancedChat } from "./balanced_chat.mjs";
import { CommandLine } from "./command_line.mjs";
import { sum } from "./common.mjs";
import { checkRatios } from "./runs.mjs";

const CONFIGURATIONS = {
  websocket: { client: { transports: ["websocket"] }, balancer: { mode: "offered" } },
  shipped: { balancer: { mode: "offered" } },
  "round-robin": { balancer: { check: "inter 2s fall 2 rise 2" } },
};
const LIMITS = [
  ["memory_kib", "shipped", "websocket", 1.15],
  ["descriptors", "shipped", "websocket", 1.15],
  ["node_cpu_ms", "shipped", "websocket", 1.3],
  ["in_place_ack_p99_ms", "shipped", "websocket", 1.5],
  ["restart_ack_p99_ms", "shipped", "websocket", 1.5],
  ["kill_disconnected_share", "shipped", "websocket", 1.1],
  ["kill_gap_p99_ms", "shipped", "websocket", 3],
  // Round robin has no limit on a kill's share: a proxied client depends on two nodes.
  ["memory_kib", "round-robin", "websocket", 1.6],
  ["descriptors", "round-robin", "websocket", 2.5],
  ["node_cpu_ms", "round-robin", "websocket", 1.7],
  ["in_place_ack_p99_ms", "round-robin", "websocket", 3],
  ["restart_ack_p99_ms", "round-robin", "websocket", 3],
  ["kill_gap_p99_ms", "round-robin", "websocket", 6],
];
const FAULTS = ["failed_sends", "duplicates", "not_recovered", "in_place_disconnects"];
const UPGRADE_TIMEOUT_MS = 300_000;

const commandLine = new CommandLine({ clients: 6000, rate: 300, "stock-transports": false });
const load = {
  clients: commandLine.wholeNumber("clients"),
  rate: commandLine.wholeNumber("rate"),
  isLight: !commandLine.values["stock-transports"],
};
const names = commandLine.choose("configuration", CONFIGURATIONS);

function upgradeInPlace({ nodes }) {
  const admins = nodes.map(({ admin }) => `127.0.0.1:${admin}`).join();
  return moim(["rolling-restart", "--admin", admins, "--in-place"], { timeout: UPGRADE_TIMEOUT_MS });
}

const withPrefix = (prefix, figures) =>
  Object.fromEntries(Object.entries(figures).map(([name, value]) => [`${prefix}_${name}`, value]));

/** Adds to `figures` step by step, so that a failure keeps the earlier ones. */
async function measure(chat, figures) {
  const { cluster, haproxy } = chat;
  Object.assign(figures, await chat.connect());
  Object.assign(figures, withPrefix("in_place", await chat.measure(() => upgradeInPlace(cluster))));

  const victim = await cluster.follower();
  Object.assign(figures, withPrefix("kill", await chat.measure(() => victim.kill9())));
  victim.start();
  await cluster.ready(victim);
  await haproxy.sees(victim);

  Object.assign(figures, withPrefix("restart", await chat.measure(() => rollingRestart(cluster))));
  Object.assign(figures, await chat.faults());
}

/** Prints a row for each figure, and a column for each configuration. */
function printTable(results) {
  const rows = {};
  for (const [name, figures] of Object.entries(results)) {
    for (const [figure, value] of Object.entries(figures)) rows[figure] = { ...rows[figure], [name]: value };
  }
  console.table(rows);
}

const results = {};
const failed = [];
for (const name of names) {
  console.log(`measuring ${name}`);
  const figures = {};
  results[name] = figures;
  try {
    await withBalancedChat({ ...load, ...CONFIGURATIONS[name] }, (chat) => measure(chat, figures));
    if (sum(FAULTS.map((fault) => figures[fault])) > 0) failed.push(name);
  } catch (error) {
    console.error(error);
    failed.push(name);
  }
}
printTable(results);
if (!checkRatios(results, LIMITS)) failed.push("ratios");
if (failed.length > 0) console.log(`failed: ${failed.join(", ")}`);
process.exit(failed.length > 0 ? 1 : 0);
