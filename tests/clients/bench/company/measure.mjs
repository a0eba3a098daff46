// Runs the company benchmark: a sample of users at leisure, then the arrival of all, a rolling restart, and the leader's crash.
import { availableParallelism } from "node:os";
import { Cluster } from "../../harness/cluster.mjs";
import { PATIENCE, eventually, within } from "../../harness/wait.mjs";
import { DEFAULT_DRAIN, processorTime, sum, writesSettled } from "../common.mjs";
import { CrowdProcess } from "../crowd_process.mjs";
import { Bystanders } from "./bystanders.mjs";
import { LimitedHook } from "./hook.mjs";
import { Layout, importCompany } from "./layout.mjs";
import { Probes } from "./probes.mjs";

/** The audit reads all of the bystanders' messages from the history. */
const SETTINGS = { can: "all", "history.size": 1_000_000 };
/** With many more, the presence events among them would count as work that a login needs. */
const SAMPLE_USERS = 100;
const SAMPLE_TIMEOUT_MS = 300_000;
/** By default, a phase may take this long, plus a multiple of the time that the slowest resource needs. */
const PHASE_TIMEOUT = { baseMs: 120_000, factor: 5 };
const POLL_INTERVAL_MS = 100;
const HISTORY_PAGE_SIZE = 1000;

const nodesCpuMs = (cluster) => sum(cluster.nodes.map(processorTime));

async function startSystem({ users, roomsPerUser, hookRate, isQuick }, cleanups) {
  const hook = await LimitedHook.start(hookRate);
  cleanups.push(() => hook.backend.close());
  const settings = { ...SETTINGS, ...(!isQuick && DEFAULT_DRAIN), "hook.url": hook.backend.url };
  const cluster = await Cluster.start({ auth: "hook", encrypted: true, settings });
  cleanups.push((keepLogs) => cluster.destroy({ keepLogs }));
  await importCompany(await cluster.leader(), new Layout({ users, roomsPerUser }));
  if (!isQuick) await writesSettled(cluster.nodes);

  const ports = cluster.nodes.map(({ client }) => client);
  // In this process, the crowd would delay the bystanders and the auth hook.
  const crowd = new CrowdProcess(new URL("crowd.mjs", import.meta.url), "Crowd", { ports, users, roomsPerUser });
  cleanups.push(() => crowd.close());
  const bystanders = new Bystanders(ports);
  cleanups.push(() => bystanders.close());
  await bystanders.join();
  const probes = new Probes(cluster.nodes);
  cleanups.push(() => probes.stop());
  return { users, hook, cluster, crowd, bystanders, probes };
}

/** The time that the hook and the nodes need for all users, extrapolated from a sample that overloads neither. */
async function measureNeeds({ users, hook, cluster, crowd }) {
  const sample = Math.min(users, SAMPLE_USERS);
  const countSockets = async () =>
    sum((await cluster.admin(cluster.nodes[0], "/v1/cluster")).nodes.map(({ sockets }) => sockets));
  const before = { sockets: await countSockets(), hookMs: hook.busyMs, cpuMs: nodesCpuMs(cluster) };
  await crowd.call("arriveAtLeisure", sample, SAMPLE_TIMEOUT_MS);
  const hookMs = ((hook.busyMs - before.hookMs) * users) / sample;
  const nodesMs = ((nodesCpuMs(cluster) - before.cpuMs) * users) / sample / availableParallelism();
  await crowd.call("logOut");
  await eventually("the sample has logged out", async () => (await countSockets()) <= before.sockets);
  return { hookMs, nodesMs, slowestMs: Math.max(hookMs, nodesMs) };
}

async function retire({ crowd, bystanders, probes }, node) {
  probes.exempt.add(node);
  bystanders.routing.retire(node.client);
  await crowd.call("retire", node.client);
}

async function restartInTurn(system) {
  const { cluster, crowd, bystanders, probes } = system;
  for (const node of cluster.nodes) {
    await retire(system, node);
    await within(2 * PATIENCE, `${node.name} restarts`, cluster.restart(node));
    probes.exempt.delete(node);
    bystanders.routing.restore(node.client);
    await crowd.call("restore", node.client);
  }
}

async function killLeader(system) {
  const leader = await system.cluster.leader();
  await retire(system, leader);
  await leader.kill9();
}

const PHASES = { arrival: ({ crowd }) => crowd.call("arrive"), restart: restartInTurn, crash: killLeader };

