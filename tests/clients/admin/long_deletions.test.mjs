// A deletion that has begun finishes and is audited, whatever happens to its caller, its quorum or its node.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { request } from "node:http";
import { join } from "node:path";
import { test } from "node:test";
import { adminOf } from "../harness/cli.mjs";
import { BIN, withCluster } from "../harness/cluster.mjs";
import { spawnGuarded } from "../harness/guard.mjs";
import { http } from "../harness/http.mjs";
import { ask } from "../harness/in_place.mjs";
import { eventually } from "../harness/wait.mjs";

/// A deletion commits one step for each 500 messages, so slow links make a small one last.
const LINK_DELAY_MS = 150;
const SETTINGS = { "history.size": 100_000, "history.bytes": "64MiB", "drain.deadline": "60s" };

test(
  "long deletions",
  withCluster({ links: true, settings: SETTINGS }, async ({ cluster, step, cleanup }) => {
    const node = await cluster.follower();
    const [other] = cluster.others(node);
    const links = cluster.linksOf(node);
    const heal = () => links.forEach((link) => link.heal());
    const operations = async () => (await cluster.admin(node, "/v1/operations")).operations;
    const progressIs = (pattern) =>
      eventually(`progress ${pattern}`, async () =>
        (await operations()).some(({ progress }) => pattern.test(progress)),
      );
    const audited = (path, status) => node.logged(new RegExp(`moim::audit.* path="${path}".* status=${status}$`, "m"));
    const isGone = async (room) =>
      (await http(other.admin, `/v1/rooms/${room}?consistency=linearizable`)).status === 404;

    /// Stores a room whose messages are by a user of the same name, and then slows the node's links down.
    async function store(name, thousands) {
      await cluster.allReady();
      let at = Date.now() - 60_000;
      for (let n = 0; n < thousands; n++) {
        const messages = Array.from({ length: 1000 }, () => ({ user: name, text: "hello", at: at++ }));
        const { status, text } = await http(node.admin, "/v1/import", {
          method: "POST",
          body: { rooms: [{ room: name, messages }] },
        });
        assert.equal(status, 200, text);
      }
      links.forEach((link) => link.delay(LINK_DELAY_MS));
    }

    /// Requests a deletion, and disconnects once it has begun.
    async function abandon(path, progress) {
      const caller = request({ port: node.admin, host: "127.0.0.1", method: "DELETE", path, agent: false });
      caller.on("error", () => {}).end();
      await progressIs(progress);
      caller.destroy();
    }

    await step("a room's deletion outlasts its caller and a loss of the quorum", async () => {
      await store("archive", 5);
      await abandon("/v1/rooms/archive", /deleting the room: \d+ messages left/);
      links.forEach((link) => link.cut());
      await progressIs(/^waiting: /);
      heal();
      await audited("/v1/rooms/archive", 200);
      assert.ok(await isGone("archive"));
      assert.deepEqual(await operations(), []);
    });

    await step("an erasure shows its progress on standard error, and a retry waits for it", async () => {
      await store("eve", 8);
      const [out, err] = ["out", "err"].map((name) => join(cluster.folder, `erase.${name}`));
      const script = `exec "$0" user erase eve ${adminOf(node).join(" ")} > ${out}`;
      const command = spawnGuarded("sh", ["-c", script, BIN], { logFile: err });
      cleanup(() => command.kill("SIGKILL"));
      await progressIs(/deleting messages/);
      const retry = http(node.admin, "/v1/users/eve", { method: "DELETE", timeout: 60_000 });
      await eventually("a progress line", () =>
        /^deleting messages: \d+ scanned, \d+ found/m.test(readFileSync(err, "utf8")),
      );
      heal();
      assert.equal((await command.exit).code, 0);
      assert.match(readFileSync(out, "utf8"), /^eve is erased: 8000 messages/);
      assert.equal((await retry).status, 404);
    });

    await step("an upgrade in place is refused meanwhile, and a shutdown waits", async () => {
      await store("project", 25);
      await abandon("/v1/rooms/project", /deleting the room/);
      assert.match((await ask(node)).text, /it is deleting a room or a user/);
      const exit = node.term();
      await eventually("the node refuses new deletions", async () => {
        const { json } = await http(node.admin, "/v1/rooms/nowhere", { method: "DELETE" });
        return json.error.executed === false && /stopping/.test(json.error.message);
      });
      heal();
      assert.equal((await exit).code, 0);
      await audited("/v1/rooms/project", 200);
      assert.ok(await isGone("project"));
      node.start();
    });

    await step("a deletion that a forced stop interrupts is audited", async () => {
      await store("drafts", 5);
      await abandon("/v1/rooms/drafts", /deleting the room/);
      links.forEach((link) => link.cut());
      node.child.kill("SIGINT");
      await eventually("the node is draining", async () => (await http(node.admin, "/readyz")).text === "draining");
      node.child.kill("SIGINT");
      assert.match((await audited("/v1/rooms/drafts", 503))[0], /interrupted/);
    });
  }),
);
