// A learner that stays silent for `node.replace-after` is forgotten, and may return with its data.
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { Fleet, TAKE_VOTES } from "../harness/fleet.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client } from "../harness/client.mjs";
import { BIN, withCluster } from "../harness/cluster.mjs";
import { filesWith } from "../harness/files.mjs";
import { http } from "../harness/http.mjs";
import { skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { eventually } from "../harness/wait.mjs";

const settings = { "node.replace-after": "2s" };
/// The last release whose format level has neither vote transfers nor forgotten learners.
const RELEASE = "b4b147f";
const EXIT_REMOVED = 3;

const forgottenNames = async (cluster, via) =>
  ((await cluster.admin(via, "/v1/cluster")).forgotten ?? []).map(({ name }) => name);
const isForgotten = (cluster, node) =>
  eventually(`${node.name} is forgotten`, async () =>
    (await forgottenNames(cluster, cluster.nodes[0])).includes(node.name),
  );

describe("forgotten learners", () => {
  test(
    "a forgotten learner returns with its id, unless it was removed",
    withCluster({ settings }, async ({ cluster, step }) => {
      const fleet = new Fleet(cluster);
      const [voter] = cluster.nodes;
      const [learner] = await fleet.launch(1, {});
      const idOf = async () => (await cluster.admin(voter, `/v1/nodes/${learner.name}`)).id;
      const id = await idOf();
      const hasReturned = async () => {
        await cluster.ready(learner);
        assert.equal(await eventually("it is a member", idOf), id);
        await cluster.stateHashes();
        assert.deepEqual(await forgottenNames(cluster, voter), []);
      };

      await step("a stopped learner gives up the drain token", async () => {
        await fleet.terminate([learner]);
        await eventually("the token is free", async () => (await cluster.admin(voter, "/v1/cluster")).drain === null);
        await isForgotten(cluster, learner);
        assert.deepEqual(await fleet.members("learner"), []);
        assert.match(await moim(["status", ...adminOf(voter)]), /^forgotten learners.*: node4$/m);
        learner.start();
        await hasReturned();
      });

      await step("it returns without a restart, and erases what was deleted meanwhile", async () => {
        const text = "a-text-that-has-to-disappear";
        const ada = await Client.ready(learner.url, { user: "ada" });
        await ada.ok("join", "secret");
        await ada.ok("message", { room: "secret", text });
        ada.close();
        await eventually("the text is on its disk", () => filesWith(learner.data, text).length > 0);
        await learner.freeze();
        await isForgotten(cluster, learner);
        assert.equal((await http(voter.admin, "/v1/rooms/secret", { method: "DELETE" })).status, 200);
        assert.match(await moim(["compact", ...adminOf(voter)]), /forgotten nodes node4 were not compacted/);
        learner.cont();
        await hasReturned();
        await eventually("the text has left its disk", () => filesWith(learner.data, text).length === 0);
      });

      await step("it can be removed, and never returns then", async () => {
        await learner.kill9();
        await isForgotten(cluster, learner);
        await moim(["node", "remove", learner.name, ...adminOf(voter)]);
        await eventually("it is not listed", async () => (await forgottenNames(cluster, voter)).length === 0);
        learner.start();
        assert.equal((await learner.exit).code, EXIT_REMOVED);
      });
    }),
  );

  test(
    "a learner with a lower level holds the level until the cluster opts in",
    { skip: skipWithoutRelease(RELEASE) },
    withCluster({ settings, start: false }, async ({ cluster }) => {
      const fleet = new Fleet(cluster);
      const voters = [...cluster.nodes];
      const released = unpack(RELEASE, cluster.folder);
      for (const node of voters) Object.assign(node, { bin: released }).start();
      await cluster.allReady();
      const learner = await fleet.create({});
      Object.assign(learner, { bin: released }).start();
      await cluster.ready(learner);
      await learner.kill9();
      const level = async () => (await cluster.admin(voters[0], "/v1/cluster")).level;
      const before = await level();

      for (const node of voters) await cluster.restart(Object.assign(node, { bin: BIN }));
      await eventually("the learner has been silent for twice node.replace-after", async () => {
        return (await cluster.admin(voters[0], `/v1/nodes/${learner.name}`)).silent_ms > 4000;
      });
      assert.equal(await level(), before);

      for (const node of voters) {
        Object.assign(node, { join: [], addresses: { join: cluster.join.join(), ...TAKE_VOTES } });
        await cluster.restart(node);
      }
      await isForgotten(cluster, learner);
      await eventually("the level rises", async () => (await level()) > before);
    }),
  );
});
