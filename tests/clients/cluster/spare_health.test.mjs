// The health checks of a node with `node.take-votes`. An autoscaling group uses /livez both to replace an instance and to
// continue a refresh.
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { moim } from "../harness/cli.mjs";
import { BIN, withCluster } from "../harness/cluster.mjs";
import { Fleet } from "../harness/fleet.mjs";
import { http } from "../harness/http.mjs";
import { skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { eventually } from "../harness/wait.mjs";

/// The last release that does not record whether a node has been a spare.
const RELEASE = "3a81429";

/// The first response to /livez, on which both ports must agree.
async function liveness(node) {
  const respond = (port) => eventually(`${node.name} responds`, () => http(port, "/livez"));
  const [client, admin] = await Promise.all([node.client, node.admin].map(respond));
  assert.equal(admin.status, client.status);
  return `${client.status} ${client.text}`;
}

describe("the health of a spare", () => {
  test(
    "a node is live from when it can take a vote, with or without a quorum",
    withCluster({ links: true }, async ({ cluster, step }) => {
      const fleet = new Fleet(cluster);
      const voters = fleet.running;
      const follower = await cluster.follower();
      const spare = await fleet.create();

      await step("a node that cannot reach a voter is not live, even after a restart", async () => {
        cluster.link(spare, follower).cut();
        spare.start();
        await eventually("only the vote is missing", async () => (await liveness(spare)) === "503 no_vote");
        await Promise.all([spare, ...voters].map((node) => node.kill9()));
        spare.start();
        assert.match(await liveness(spare), /^503 (forming|starting)$/);
        const ports = ["--admin", `127.0.0.1:${spare.admin}`, "--client", `127.0.0.1:${spare.client}`];
        assert.match(await moim(["probe", ...ports], { code: 1 }), /forming|starting/);
      });

      await step("its first 200 means that it is ready", async () => {
        cluster.link(spare, follower).heal();
        for (const node of voters) node.start();
        await eventually("it is live", async () => (await http(spare.client, "/livez")).status === 200);
        assert.equal((await http(spare.client, "/readyz")).text, "ready");
      });

      await step("an upgrade in place leaves it ready", async () => {
        await http(spare.admin, `/v1/nodes/${spare.name}/upgrade`, { method: "POST" });
        await spare.logged(/upgraded in place/);
        assert.equal((await http(spare.client, "/readyz")).text, "ready");
      });

      await step("it stays live when it starts alone", async () => {
        await Promise.all([spare, ...voters].map((node) => node.kill9()));
        spare.start();
        assert.equal(await liveness(spare), "200 live");
      });
    }),
  );

  test(
    "a spare of an older release is live when it starts alone",
    { skip: skipWithoutRelease(RELEASE) },
    withCluster({ start: false }, async ({ cluster }) => {
      const released = { bin: unpack(RELEASE, cluster.folder) };
      for (const node of cluster.nodes) Object.assign(node, released).start();
      await cluster.allReady();
      const spare = await new Fleet(cluster).create();
      Object.assign(spare, released).start();
      await cluster.ready(spare);
      await spare.term();
      await Promise.all(cluster.others(spare).map((node) => node.kill9()));
      Object.assign(spare, { bin: BIN }).start();
      assert.equal(await liveness(spare), "200 live");
    }),
  );
});
