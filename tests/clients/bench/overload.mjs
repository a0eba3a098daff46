// Makes thousands of stock clients reconnect at once through HAProxy, and checks that the nodes keep serving the others.
//
//   node bench/overload.mjs [--clients 6000] [SCENARIO…]
//
// Each scenario runs with WebSocket-only clients and then with default ones, at 100 messages a second to rooms of 20. It fails if a
// bystander is disconnected, a survivor fails a health check, a client does not recover or misses a message, or if default clients:
//
// - wait more than twice as long for acks while they are connected (p99);
// - exceed `allowed_s`: three times the CPU time that their first connects cost in all processes, per core, plus one backoff.
//
// MOIM_BIN names the moim to measure.
import { availableParallelism } from "node:os";
import { Authority } from "../deploy/support/certificates.mjs";
import { Backend } from "../harness/backend.mjs";
import { Cluster } from "../harness/cluster.mjs";
import { Haproxy } from "../harness/haproxy.mjs";
import { clientsThrough } from "../harness/stock_crowd.mjs";
import { eventually, sleep } from "../harness/wait.mjs";
import { Application } from "../workers/support/harness.mjs";
import { CommandLine } from "./command_line.mjs";
import { metric, percentile, processorTime, sum, useTokens } from "./common.mjs";
import { checkRatios } from "./runs.mjs";
import { SplitCrowd } from "./split_crowd.mjs";
import { startTlsClient } from "./tls_client.mjs";

const ROOM_MEMBERS = 20;
const MESSAGE_INTERVAL_MS = 10;
const BACKOFF_MAX_MS = 5000;
const HOOK_LATENCY_MS = 50;
const RECOVERY_WAIT = { within: 300_000, every: 200 };
const SLOW_CHECKS = "inter 2s fall 2 rise 2";
/** The shipped file without its routing by the sid: most default clients are proxied, which makes a crowd most expensive. */
const UNROUTED = { mode: "offered", bySid: false };

const SCENARIOS = {
  follower: {},
  "round-robin": { balancer: { check: SLOW_CHECKS } },
  leader: { fault: async ({ cluster }) => kill(cluster, await cluster.leader()) },
  balancer: { fault: restartBalancer },
  "all-nodes": { fault: restartAllNodes },
  // With twice as many, the clients' own side of TLS needs more than two cores can spare.
  tls: { setUp: useTls, share: 0.5, balancer: { mode: "tcp", check: `${SLOW_CHECKS} check-ssl verify none` } },
  hook: { setUp: useHook },
  workers: { setUp: useWorkers, workers: 2 },
};

const commandLine = new CommandLine({ clients: 6000 });

// Each set-up configures the cluster, and returns what its clients need.

function useTls(cluster) {
  const authority = new Authority(cluster.folder, "authority");
  Object.assign(cluster.settings, authority.issue({ name: "nodes" }, "tls"));
  return { ...useTokens(cluster), isTls: true };
}

async function useHook(cluster, cleanups) {
  const backend = await Backend.start();
  cleanups.push(() => backend.close());
  backend.answer = async ({ auth }) => {
    await sleep(HOOK_LATENCY_MS);
    return { status: 200, body: { user: auth.user } };
  };
  cluster.auth = "hook";
  Object.assign(cluster.settings, { "hook.url": backend.url, "hook.keep": "0s" });
  return {};
}

function useWorkers(cluster) {
  cluster.settings["workers.namespaces"] = "*";
  return {};
}

// Each fault returns the number of clients that it must disconnect, and the nodes that must stay healthy.

async function kill(cluster, victim) {
  const affected = await clientsThrough(cluster, victim);
  await victim.kill9();
  return { affected, survivors: cluster.others(victim) };
}

async function killFollower({ cluster }) {
  return kill(cluster, await cluster.follower());
}

async function restartBalancer({ cluster, haproxy, clients }) {
  await haproxy.close();
  haproxy.spawn();
  return { affected: clients, survivors: cluster.nodes };
}

async function restartAllNodes({ cluster, clients }) {
  await Promise.all(cluster.nodes.map((node) => node.kill9()));
  await startNodes(cluster);
  return { affected: clients, survivors: [] };
}

