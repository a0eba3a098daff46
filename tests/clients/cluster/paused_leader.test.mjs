// A leader that was paused, as when its virtual machine migrates, does not blame the other nodes for the silence.
import test from "node:test";
import assert from "node:assert/strict";
import { withCluster } from "../harness/cluster.mjs";
import { eventually, sleep } from "../harness/wait.mjs";

/// Longer than the default `node.timeout`.
const PAUSE_MS = 6000;

test(
  "a pause of all nodes ends no incarnation",
  withCluster({}, async ({ cluster }) => {
    const leader = await cluster.leader();
    const incarnations = () =>
      eventually("each node reports", async () => {
        const reported = (await cluster.admin(leader, "/v1/cluster")).nodes.map((node) => node.incarnation);
        return reported.every(Number.isInteger) && reported;
      });
    const before = await incarnations();

    await Promise.all(cluster.nodes.map((node) => node.freeze()));
    await sleep(PAUSE_MS);
    // The leader has a quorum at once, and has not heard from the last node yet.
    const [early, late] = cluster.others(leader);
    for (const node of [leader, early]) node.cont();
    await cluster.admin(leader, "/v1/cluster");
    late.cont();
    await cluster.allReady();

    for (const node of cluster.nodes) assert.doesNotMatch(node.log(), /is considered down/);
    assert.deepEqual(await incarnations(), before);
  }),
);
