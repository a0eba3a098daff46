// Faults of several steps. A sleep here is the duration of a fault, never a wait for its effect.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { BIN } from "../harness/cluster.mjs";
import { spawnGuarded } from "../harness/guard.mjs";
import { eventually, sleep } from "../harness/wait.mjs";
import { BALANCER_URL } from "./balancer.mjs";
import { run } from "./command.mjs";
import { refusesToRun } from "./expectations.mjs";
import { filter, oneWay, readdress } from "./network.mjs";

export const reconnectCrowd = () =>
  run(BIN, ["bench", "storm", "--url", BALANCER_URL, "--sockets", "1000", "--rounds", "3"]);

export async function starveCpu({ cluster }) {
  const [, core] = readFileSync("/proc/self/status", "utf8").match(/^Cpus_allowed_list:\s*(\d+)/m);
  for (const { pid } of cluster.nodes) await run("taskset", ["--all-tasks", "--cpu-list", "--pid", core, String(pid)]);
  const logFile = join(cluster.folder, "busy.log");
  const loops = Array.from({ length: 8 }, () =>
    spawnGuarded("taskset", ["--cpu-list", core, "sh", "-c", "while :; do :; done"], { logFile }),
  );
  await sleep(20_000);
  assert.ok(
    loops.every(({ running }) => running),
    "the busy loops ran",
  );
  for (const loop of loops) loop.kill("SIGKILL");
}

/// Adds and removes a filter five times.
export const flap = (addFilter, downMs, upMs) => async (context) => {
  for (let round = 0; round < 5; round++) {
    const remove = await addFilter(context);
    await sleep(downMs);
    await remove();
    await sleep(upMs);
  }
};

/// Leaves the links to the heartbeats, which have a shorter timeout than entries.
export async function pauseChat({ chat }) {
  chat.setPaused(true);
  await sleep(15_000);
  chat.setPaused(false);
}

async function restartAt(cluster, nodes, addresses) {
  await Promise.all(nodes.map((node) => node.halt()));
  for (const [i, node] of nodes.entries()) await readdress(node, addresses[i]);
  cluster.publishNames();
  for (const node of nodes) node.start();
}

/// Restarts the hit nodes at the addresses that end in these numbers.
export const moveTo =
  (...numbers) =>
  async ({ cluster, balancer, hit }) => {
    await restartAt(
      cluster,
      hit,
      numbers.map((number) => `10.0.0.${number}`),
    );
    balancer.reload();
  };

export async function moveAndBack({ cluster, leader, follower, others }) {
  const [original, unreachable] = [follower.address, "10.0.0.11"];
  await filter(oneWay(others, [{ address: unreachable }], `tcp dport ${follower.peer} drop`));
  await restartAt(cluster, [follower], [unreachable]);
  await leader.logged(new RegExp(`has the new address ${unreachable}`));
  await follower.logged(/--advertise-peer/);
  const { nodes } = await cluster.admin(leader, "/v1/cluster");
  assert.ok(
    nodes.some(({ peer }) => peer === `${original}:${follower.peer}`),
    "the cluster keeps the address that works",
  );
  await restartAt(cluster, [follower], [original]);
  await cluster.ready(follower);
}

/// Restarts the hit node with a disk, or one folder of it, that lacks acknowledged messages.
export const rollBack =
  (folder) =>
  async ({ chat, hit: [node] }) => {
    const snapshot = await node.snapshot();
    await chat.everyoneIsServed(30);
    await node.halt();
    node.restore(snapshot, folder);
    node.start();
  };

export async function rollBackMajority({ cluster, chat, leader, follower }) {
  const [complete] = cluster.others(leader, follower);
  const snapshot = await leader.snapshot();
  await follower.halt();
  await chat.everyoneIsServed(10);
  complete.stop();
  await leader.halt();
  leader.restore(snapshot);
  for (const node of [leader, follower]) node.start();
  await sleep(5000);
  complete.cont();
}

/// Starts a clone of the hit node, and waits until it is refused.
export async function startClone({ cluster, hit: [original] }) {
  const clone = await cluster.addHost();
  clone.name = original.name;
  clone.restore(await original.snapshot());
  clone.start();
  await refusesToRun(clone, /copy/);
}

const allAreWell = (cluster) =>
  eventually(
    "moim status --check-all passes",
    async () => (await cluster.command(cluster.nodes, "status", "--check-all")).code === 0,
    { every: 500 },
  );

export const roll =
  (...options) =>
  async ({ cluster }) => {
    const { code, stderr } = await cluster.rollingRestart(...options);
    assert.equal(code, 0, `rolling-restart: ${stderr}`);
  };

/// Kills the "draining" node or the "leader" while the first drain moves clients. A rolling restart that fails is run once more.
export const killInRoll =
  (victim) =>
  async ({ cluster, chat, leader }) => {
    const before = chat.disconnects;
    const rolling = cluster.rollingRestart();
    const { name } = await eventually("a drain", async () =>
      (await cluster.admin(leader, "/v1/cluster")).nodes.find(({ draining }) => draining),
    );
    await eventually("the drain moves a client", () => chat.disconnects > before);
    await { leader, draining: cluster.nodes.find((node) => node.name === name) }[victim].kill9();
    if ((await rolling).code === 0) return;
    await allAreWell(cluster);
    await roll()({ cluster });
  };

export async function killInUpgrades({ cluster, chat }) {
  for (const [role, ms] of [
    ["follower", 0],
    ["leader", 5],
    ["follower", 20],
    ["leader", 50],
    ["follower", 100],
    ["leader", 250],
  ]) {
    const node = await cluster[role]();
    // The response may be lost, because the process that gives it is replaced.
    const begins = () =>
      node.request(`/v1/nodes/${node.name}/upgrade`, { method: "POST" }).then(
        ({ status }) => status === 200,
        () => true,
      );
    await eventually(`${node.name} can be upgraded`, begins, { every: 200 });
    await sleep(ms);
    await node.kill9();
    await chat.everyoneIsServed();
    await allAreWell(cluster);
  }
}
