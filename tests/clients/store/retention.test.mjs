// Messages are kept unless every voter asks for a limit.
import test from "node:test";
import assert from "node:assert/strict";
import { adminOf, moim } from "../harness/cli.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { eventually } from "../harness/wait.mjs";

const settings = { "history.grace": "0s", "drain.delay": "50ms", "drain.window": "100ms" };

test(
  "retention",
  withCluster({ settings }, async ({ cluster, step }) => {
    const [one, two, three] = cluster.nodes;
    const entries = async () => (await cluster.admin(three, "/v1/rooms/lobby?consistency=linearizable")).entries;
    const restart = (node, env) => cluster.restart(Object.assign(node, { env }));
    const status = () => moim(["status", ...adminOf(three)]);
    // They are many, large and old.
    const line = (_, n) =>
      JSON.stringify({
        room: "lobby",
        user: "ada",
        text: n < 70 ? "x".repeat(62_000) : `${n}`,
        time: "2020-01-01T00:00:00Z",
      });
    await moim(["import", ...adminOf(one)], { input: Array.from({ length: 1500 }, line).join("\n") });

    await step("a leader without the setting keeps the history, although all others ask for less", async () => {
      await restart(one, { MOIM_HISTORY_SIZE: "1000" });
      await restart(two, { MOIM_HISTORY_SIZE: "1000", MOIM_MID_WINDOW: "11m" });
      await eventually("node3 leads", async () => {
        await http(three.admin, "/v1/cluster/leader", { method: "POST", body: { node: three.name } });
        return (await cluster.leaderNow(three)) === three;
      });
      // The raised limit shows that a leader has decided with the settings of all three.
      await three.logged(/mid.window is not set here and 11m there/);
      assert.equal(
        (await http(three.admin, "/v1/rooms/lobby/messages", { method: "POST", body: { text: "more" } })).status,
        200,
      );
      assert.equal(await entries(), 1501);
      const differences =
        /node1: .*history.size is 1000 here and none there|node3: .*mid.window is not set here and 11m there/g;
      await eventually("both differences in the status", async () => (await status()).match(differences)?.length === 2);
    });

    await step("an idle room shrinks when the last voter has the lower value", async () => {
      await restart(three, { MOIM_HISTORY_SIZE: "1000" });
      await eventually("a trimmed room", async () => (await entries()) === 1000);
      await cluster.stateHashes();
      assert.doesNotMatch((await http(three.admin, "/v1/cluster")).text, /history\./);
    });

    await step("one voter ends the limit, and the log says so", async () => {
      await restart(two, { MOIM_HISTORY_SIZE: "none" });
      await three.logged(/this limit ends, .*history.size \(1000\)/);
      await http(three.admin, "/v1/rooms/lobby/messages", { method: "POST", body: { text: "kept" } });
      assert.equal(await entries(), 1001);
    });
  }),
);

test(
  "messages expire in an idle cluster",
  withCluster({ nodes: 1, settings: { "history.ttl": "3s" } }, async ({ cluster }) => {
    const [{ admin }] = cluster.nodes;
    assert.equal(
      (await http(admin, "/v1/rooms/lobby/messages", { method: "POST", body: { text: "old" } })).status,
      200,
    );
    await eventually(
      "the room has ended with its message",
      async () => (await http(admin, "/v1/rooms/lobby")).status === 404,
    );
  }),
);
