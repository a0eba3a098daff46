// The commands beside learners: they say how a learner gets a dead voter's vote, skip a stopped one, and ask a running one
// before a recovery.
import test from "node:test";
import assert from "node:assert/strict";
import { TAKE_VOTES } from "../harness/fleet.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client, unique } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { startLearner } from "../harness/learner.mjs";
import { Proxy } from "../harness/proxy.mjs";
import { skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { rollingRestart } from "../harness/rolling_restart.mjs";
import { eventually } from "../harness/wait.mjs";

/// A release with a lower format level.
const OLDER = "48a3ec7";

/// Starts a learner, and waits until the leader would accept it as a voter.
async function promotableLearner(cluster, name) {
  const learner = await startLearner(cluster, name);
  await cluster.ready(learner);
  await eventually(`${name} has kept up`, async () => {
    const { note } = await cluster.admin(learner, `/v1/nodes/${name}`);
    return note?.includes("were expected");
  });
  return learner;
}

async function voterCounts(node) {
  const { text } = await http(node.admin, "/metrics");
  return ["live_voters", "voters"].map((name) => Number(text.match(new RegExp(`^moim_raft_${name} (.*)`, "m"))[1]));
}

test(
  "status prints the command that gives a dead voter's vote to a learner, and the metrics count the live voters",
  withCluster({}, async ({ cluster }) => {
    const [via, , dead] = cluster.nodes;
    const learner = await promotableLearner(cluster, "extra");
    assert.deepEqual(await voterCounts(learner), [3, 3]);
    assert.doesNotMatch(await moim(["status", ...adminOf(via)]), /this voter is down/);

    await dead.kill9();
    const [, command] = await eventually("status warns", async () =>
      (await moim(["status", ...adminOf(via)])).match(/^node3: this voter is down.* run "moim (.*)"$/m),
    );
    assert.equal(command, "node replace node3 --by extra");
    assert.deepEqual(await voterCounts(via), [2, 3]);
    await eventually("the command works", () => moim([...command.split(" "), ...adminOf(via)]));
    await eventually("three voters are live", async () => `${await voterCounts(via)}` === "3,3");
  }),
);

test(
  "a stopped learner blocks no deploy, but a compaction fails until it is removed",
  withCluster({}, async ({ cluster }) => {
    const [first, second] = cluster.nodes;
    const learner = await startLearner(cluster, "extra");
    await cluster.ready(learner);
    await learner.kill9();
    cluster.nodes.pop();
    const warning = /warning: the learner extra is not running/;
    assert.match(await moim(["status", "--check-all", ...adminOf(first)]), warning);
    assert.match(await moim(["drain", first.name, ...adminOf(second)]), warning);
    await moim(["undrain", first.name, ...adminOf(second)]);
    assert.match(await moim(["upgrade", ...adminOf(second)]), warning);
    const report = await rollingRestart(cluster, "--watch", "0");
    assert.match(report, /^plan: restart 3 nodes$/m);
    assert.match(report, warning);

    const compact = ["compact", ...adminOf(first)];
    assert.match(await moim(compact, { code: 1 }), /deleted data may still be on extra\./);
    await moim(["node", "remove", "extra", ...adminOf(first)]);
    assert.match(await moim(compact), /removed from all nodes/);
  }),
);

test(
  "a rolling restart accepts a voter that returns as a learner",
  withCluster({}, async ({ cluster }) => {
    const spare = await startLearner(cluster, "spare", TAKE_VOTES);
    await cluster.ready(spare);
    await rollingRestart(cluster, "--watch", "0");
    assert.equal((await cluster.admin(spare, "/v1/cluster")).deploy.partial, undefined);
    const { nodes } = await cluster.admin(spare, "/v1/nodes");
    assert.equal(nodes.find(({ name }) => name === spare.name).role, "voter");
  }),
);

test(
  "an outdated disk is not recovered while a node that it knew as a learner has a leader",
  withCluster({ nodes: 1 }, async ({ cluster }) => {
    const [founder] = cluster.nodes;
    const names = ["heir", "outdated", "witness"];
    const [heir, outdated] = await Promise.all(names.map((name) => promotableLearner(cluster, name)));
    await outdated.kill9();
    await moim(["node", "promote", heir.name, ...adminOf(heir)]);
    await moim(["node", "remove", founder.name, ...adminOf(heir)]);
    await founder.exit;

    const recover = ["node", "recover", "--data", outdated.data];
    for (const flags of [[], ["--force"]])
      assert.match(await moim([...recover, ...flags], { code: 3 }), /has had a leader .* the cluster is not lost/);
    await heir.kill9();
    await eventually("a learner without a leader prevents nothing", () => moim([...recover, "--force"]), {
      every: 1000,
    });
  }),
);

test(
  "a replaced voter moves its clients first, and the last one of an older version is named as holding the level",
  { skip: skipWithoutRelease(OLDER) },
  withCluster({ start: false }, async ({ cluster, cleanup }) => {
    const [old, via] = cluster.nodes;
    old.bin = unpack(OLDER, cluster.folder);
    for (const node of cluster.nodes) node.start();
    await cluster.allReady();
    await promotableLearner(cluster, "extra");
    assert.match(await moim(["status", ...adminOf(via)]), /^format level 18 is held by node1\..* upgrade node1$/m);
    const balancer = await Proxy.start({ target: old.client });
    cleanup(() => balancer.close());
    const client = await Client.ready(balancer.url, { user: unique("user") });
    balancer.target = via.client;

    const mistyped = await moim(["node", "replace", old.name, "--by", "extar", ...adminOf(via)], { code: 2 });
    assert.doesNotMatch(mistyped, /Moving|go back/);
    const output = await moim(["node", "replace", old.name, "--by", "extra", ...adminOf(via)]);
    assert.match(output, /Once it is removed, no node can go back to the older one \(level 18 becomes \d+\)/);
    assert.equal((await client.waitReady(2)).recovered, true);
    assert.equal(client.events("moim:drain").length, 1, "it was moved, and not cut off");
    await eventually("the level rises", async () => (await cluster.admin(via, "/v1/cluster")).level > 18);
    assert.doesNotMatch(await moim(["status", ...adminOf(via)]), /is held by/);
  }),
);