/** A phase lasts until every user has settled. It has an `error` if that does not happen, or if messages are no longer acknowledged. */
async function measurePhase(system, begin, timeoutMs) {
  const { users, hook, crowd, bystanders, probes } = system;
  const before = { at: performance.now(), hookRequests: hook.requests };
  hook.longestWaitMs = 0;
  const progress = () => crowd.call("progress");
  const wait = (what, probe) =>
    eventually(what, probe, { within: Math.round(before.at + timeoutMs - performance.now()), every: POLL_INTERVAL_MS });
  let endedAt;
  let sent;
  let error;
  try {
    await begin(system);
    await wait("all users have loaded", async () => (await progress()).settled === users);
    endedAt = performance.now();
    const { acked } = await progress();
    await wait("the company's messages are acknowledged", async () => (await progress()).acked > acked);
    sent = bystanders.sent;
    await wait("the bystanders' messages are acknowledged", () => bystanders.areAcked(sent));
  } catch ({ message }) {
    error = message;
  }
  const counts = await crowd.call("takeCounts");
  counts.strayDisconnects += bystanders.strayDisconnects;
  bystanders.strayDisconnects = 0;
  return {
    error,
    durationMs: (endedAt ?? performance.now()) - before.at,
    hookRequests: hook.requests - before.hookRequests,
    hookWaitMaxMs: hook.longestWaitMs,
    ...counts,
    ...(await progress()),
    ...bystanders.takeWaits(sent),
    ...probes.takeCounts(),
  };
}

async function readMessageIds(node, room) {
  const ids = [];
  for (let page; page?.more !== false;) {
    const cursor = page ? `&before=${page.messages[0].id}` : "";
    page = await node.cluster.admin(node, `/v1/rooms/${room}/messages?limit=${HISTORY_PAGE_SIZE}${cursor}`);
    ids.push(...page.messages.map(({ id }) => id));
  }
  return ids;
}

/** Waits up to `timeoutMs` for outstanding acks and deliveries. Then looks for each acknowledged message in the history. */
async function auditMessages({ cluster, crowd, bystanders }, timeoutMs) {
  bystanders.stopSending();
  await crowd.call("stopSending");
  const audit = async () => [await crowd.call("audit"), bystanders.audit()];
  const isComplete = async () => (await audit()).every(({ unacked, undelivered }) => unacked + undelivered === 0);
  // A timeout is no error here, because the counts say what is missing.
  await eventually("all deliveries", isComplete, { within: timeoutMs, every: POLL_INTERVAL_MS }).catch(() => {});
  const audits = await audit();
  const acked = audits.flatMap((each) => each.acked);
  const leader = await cluster.leader();
  const stored = new Set();
  for (const room of new Set(acked.map(({ room }) => room))) {
    for (const id of await readMessageIds(leader, room)) stored.add(id);
  }
  return {
    acked: acked.length,
    unacked: sum(audits.map(({ unacked }) => unacked)),
    undelivered: sum(audits.map(({ undelivered }) => undelivered)),
    unstored: acked.filter(({ id }) => !stored.has(id)).length,
  };
}

/** A sentence for each invariant that the run has broken. None depends on the machine's speed, unless a phase times out. */
export function failuresOf({ error, phases, messages }) {
  const counted = (count, what) => count > 0 && `${what}: ${count}`;
  return [
    ...Object.entries(phases).flatMap(([name, phase]) => [
      phase.error && `${name}: ${phase.error}`,
      counted(phase.strayDisconnects, `${name}: disconnects from nodes in service`),
      counted(phase.failedProbes, `${name}: failed readiness probes`),
    ]),
    error,
    counted(messages?.unacked, "messages without an ack"),
    counted(messages?.undelivered, "missed deliveries of acknowledged messages"),
    counted(messages?.unstored, "acknowledged messages that are not in the history"),
  ].filter(Boolean);
}

/**
 * Returns `{ needs, phases, messages }`, or as much of it as was measured before an `error` or a phase that did not end. `hookRate` is in
 * logins per second. `isQuick` shortens the drains, and does not wait for the disk after the import.
 */
export async function measureCompany({ phaseTimeoutMs, log = () => {}, ...options }) {
  const result = { phases: {} };
  const cleanups = [];
  try {
    log("import");
    const system = await startSystem(options, cleanups);
    log("leisure");
    result.needs = await measureNeeds(system);
    const timeoutMs = phaseTimeoutMs ?? PHASE_TIMEOUT.baseMs + PHASE_TIMEOUT.factor * result.needs.slowestMs;
    system.bystanders.startSending();
    for (const [name, begin] of Object.entries(PHASES)) {
      log(name);
      result.phases[name] = await measurePhase(system, begin, timeoutMs);
      if (result.phases[name].error) break;
    }
    log("audit");
    result.messages = await auditMessages(system, Math.min(timeoutMs, PATIENCE));
  } catch ({ message }) {
    result.error = message;
  }
  for (const cleanup of cleanups.reverse()) await cleanup(failuresOf(result).length > 0);
  return result;
}
