// Makes thousands of stock clients reconnect at once through HAProxy, and checks that the nodes keep serving the others.
//
//   node bench/overload.mjs [--clients 6000] [SCENARIO…]
//
// Each scenario runs with WebSocket-only clients and then with default ones, at 100 messages a second to rooms of 20. It fails if a
// bystander is disconnected, a survivor fails a health check, a client does not recover, a message is lost or duplicated, or a figure
// has regressed since the last release. Two targets for default clients are only printed as reached or not:
//
// - they wait at most twice as long for acks while they are connected (p99);
// - they are back within `allowed_s`: three times the CPU time that their first connects cost in all processes, per core, plus one
//   backoff.
//
// The health checks that count are those of an *observer*, a second HAProxy without clients. The balancer shares its cores with the
// crowd, so it can take more than its connect timeout to send a check, which then fails however fast the node is.
//
// MOIM_BIN names the moim to measure, and MOIM_TEST_RELEASES the folder of the release.
import { mkdtempSync } from "node:fs";
import { availableParallelism } from "node:os";
import { join } from "node:path";
import { Authority } from "../deploy/support/certificates.mjs";
import { Backend } from "../harness/backend.mjs";
import { BIN, Cluster } from "../harness/cluster.mjs";
import { Haproxy } from "../harness/haproxy.mjs";
import { clientsThrough } from "../harness/stock_crowd.mjs";
import { eventually, sleep } from "../harness/wait.mjs";
import { Application, unpackPackage } from "../workers/support/harness.mjs";
import { CommandLine } from "./command_line.mjs";
import { metric, percentile, processorTime, round, sum, useTokens } from "./common.mjs";
import { compareWithRelease } from "./release_comparison.mjs";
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

const TRANSPORTS = { websocket: ["websocket"], default: ["polling", "websocket"] };

const INVARIANTS = ["bystanders", "failed_checks", "not_recovered", "failed_sends", "duplicates"];
const CHECKS = [
  ...Object.keys(TRANSPORTS).flatMap((run) => [
    { figure: "node_cpu_ms", run, tolerance: 1.3 },
    // The last client's backoff is random.
    { figure: "recovery_s", run, tolerance: 1.5, floor: 15 },
    { figure: "ack_p50_ms", run, tolerance: 3, floor: 100 },
    // On two cores, one binary gives anything from 0.2 to 3 seconds.
    { figure: "ack_p99_ms", run, tolerance: 4, floor: 2000 },
  ]),
  { figure: "node_cpu_ms", run: "default", base: "websocket", tolerance: 1.3 },
  { figure: "recovery_s", run: "default", base: "websocket", tolerance: 2, floor: 3 },
  { figure: "ack_p99_ms", run: "default", base: "websocket", target: 2 },
  { figure: "recovery_to_allowed", run: "default", target: 1 },
];

const commandLine = new CommandLine({ clients: 6000 });
const crowdSize = commandLine.wholeNumber("clients");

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
  const clients = Math.ceil(crowdSize * share);
  const rooms = Math.ceil(clients / ROOM_MEMBERS);
  const cluster = await Cluster.start({ encrypted: true, start: false });
  const app = new Application(cluster);
  cleanups.push(() => app.close().then(() => cluster.destroy()));
  const { key, isTls } = await setUp(cluster, cleanups);
  await startNodes(cluster);
  const config = workers > 0 && { package: unpackPackage(BIN, cluster.folder) };
  const programs = await Promise.all(Array.from({ length: workers }, () => app.start("crowd", config)));
  const haproxy = await Haproxy.start(cluster, balancer);
  cleanups.push(() => haproxy.close());
  const observer = await Haproxy.start(
    { nodes: cluster.nodes, folder: mkdtempSync(join(cluster.folder, "observer")) },
    balancer,
  );
  cleanups.push(() => observer.close());
  const tlsClient = isTls ? await startTlsClient(cluster.folder, haproxy.port) : undefined;
  cleanups.push(() => tlsClient?.child.kill());

  const crowd = new SplitCrowd({ url: (tlsClient ?? haproxy).url, clients, senders: rooms, rooms, key, transports });
  cleanups.push(() => crowd.close());
  const children = [...cluster.nodes, ...programs, haproxy, tlsClient].filter(Boolean).map(({ child }) => child);
  return { cluster, haproxy, observer, clients, rooms, crowd, processes: [...crowd.processes, ...children] };
}

