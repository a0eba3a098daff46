// A voter whose vote has moved to a spare takes one back with its old settings, so the new nodes can be discarded.
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { BIN, withCluster } from "../harness/cluster.mjs";
import { Fleet, namesOf } from "../harness/fleet.mjs";
import { skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { eventually } from "../harness/wait.mjs";

/// The last release that does not record whether a node has voted.
const RELEASE = "3a81429";

describe("aborted deploys", () => {
  test(
    "blue takes its votes back when green stops, and a canary gets none",
    withCluster({ settings: { "node.replace-after": "3s" } }, async ({ cluster, step }) => {
      const fleet = new Fleet(cluster);
      const blue = fleet.running;
      const [[canary], green] = [await fleet.launch(1, {}), await fleet.launch(3)];

      await step("one blue node is killed, two stop, and all are forgotten", async () => {
        await blue[0].kill9();
        await fleet.terminate(blue.slice(1));
        await fleet.hasVoters(green);
        await eventually("only the canary is left", async () => (await fleet.members("learner")).length === 1);
      });

      await step("their return moves no vote", async () => {
        for (const node of blue) node.start();
        await cluster.allReady();
        assert.deepEqual(await fleet.members("voter"), namesOf(green));
      });

      await fleet.terminate(green);
      assert.deepEqual(await fleet.members("voter", canary), namesOf(blue));
      await fleet.takesWrites(canary);
    }),
  );

  test(
    "a cluster with former voters starts again after a full stop, at once or node by node",
    withCluster({}, async ({ cluster }) => {
      const fleet = new Fleet(cluster);
      const blue = fleet.running;
      await fleet.launch(2);
      for (const node of blue.slice(0, 2)) await cluster.restart(node);

      for (const groups of [[cluster.nodes], cluster.nodes.map((node) => [node])]) {
        for (const nodes of groups) await fleet.terminate(nodes);
        for (const node of cluster.nodes) node.start();
        await cluster.allReady();
        await fleet.takesWrites(blue[0]);
      }
      for (const node of cluster.nodes) assert.doesNotMatch(node.log(), /drain\.deadline/);
    }),
  );

  test(
    "green waits for blue nodes that are not ready yet, even if they lost their votes under an older release",
    { skip: skipWithoutRelease(RELEASE) },
    withCluster({ start: false }, async ({ cluster }) => {
      const fleet = new Fleet(cluster);
      const blue = [...cluster.nodes];
      const bin = unpack(RELEASE, cluster.folder);
      for (const node of blue) Object.assign(node, { bin }).start();
      const green = [await fleet.create(), await fleet.create(), await fleet.create()];
      for (const node of green) Object.assign(node, { bin }).start();
      await cluster.allReady();
      await fleet.terminate(blue);

      for (const node of blue) Object.assign(node, { bin: BIN }).start();
      await eventually("blue has started", async () => {
        const { nodes } = await cluster.admin(green[0], "/v1/nodes");
        return nodes.filter(({ note }) => /once it is healthy|it is a spare/.test(note)).length === 3;
      });
      await fleet.terminate(green);
      await fleet.hasVoters(blue);
      await fleet.takesWrites(blue[0]);
    }),
  );
});
