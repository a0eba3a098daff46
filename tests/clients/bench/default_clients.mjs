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
// duplicated, a client does not recover, an upgrade in place disconnects one, or a figure has regressed since the last release.
// The targets for the ratios are only printed as reached or not.
//
// The clients are socket.io-client with lightweight transports, or with its own under `--stock-transports`. The `generator` figures
// are their CPU time. The round-robin balancer accepts 8,000 connections. MOIM_BIN names the moim to measure, and
// MOIM_TEST_RELEASES the folder of the release.
import { moim } from "../harness/cli.mjs";
import { rollingRestart } from "../harness/rolling_restart.mjs";
import { withBalancedChat } from "./balanced_chat.mjs";
import { CommandLine } from "./command_line.mjs";
import { compareWithRelease } from "./release_comparison.mjs";

const CONFIGURATIONS = {
  websocket: { client: { transports: ["websocket"] }, balancer: { mode: "offered" } },
  shipped: { balancer: { mode: "offered" } },
  "round-robin": { balancer: { check: "inter 2s fall 2 rise 2" } },
};
const INVARIANTS = ["failed_sends", "duplicates", "not_recovered", "in_place_disconnects"];
const SHIPPED = { run: "shipped", base: "websocket" };
const ROUND_ROBIN = { run: "round-robin", base: "websocket" };
const CHECKS = [
  ...Object.keys(CONFIGURATIONS).flatMap((run) => [
    { figure: "memory_kib", run, tolerance: 1.2 },
    { figure: "descriptors", run, tolerance: 1.1 },
    { figure: "node_cpu_ms", run, tolerance: 1.3 },
    { figure: "in_place_ack_p99_ms", run, tolerance: 3, floor: 2000 },
    { figure: "restart_ack_p99_ms", run, tolerance: 3, floor: 3000 },
    { figure: "restart_gap_p99_ms", run, tolerance: 2, floor: 3000 },
    { figure: "kill_gap_p99_ms", run, tolerance: 2, floor: 5000 },
  ]),
  { figure: "memory_kib", ...SHIPPED, target: 1.15, tolerance: 1.25 },
  { figure: "memory_kib", ...ROUND_ROBIN, target: 1.6, tolerance: 1.25 },
  { figure: "descriptors", ...SHIPPED, target: 1.15, tolerance: 1.1 },
  { figure: "descriptors", ...ROUND_ROBIN, target: 2.5, tolerance: 1.1 },
  { figure: "node_cpu_ms", ...SHIPPED, target: 1.3, tolerance: 1.3 },
  { figure: "node_cpu_ms", ...ROUND_ROBIN, target: 1.7, tolerance: 1.3 },
  { figure: "kill_disconnected_share", ...SHIPPED, target: 1.1, tolerance: 1.2 },
  // Round robin has no target for a kill's share: a proxied client depends on two nodes.
  { figure: "kill_disconnected_share", ...ROUND_ROBIN, tolerance: 1.2 },
  // A ratio of two percentiles is too noisy for a tolerance.
  { figure: "in_place_ack_p99_ms", ...SHIPPED, target: 1.5 },
  { figure: "in_place_ack_p99_ms", ...ROUND_ROBIN, target: 3 },
  { figure: "restart_ack_p99_ms", ...SHIPPED, target: 1.5 },
  { figure: "restart_ack_p99_ms", ...ROUND_ROBIN, target: 3 },
  { figure: "kill_gap_p99_ms", ...SHIPPED, target: 3 },
  { figure: "kill_gap_p99_ms", ...ROUND_ROBIN, target: 6 },
];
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

async function measureChat(chat, record) {
  const { cluster, haproxy } = chat;
  record(await chat.connect());
  record(withPrefix("in_place", await chat.measure(() => upgradeInPlace(cluster))));

  const victim = await cluster.follower();
  record(withPrefix("kill", await chat.measure(() => victim.kill9())));
  victim.start();
  await cluster.ready(victim);
  await haproxy.sees(victim);

  record(withPrefix("restart", await chat.measure(() => rollingRestart(cluster))));
  record(await chat.faults());
}

async function measure(record) {
  for (const name of names) {
    console.log(`measuring ${name}`);
    const options = { ...load, ...CONFIGURATIONS[name] };
    await withBalancedChat(options, (chat) => measureChat(chat, (figures) => record(name, figures)));
  }
}

await compareWithRelease({ scenarios: ["balancer"], measure, invariants: INVARIANTS, checks: CHECKS });