function startNodes(cluster) {
  for (const node of cluster.nodes) node.start();
  const readiness = () => Promise.all(cluster.nodes.map((node) => metric(node, "moim_ready")));
  return eventually("all nodes are ready", async () => (await readiness()).every(Boolean));
}

async function startSystem(scenario, transports, cleanups) {
  const { setUp = useTokens, balancer = UNROUTED, workers = 0, share = 1 } = scenario;
  const clients = Math.ceil(commandLine.wholeNumber("clients") * share);
  const rooms = Math.ceil(clients / ROOM_MEMBERS);
  const cluster = await Cluster.start({ encrypted: true, start: false });
  const app = new Application(cluster);
  cleanups.push(() => app.close().then(() => cluster.destroy()));
  const { key, isTls } = await setUp(cluster, cleanups);
  await startNodes(cluster);
  const programs = await Promise.all(Array.from({ length: workers }, () => app.start("crowd")));
  const haproxy = await Haproxy.start(cluster, balancer);
  cleanups.push(() => haproxy.close());
  const tlsClient = isTls ? await startTlsClient(cluster.folder, haproxy.port) : undefined;
  cleanups.push(() => tlsClient?.child.kill());

  const crowd = new SplitCrowd({ url: (tlsClient ?? haproxy).url, clients, senders: rooms, rooms, key, transports });
  cleanups.push(() => crowd.close());
  const children = [...cluster.nodes, ...programs, haproxy, tlsClient].filter(Boolean).map(({ child }) => child);
  return { cluster, haproxy, clients, rooms, crowd, processes: [...crowd.processes, ...children] };
}

async function measure(system, fault = killFollower) {
  const { cluster, haproxy, clients, rooms, crowd, processes } = system;
  const count = (name) => crowd.count(name);
  const cpuBefore = sum(processes.map(processorTime));
  await crowd.call("connect");
  const cpuPerConnect = (sum(processes.map(processorTime)) - cpuBefore) / clients;
  await crowd.call("join");
  const proxied = sum((await cluster.admin(cluster.nodes[0], "/v1/cluster")).nodes.map(({ relayed }) => relayed));

  const acks = [];
  const chat = setInterval(() => acks.push(crowd.senders.send(acks.length % rooms)), MESSAGE_INTERVAL_MS);
  const { affected, survivors } = await fault(system);
  const began = performance.now();
  const areBack = async () => (await count("disconnected")) >= affected && (await count("away")) === 0;
  await eventually("all clients are back", areBack, RECOVERY_WAIT).finally(() => clearInterval(chat));
  const recoveryMs = performance.now() - began;
  const ackTimes = (await Promise.all(acks)).filter(Boolean);
  await eventually("every member has every message", async () => (await count("incomplete")) === 0);

  const running = cluster.nodes.filter((node) => node.running);
  return {
    proxied,
    affected,
    shed: sum(await Promise.all(running.map((node) => metric(node, "moim_handshakes_shed_total")))),
    ack_p99_ms: Math.round(percentile(ackTimes, 0.99)),
    recovery_s: Math.round(recoveryMs / 1000),
    allowed_s: Math.round(((3 * affected * cpuPerConnect) / availableParallelism() + BACKOFF_MAX_MS) / 1000),
    bystanders: (await count("disconnected")) - affected,
    failed_checks: await haproxy.failedChecks(survivors),
    not_recovered: await count("notRecovered"),
  };
}

async function run(scenario, transports) {
  const cleanups = [];
  try {
    return await measure(await startSystem(scenario, transports, cleanups), scenario.fault);
  } finally {
    for (const cleanup of cleanups.reverse()) await cleanup();
  }
}

const failed = [];
for (const name of commandLine.choose("scenario", SCENARIOS)) {
  const results = { websocket: await run(SCENARIOS[name], ["websocket"]), default: await run(SCENARIOS[name]) };
  console.log(name);
  console.table(results);
  const areAcksFast = checkRatios(results, [["ack_p99_ms", "default", "websocket", 2]]);
  const faults = sum(Object.values(results).map((it) => it.bystanders + it.failed_checks + it.not_recovered));
  if (!areAcksFast || faults > 0 || results.default.recovery_s > results.default.allowed_s) failed.push(name);
}
if (failed.length > 0) console.log(`failed: ${failed.join(", ")}`);
process.exit(failed.length > 0 ? 1 : 0);
