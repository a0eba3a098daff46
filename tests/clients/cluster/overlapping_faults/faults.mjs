// The table of faults. Each one begins, lasts while the traffic continues, and is repaired.
//
// `node` says which node a fault wants, and `worker` that it wants a worker. No two faults of a round get the same one.
import assert from "node:assert/strict";
import { rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { TAKE_VOTES } from "../../harness/fleet.mjs";
import { http } from "../../harness/http.mjs";
import { AT_REST, logOf, upgrade } from "../../harness/in_place.mjs";
import { eventually } from "../../harness/wait.mjs";

/// Messages for which a process stays silent. The larger number takes longer than `node.timeout`.
const SILENCE_MESSAGES = [24, 24, 72];

let replacements = 0;

/// Lets the clients' events wait at a process that does not run, and then replaces their connections. The process gets these events
/// after newer ones have run elsewhere.
async function replaceConnections(system, random) {
  await system.workers.sent();
  system.balancer.dropClients();
  await system.progress(random.pick(SILENCE_MESSAGES));
}

/// Keeps new connections away from a node during `fault`.
const impairing = (fault) => async (system, target) => {
  assert.ok(target.node.running, `${target.node.name} has ended by itself`);
  system.balancer.impaired.add(target.node);
  await fault(system, target);
  // A node that catches up cannot replace another one yet.
  await system.cluster.ready(target.node);
  system.balancer.impaired.delete(target.node);
};

const kill = impairing(async (system, { node }) => {
  await node.kill9();
  await system.progress();
  node.start();
});

const restart = impairing(async (system, { node }) => {
  assert.deepEqual(await node.term(), { code: 0, signal: null }, `${node.name} exits cleanly`);
  node.start();
});

/// The new machine has a new name and an empty disk. It gets the old one's ports, which the workers and the proxies know.
const replaceMachine = impairing(async ({ cluster }, { node }) => {
  assert.deepEqual(await node.term(), { code: 0, signal: null }, `${node.name} exits cleanly`);
  node.name = `new-${++replacements}-machine`;
  node.data = join(cluster.folder, node.name);
  node.join = [];
  node.addresses = { ...node.addresses, join: cluster.join.join(), ...TAKE_VOTES };
  node.start();
});

const freeze = impairing(async (system, { node, random }) => {
  node.stop();
  await replaceConnections(system, random);
  node.cont();
});

const cutLinks = impairing(async (system, { node, random }) => {
  const links = system.cluster.linksOf(node);
  const how = random.pick(["cut", "hold", "drop"]);
  for (const link of links) link[how]();
  await replaceConnections(system, random);
  for (const link of links) link.heal();
});

async function deploy({ workers }, { worker }) {
  await (await workers.add()).logged("listening");
  await workers.end(worker, "term");
}

async function deployDuringUpgrade({ workers }, { node, worker }) {
  const startFlag = `after-${worker.name}`;
  await (await workers.add({ startFlag })).logged("waiting");
  const paused = logOf(node)(AT_REST);
  await Promise.all([upgrade(node), paused.then(() => workers.app.setFlag(startFlag))]);
  await workers.end(worker, "term");
}

async function killWorker(system, { worker }) {
  await system.workers.end(worker, "kill9");
  await system.progress();
  await system.workers.add();
}

async function freezeWorker(system, { worker, random }) {
  worker.child.kill("SIGSTOP");
  await replaceConnections(system, random);
  worker.child.kill("SIGCONT");
}

async function blockWorker(system, { worker, random }) {
  const file = join(system.cluster.folder, `${worker.name}.blocked`);
  writeFileSync(file, "");
  await replaceConnections(system, random);
  rmSync(file);
}

function compact({ balancer }) {
  const begins = async () => (await http(balancer.pickNode().admin, "/v1/compact", { method: "POST" })).status < 300;
  return eventually("a compaction begins", begins, { every: 100 });
}

const failing = (type) => async (system) => {
  system.backend.failing.add(type);
  await system.progress();
  system.backend.failing.delete(type);
};

async function dropClients(system) {
  for (let times = 0; times < 4; times++) {
    system.balancer.dropClients(0.5);
    system.feed.drop();
    await system.progress(3);
  }
}

export const FAULTS = [
  { name: "kill -9 of the leader", node: "leader", inject: kill },
  { name: "kill -9 of a follower", node: "follower", inject: kill },
  { name: "a restart of the leader", node: "leader", inject: restart },
  { name: "a restart of a follower", node: "follower", inject: restart },
  { name: "a replaced machine", node: "any", inject: replaceMachine },
  { name: "a frozen leader", node: "leader", inject: freeze },
  { name: "a frozen follower", node: "follower", inject: freeze },
  { name: "cut peer links", node: "any", inject: cutLinks },
  { name: "an upgrade in place", node: "any", inject: (_, { node }) => upgrade(node) },
  { name: "a deploy during an upgrade in place", node: "any", worker: true, inject: deployDuringUpgrade },
  { name: "a deploy", worker: true, inject: deploy },
  { name: "kill -9 of a worker", worker: true, inject: killWorker },
  { name: "a frozen worker", worker: true, inject: freezeWorker },
  { name: "a blocked event loop", worker: true, inject: blockWorker },
  { name: "a compaction", inject: compact },
  { name: "a failing check", inject: failing("check") },
  { name: "a failing webhook", inject: failing("events") },
  { name: "dropped clients", inject: dropClients },
];