async function measure(system, { fault = killFollower, workers }) {
  const { cluster, haproxy, observer, clients, rooms, crowd, processes } = system;
  const count = (name) => crowd.count(name);
  const cpuMs = (measured) => sum(measured.map(processorTime));
  const cpuBefore = cpuMs(processes);
  const nodeCpuBefore = cpuMs(cluster.nodes);
  await crowd.call("connect");
  const cpuPerConnect = (cpuMs(processes) - cpuBefore) / clients;
  const nodeCpuPerConnect = (cpuMs(cluster.nodes) - nodeCpuBefore) / clients;
  await crowd.call("join");
  const proxied = sum((await cluster.admin(cluster.nodes[0], "/v1/cluster")).nodes.map(({ relayed }) => relayed));

  const acks = [];
  let failedSends = 0;
  const countFailure = (error) => {
    if (failedSends === 0) console.error(`a message failed: ${error.message}`);
    failedSends += 1;
  };
  const send = () => acks.push(crowd.senders.send(acks.length % rooms).catch(countFailure));
  const chat = setInterval(send, MESSAGE_INTERVAL_MS);
  const { affected, survivors } = await fault(system);
  const began = performance.now();
  const areBack = async () => (await count("disconnected")) >= affected && (await count("away")) === 0;
  await eventually("all clients are back", areBack, RECOVERY_WAIT).finally(() => clearInterval(chat));
  const recoveryMs = performance.now() - began;
  const ackTimes = (await Promise.all(acks)).filter(Boolean);
  await eventually("every member has every message", async () => (await count("incomplete")) === 0);

  const running = cluster.nodes.filter((node) => node.running);
  const allowedMs = (3 * affected * cpuPerConnect) / availableParallelism() + BACKOFF_MAX_MS;
  return {
    proxied,
    affected,
    shed: sum(await Promise.all(running.map((node) => metric(node, "moim_handshakes_shed_total")))),
    node_cpu_ms: round(nodeCpuPerConnect, 2),
    ack_p50_ms: round(percentile(ackTimes, 0.5) ?? 0, 1),
    ack_p99_ms: round(percentile(ackTimes, 0.99) ?? 0),
    recovery_s: round(recoveryMs / 1000, 1),
    allowed_s: round(allowedMs / 1000, 1),
    recovery_to_allowed: round(recoveryMs / allowedMs, 2),
    bystanders: (await count("disconnected")) - affected,
    failed_checks: await observer.failedChecks(survivors),
    failed_at_balancer: await haproxy.failedChecks(survivors),
    not_recovered: await count("notRecovered"),
    failed_sends: failedSends,
    // The workers' app does not deduplicate retries, so its duplicates are not moim's.
    duplicates: 0,
    [workers ? "app_duplicates" : "duplicates"]: sum(await crowd.call("duplicates")),
  };
}

async function measureScenario(record, name) {
  const scenario = SCENARIOS[name];
  for (const [run, transports] of Object.entries(TRANSPORTS)) {
    const cleanups = [];
    try {
      record(run, await measure(await startSystem(scenario, transports, cleanups), scenario));
    } finally {
      for (const cleanup of cleanups.reverse()) await cleanup();
    }
  }
}

await compareWithRelease({
  scenarios: commandLine.choose("scenario", SCENARIOS),
  measure: measureScenario,
  invariants: INVARIANTS,
  checks: CHECKS,
});
