// Machines that go back to a snapshot of their disks, with the data folder and its marker.
import assert from "node:assert/strict";
import { cpSync, rmSync } from "node:fs";
import { test } from "node:test";
import { updated } from "../harness/chat.mjs";
import { Client } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { eventually, PATIENCE, within } from "../harness/wait.mjs";

const room = "lobby";
const kill = (nodes) => Promise.all(nodes.map((node) => node.kill9()));
const exitCode = async (node) => (await within(PATIENCE, `the exit of ${node.name}`, node.exit)).code;

function copyDisk(node, from, to) {
  for (const path of [node.data, `${node.data}.cluster`]) {
    rmSync(path + to, { recursive: true, force: true });
    cpSync(path + from, path + to, { recursive: true });
  }
}

async function start(cluster, nodes) {
  nodes.forEach((node) => node.start());
  await Promise.all(nodes.map((node) => cluster.ready(node)));
}

async function snapshot(cluster, nodes) {
  await kill(nodes);
  nodes.forEach((node) => copyDisk(node, "", ".snapshot"));
  await start(cluster, nodes);
}

const restore = (nodes) => nodes.forEach((node) => copyDisk(node, ".snapshot", ""));

async function member(node) {
  const client = await Client.ready(node.url, { user: "ada" });
  await client.ok("join", { room });
  return client;
}

async function write(client, count) {
  const ids = [];
  while (ids.length < count) ids.push((await client.ok("message", { room, text: "hello" })).id);
  return ids;
}

/// Takes snapshots of both followers, and then has all nodes acknowledge 20 messages.
async function outdatedSnapshots(cluster) {
  const survivor = await cluster.leader();
  const restored = cluster.others(survivor);
  for (const node of restored) await snapshot(cluster, [node]);
  const ada = await member(survivor);
  const ids = await write(ada, 20);
  ada.close();
  await eventually("all acks", async () =>
    (await cluster.admin(survivor, "/v1/nodes")).nodes.every(({ lag }) => lag === 0),
  );
  return { survivor, restored, ids };
}

async function storedIds(cluster, node) {
  const { messages } = await cluster.admin(node, `/v1/rooms/${room}/messages`);
  return messages
    .filter(({ text }) => text)
    .map(({ id }) => id)
    .sort();
}

for (const nodes of [1, 3]) {
  test(
    `no id is given twice, and caches are reloaded, after all of ${nodes} nodes went back`,
    withCluster({ nodes }, async ({ cluster }) => {
      const [ada, cache] = [await member(cluster.nodes[0]), { messages: new Map() }];
      const kept = await write(ada, 3);
      const before = await ada.ok("history", { room, position: true });
      await snapshot(cluster, cluster.nodes);
      assert.equal((await ada.waitReady(2)).recovered, true, "a restart without a rollback costs nothing");
      assert.ok(!(await ada.ok("history", { room, since: before.position })).trimmed);
      const lost = await write(ada, 5);
      await updated(ada, room, cache);
      const { position } = await ada.ok("history", { room, position: true });

      await kill(cluster.nodes);
      restore(cluster.nodes);
      await start(cluster, cluster.nodes);
      assert.equal((await ada.waitReady(3)).recovered, false);
      const later = await write(ada, 20);
      assert.ok(later[0] > lost.at(-1));
      assert.equal((await ada.ok("history", { room, since: position })).trimmed, true);
      assert.equal((await ada.ok("history", { room, after: lost[0] })).trimmed, true);
      assert.deepEqual(
        (await updated(ada, room, cache, 50)).map(({ id }) => id),
        [...kept, ...later],
      );
    }),
  );
}

test(
  "two restored followers end with code 3 instead of outvoting the leader",
  withCluster({}, async ({ cluster }) => {
    const { survivor, restored, ids } = await outdatedSnapshots(cluster);
    await kill(restored);
    restore(restored);
    restored.forEach((node) => node.start());
    for (const node of restored) {
      assert.equal(await exitCode(node), 3);
      assert.match(node.log(), /went back in time/);
    }
    assert.deepEqual(await storedIds(cluster, survivor), ids);

    // A supervisor starts them again while the only node that knows is down.
    await survivor.kill9();
    restored.forEach((node) => node.start());
    assert.deepEqual(await Promise.all(restored.map(exitCode)), [3, 3]);
  }),
);

test(
  "restored nodes catch up from a node that has restarted too",
  withCluster({}, async ({ cluster }) => {
    const { survivor, restored, ids } = await outdatedSnapshots(cluster);
    await kill(cluster.nodes);
    restore(restored);
    survivor.start();
    await eventually("the survivor's port", async () => (await http(survivor.admin, "/livez")).status === 200);
    await start(cluster, restored);
    for (const node of restored) assert.deepEqual(await storedIds(cluster, node), ids);
  }),
);

test(
  "a node that was away ends rather than follow a leader that lacks its entries",
  withCluster({}, async ({ cluster }) => {
    const { survivor, restored, ids } = await outdatedSnapshots(cluster);
    await kill(cluster.nodes);
    restore(restored);
    await start(cluster, restored);
    await write(await member(restored[0]), 40);
    survivor.start();
    assert.equal(await exitCode(survivor), 3);
    assert.match(survivor.log(), /lacks entry/);

    // The first node to start beside it gets all of its messages.
    await kill(restored);
    restore(restored);
    await start(cluster, [survivor, restored[0]]);
    assert.deepEqual(await storedIds(cluster, restored[0]), ids);
  }),
);

for (const [when, disturb] of [
  ["", () => {}],
  [", while a follower is frozen", (follower) => follower.freeze()],
]) {
  test(
    `a node that was away also ends if both histories have the same terms${when}`,
    withCluster({}, async ({ cluster }) => {
      const [survivor, ...restored] = cluster.nodes;
      await snapshot(cluster, cluster.nodes);
      await write(await member(survivor), 5);
      await kill(cluster.nodes);
      restore(restored);
      await start(cluster, restored);
      await write(await member(restored[0]), 40);
      await disturb(cluster.others(survivor, await cluster.leader())[0]);
      survivor.start();
      assert.equal(await exitCode(survivor), 3);
      assert.match(survivor.log(), /lacks entry/);
    }),
  );
}

test(
  "a snapshot from before the cluster grew stops its own node, and no other",
  withCluster({ start: false }, async ({ cluster }) => {
    const {
      join,
      nodes: [first, ...added],
    } = cluster;
    cluster.join = [];
    await start(cluster, [first]);
    await snapshot(cluster, [first]);
    cluster.join = join;
    await start(cluster, added);
    const ada = await member(added[0]);
    await write(ada, 50);
    await eventually("three voters", async () => (await cluster.admin(added[0], "/v1/nodes")).voters === 3);
    await cluster.restart(first);
    await first.kill9();
    restore([first]);
    first.start();
    assert.equal(await exitCode(first), 3);
    await write(ada, 1);
    assert.ok(added.every((node) => node.running));
  }),
);
