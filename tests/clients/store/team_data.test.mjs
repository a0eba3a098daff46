// Mutes, profiles and hidden histories in exports and backups.
import test from "node:test";
import assert from "node:assert/strict";
import { join } from "node:path";
import { refusalOf } from "../harness/chat.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client } from "../harness/client.mjs";
import { Cluster } from "../harness/cluster.mjs";
import { change, exported, importInto } from "../harness/export.mjs";
import { withTeam } from "../harness/team.mjs";

const room = "hr";

test(
  "mutes, profiles and hidden histories move with the data",
  withTeam({}, async ({ cluster, post, step, cleanup }) => {
    const [node] = cluster.nodes;
    await post("/v1/users/ada/join", { room });
    await post(`/v1/rooms/${room}/messages`, { user: "ada", text: "secret" });
    assert.equal((await exported(node)).lines[0].version, 1, "older versions can read an export without them");
    for (const name of [room, "empty"]) await post(`/v1/rooms/${name}/settings`, { history: "joined" });
    await post("/v1/users/bob/join", { room, muted: true });
    await post("/v1/users/bob/mute", { room: "elsewhere", for: "1h" });
    await post("/v1/users/gone/profile", { info: "Gone" });
    const { id } = await post(`/v1/rooms/${room}/messages`, { user: "gone", text: "public" });

    async function startTarget() {
      const target = await Cluster.start({ nodes: 1, start: false });
      cleanup(() => target.destroy());
      return target;
    }

    async function assertHasAll(target) {
      const [copy] = target.nodes;
      const [ada, bob] = await Promise.all(["ada", "bob"].map((user) => Client.ready(copy.url, { user })));
      const textsOf = async (client) => (await client.ok("history", room)).messages.map(({ text }) => text);
      assert.deepEqual([await textsOf(ada), await textsOf(bob)], [["secret", "public"], ["public"]]);
      assert.equal(await refusalOf(bob, "message", { room, text: "hi" }), "muted");
      assert.equal((await bob.ok("users", { room, authorsOf: [id] })).users[0].info, "Gone");
      assert.equal((await target.admin(copy, "/v1/rooms/empty")).history, "joined");
      const path = "/v1/rooms/elsewhere/mutes";
      assert.deepEqual((await target.admin(copy, path)).mutes, (await cluster.admin(node, path)).mutes);
    }

    await step("through an export, whose second import reinstates no mute", async () => {
      const { text, lines } = await exported(node);
      assert.equal(lines[0].version, 2);
      const target = await startTarget();
      const [copy] = target.nodes;
      copy.start();
      await target.allReady();
      await importInto(copy, text);
      await assertHasAll(target);
      await change(copy, "/v1/users/bob/unmute", { room });
      await importInto(copy, text);
      assert.deepEqual((await target.admin(copy, `/v1/rooms/${room}/mutes`)).mutes, []);
    });

    await step("through a backup, after which a user can be erased", async () => {
      const file = join(cluster.folder, "team.backup");
      await moim(["backup", file, ...adminOf(node)]);
      const target = await startTarget();
      const [copy] = target.nodes;
      await moim(["restore", file, "--data", copy.data]);
      copy.start();
      await target.allReady();
      await assertHasAll(target);
      for (const user of ["gone", "bob"]) await moim(["user", "erase", user, ...adminOf(copy)]);
      assert.doesNotMatch((await exported(copy)).text, /gone|bob|elsewhere/i);
    });

    await step("a user's export has their own", async () => {
      const typesOf = async (user) => (await exported(node, "--user", user)).lines.map(({ type }) => type);
      assert.ok((await typesOf("bob")).includes("mute") && (await typesOf("gone")).includes("backend_profile"));
      assert.ok(!(await typesOf("ada")).some((type) => ["mute", "backend_profile"].includes(type)));
    });
  }),
);
