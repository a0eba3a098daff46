// Nodes that return with another peer address, right or wrong, and are elected before anyone has reached them there.
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { adminOf, moim } from "../harness/cli.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { Fleet } from "../harness/fleet.mjs";
import { NameServer } from "../harness/name_server.mjs";
import { freePort } from "../harness/ports.mjs";
import { skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { eventually } from "../harness/wait.mjs";

/// The last release whose followers don't confirm the leader's new address.
const RELEASE = "d2e3560";

const at = (port) => `127.0.0.1:${port}`;
const freeAddress = async () => at(await freePort());

/// Each returns the wrong settings of `node`.
const MISTAKES = {
  "a closed port": async () => ({ "advertise-peer": await freeAddress() }),
  "another node's address": (node, other) => ({ "advertise-peer": at(other.peer) }),
  "a closed port, on a node that has moved": async () => ({
    peer: await freeAddress(),
    "advertise-peer": await freeAddress(),
  }),
  "a wrong --peer behind the recorded address": async (node) => ({
    peer: await freeAddress(),
    "advertise-peer": at(node.peer),
  }),
};

const takesWrites = (cluster, node) => new Fleet(cluster).takesWrites(node);

async function recordedAddress(cluster, node, via) {
  const { nodes } = await cluster.admin(via, "/v1/cluster");
  return nodes.find(({ name }) => name === node.name).peer;
}

async function move(node) {
  const port = await freePort();
  Object.assign(node, { peer: port, advertised: port });
}

/// Restarts the cluster so that only its first node can be elected, after `change` has given it new settings. The last node starts
/// only after the election.
async function electFirstNode(cluster, change) {
  const [first, behind, last] = cluster.nodes;
  await behind.kill9();
  await takesWrites(cluster, first);
  const { term } = await cluster.admin(first, "/v1/cluster");
  await Promise.all([first, last].map((node) => node.kill9()));
  await change(first);
  first.start();
  behind.start();
  await eventually(`${first.name} is elected`, async () => {
    const status = await cluster.admin(behind, "/v1/cluster");
    return status.term > term && status.leader !== null;
  });
  last.start();
}

/// Elects the first node with wrong settings. The others must serve, and the right settings must bring it back.
async function survives(cluster, mistake) {
  const [node, ...healthy] = cluster.nodes;
  const logStart = node.log().length;
  await electFirstNode(cluster, async () => (node.addresses = await mistake(node, healthy[0])));
  for (const other of healthy) {
    await cluster.ready(other);
    await takesWrites(cluster, other);
    assert.equal(await recordedAddress(cluster, node, other), at(node.peer));
  }

  await eventually("its log names the setting", () => node.log().slice(logStart).includes("--advertise-peer"));
  for (const via of cluster.nodes.filter(({ bin }) => bin === node.bin)) {
    // Only a node that hears a leader exits with 0.
    const status = () => moim(["status", ...adminOf(via)]).catch((error) => error.message);
    const namesSetting = new RegExp(`^${node.name}\\b.*--advertise-peer`, "m");
    await eventually(`the status of ${via.name} names the setting`, async () => namesSetting.test(await status()));
  }
  await eventually("another node leads", async () => healthy.includes(await cluster.leaderNow(healthy[0])));

  await node.kill9();
  node.addresses = {};
  node.start();
  await cluster.allReady();
}

describe("a changed peer address", { concurrency: 2 }, () => {
  for (const [name, mistake] of Object.entries(MISTAKES)) {
    test(
      `the others serve beside a leader with ${name}`,
      withCluster({}, ({ cluster }) => survives(cluster, mistake)),
    );
  }

  test(
    "the others serve beside a leader with a name that does not resolve",
    withCluster({}, async ({ cluster }) => {
      const names = await NameServer.start(cluster.folder);
      for (const node of cluster.nodes) node.env = names.env;
      await survives(cluster, (node) => ({ "advertise-peer": `unknown.moim.test:${node.peer}` }));
    }),
  );

  test(
    "the status of a follower that no leader reaches names the settings",
    withCluster({}, async ({ cluster }) => {
      const node = await cluster.follower();
      await node.term();
      node.addresses = await MISTAKES["a wrong --peer behind the recorded address"](node);
      node.start();
      await new Fleet(cluster).isUnready(node, /no contact yet .*--advertise-peer, --peer/);
    }),
  );

  test(
    "a cluster forms again when all nodes have moved",
    withCluster({}, async ({ cluster }) => {
      await Promise.all(cluster.nodes.map((node) => node.kill9()));
      for (const node of cluster.nodes) await move(node);
      cluster.join = cluster.nodes.map(({ peer }) => at(peer));
      for (const node of cluster.nodes) node.start();
      await cluster.allReady();
      const leader = await cluster.leader();
      for (const node of cluster.nodes) assert.equal(await recordedAddress(cluster, node, leader), at(node.peer));
    }),
  );

  test(
    "a single node can move",
    withCluster({ nodes: 1 }, async ({ cluster }) => {
      const [node] = cluster.nodes;
      await move(node);
      await cluster.restart(node);
      assert.equal(await recordedAddress(cluster, node, node), at(node.peer));
    }),
  );

  test(
    "a leader can move beside older nodes, which survive its mistake",
    { skip: skipWithoutRelease(RELEASE) },
    withCluster({ start: false }, async ({ cluster }) => {
      const [node, ...older] = cluster.nodes;
      const bin = unpack(RELEASE, cluster.folder);
      for (const other of older) other.bin = bin;
      for (const each of cluster.nodes) each.start();
      await cluster.allReady();

      await electFirstNode(cluster, move);
      await cluster.allReady();
      assert.equal(await recordedAddress(cluster, node, node), at(node.peer));
      await survives(cluster, MISTAKES["a closed port"]);
    }),
  );
});
