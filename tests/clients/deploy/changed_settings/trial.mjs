// One trial: the same change on the same lone node, once in place and once by a restart, each time with empty data and new clients.
import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { join } from "node:path";
import { EXIT } from "../support/command.mjs";
import { freePort } from "../../harness/ports.mjs";
import { eventually } from "../../harness/wait.mjs";
import { Application } from "../../workers/support/harness.mjs";
import { CONNECTED, createAudience } from "./audience.mjs";
import { BASES } from "./bases.mjs";
import { deriveChanges } from "./changed_values.mjs";
import { ConfiguredNode } from "./configured_node.mjs";
import { probeAll, settleIn } from "./probes.mjs";

async function createNode({ base, before }, cluster, services) {
  const folder = mkdtempSync(join(cluster.folder, "trial-"));
  const node = new ConfiguredNode({
    cluster: { folder },
    name: "node",
    client: await freePort(),
    admin: await freePort(),
    peer: await freePort(),
  });
  node.configure({ ...BASES[base](services, node), ...before?.(services) });
  if (node.settings["admin-tokens-file"]) node.operator = services.operator;
  cluster.nodes.push(node);
  return node;
}

/// Starts the node, its worker and its clients, and calls `body` with the clients and a function that waits until the node serves.
/// Afterwards, the node is as it was before its start.
async function withClients(node, services, body) {
  const { settings } = node;
  const hasWorker = "workers.namespaces" in settings;
  const app = new Application({ nodes: [node], folder: mkdtempSync(join(node.cluster.folder, "worker-")) });
  const clients = createAudience(node.clientUrl, services, { hasWorker });
  const serves = async () => {
    await node.ready();
    // The leader changes the cluster's limits shortly after it is ready.
    const isAboutLimits = (warning) => warning.includes("settings differ from the cluster's");
    await eventually("the cluster has the node's limits", async () => !(await node.row()).warnings.some(isAboutLimits));
    if (hasWorker)
      await eventually("the worker is ready", async () =>
        (await node.row()).workers.connected.some(({ phase }) => phase === "ready"),
      );
  };
  try {
    node.start();
    await node.ready();
    if (hasWorker) await app.start("chat");
    await Promise.all(clients.map((client) => client.attempt(node.clientUrl)));
    for (const { name, admission } of clients) assert.equal(admission, CONNECTED, `${name}, before the change`);
    await Promise.all(clients.map(settleIn));
    return await body(clients, serves);
  } finally {
    for (const client of clients) client.close();
    await Promise.all([app.close(), node.kill9()]);
    for (const path of [node.data, `${node.data}.cluster`]) rmSync(path, { recursive: true, force: true });
    Object.assign(node, { settings }).configure({});
  }
}

const names = (clients) => clients.map(({ name }) => name);

/// The names of the clients that have recovered their session, and the results of the probes.
async function observe(clients) {
  return {
    recovered: names(clients.filter(({ socket }) => socket.connected && socket.recovered)),
    results: await probeAll(clients),
  };
}

async function changeInPlace(node, changes, clients, serves) {
  const handshakes = Object.fromEntries(clients.map(({ name, handshake }) => [name, handshake]));
  // A tight value may give the node a problem, such as no capacity. The command reports that after the upgrade.
  const command = await node.reload(changes).exits(EXIT.done, EXIT.stopped);
  if (command.code !== EXIT.done) assert.match(command.stderr, /But it has a new problem/);
  const { upgraded } = await node.row();
  await serves();
  const closedSoFar = () => clients.filter(({ closes }) => closes > 0);
  await eventually(
    `${upgraded.closed} clients notice that they were closed`,
    () => closedSoFar().length >= upgraded.closed,
    { every: 2 },
  );
  const closed = closedSoFar();
  for (const client of closed) await client.attempt(node.clientUrl);
  const kept = clients.filter((client) => !closed.includes(client));
  return { command, upgraded, handshakes, kept: names(kept), closed: names(closed), ...(await observe(clients)) };
}

/// Clients may return in any order after a restart. Here, those that an upgrade in place has `kept` come first.
async function changeByRestart(node, changes, kept, clients, serves) {
  assert.deepEqual(await node.term(), { code: 0, signal: null });
  await eventually("the clients notice the stop", () => clients.every(({ closes }) => closes > 0), { every: 2 });
  node.configure(changes);
  node.start();
  await serves();
  const isKept = ({ name }) => kept.includes(name);
  for (const client of clients.toSorted((a, b) => isKept(b) - isKept(a))) await client.attempt(node.clientUrl);
  return observe(clients);
}

/// Runs a trial of `planTrials`. Returns what was seen `inPlace` and `byRestart`.
export async function runTrial(trial, { cluster, services, log }) {
  const node = await createNode(trial, cluster, services);
  const changes = await deriveChanges(trial.settings, node, services);
  log(`${node.cluster.folder}: ${JSON.stringify(changes)}`);
  const inPlace = await withClients(node, services, (...given) => changeInPlace(node, changes, ...given));
  const byRestart = await withClients(node, services, (...given) =>
    changeByRestart(node, changes, inPlace.kept, ...given),
  );
  return { inPlace, byRestart };
}
