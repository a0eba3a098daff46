// `moim backup --keep`, the command of moim-backup.service, and the cluster's record of its last backup.
import test from "node:test";
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { once } from "node:events";
import { existsSync, mkdirSync, readFileSync, readdirSync, statSync, symlinkSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { adminOf, moim } from "../harness/cli.mjs";
import { BIN, withCluster } from "../harness/cluster.mjs";
import { spawnGuarded } from "../harness/guard.mjs";
import { http } from "../harness/http.mjs";
import { eventually } from "../harness/wait.mjs";

const UNIT = readFileSync(new URL("../../../scripts/deploy/moim-backup.service", import.meta.url), "utf8");

const list = (folder) => readdirSync(folder).sort();
const numbers = (folder) => list(folder).map((name) => Number(name.split("-")[1]));
const rotate = (node, keep, folder, code = 0) => moim(["backup", `--keep=${keep}`, folder, ...adminOf(node)], { code });
const metric = async (node) =>
  Number((await http(node.admin, "/metrics")).text.match(/^moim_last_backup_timestamp_seconds (.*)$/m)[1]);

test(
  "a folder of backups",
  withCluster({ nodes: 1 }, async ({ cluster, step, cleanup }) => {
    const [node] = cluster.nodes;
    const path = (...names) => join(cluster.folder, ...names);
    const lastBackupTime = async () => (await cluster.admin(node, "/v1/cluster")).last_backup.at;

    /// A mock node that lets `send` respond to the download. It responds to a POST with `postStatus`.
    async function mockNode(send, postStatus = 404) {
      const server = createServer(({ url, method }, response) => {
        if (url === "/v1/backup") send(response);
        else response.writeHead(method === "POST" ? postStatus : 200).end();
      });
      await once(server.listen(0, "127.0.0.1"), "listening");
      cleanup(() => server.close().closeAllConnections());
      return { admin: server.address().port };
    }

    await step("the unit's command keeps a week, and its newest backup is restored", async () => {
      const args = UNIT.match(/^ExecStart=\/usr\/bin\/moim (.*)$/m)[1]
        .split(" ")
        .map((arg) => arg.replace("/var/lib", cluster.folder));
      const [folder, days] = [path(UNIT.match(/^StateDirectory=(.*)$/m)[1]), [..."123456789"]];
      for (const text of days) {
        await http(node.admin, "/v1/rooms/lobby/messages", { method: "POST", body: { text } });
        await moim(args, { env: { MOIM_NODES: `127.0.0.1:${node.admin}` } });
      }
      assert.deepEqual(numbers(folder), [3, 4, 5, 6, 7, 8, 9]);
      const newest = join(folder, list(folder).at(-1));
      assert.deepEqual(
        [folder, newest].map((file) => statSync(file).mode & 0o777),
        [0o700, 0o600],
      );

      await node.kill9();
      node.data = path("restored");
      await moim(["restore", newest, "--data", node.data]);
      node.start();
      await cluster.ready(node);
      assert.deepEqual(
        (await cluster.admin(node, "/v1/rooms/lobby/messages")).messages.map(({ text }) => text),
        days,
      );
    });

    await step("a new cluster deletes no backup of the old cluster", async () => {
      await rotate(node, 1, path("moim-backups"));
      assert.match(
        await rotate(node, 1, path("moim-backups")),
        /Deleted moim-000010-.*\n.*7 backups from other clusters/,
      );
      assert.deepEqual(numbers(path("moim-backups")), [3, 4, 5, 6, 7, 8, 9, 11]);
    });

    await step("times do not decide what is deleted, and other files stay", async () => {
      const { cluster: id } = await cluster.admin(node, "/v1/cluster");
      const name = (number, year) => `moim-00000${number}-${year}0101T000000Z-${id}.backup`;
      const others = [
        "chat.backup",
        "chat.backup.unfinished",
        `${name(1, 2020)}.gz`,
        `keep-${name(1, 2020)}`,
        `moim-1-mine-${id}.backup`,
      ];
      mkdirSync(path("mixed", name(2, 2020)), { recursive: true });
      symlinkSync("chat.backup", path("mixed", name(3, 2020)));
      for (const file of [...others, name(5, 1970), name(4, 2999)]) writeFileSync(path("mixed", file), "");
      const before = list(path("mixed"));
      assert.match(await rotate(node, 2, path("mixed")), /moim-000006-/);
      assert.deepEqual(
        before.filter((file) => !existsSync(path("mixed", file))),
        [name(4, 2999)],
      );
    });

    const folder = path("single");
    await rotate(node, 1, folder);
    const whole = readFileSync(join(folder, list(folder)[0]));

    await step("a download that is cut short deletes nothing", async () => {
      assert.match(
        await rotate(await mockNode((response) => response.end(whole.subarray(0, -1))), 1, folder, 1),
        /not a complete backup/,
      );
      assert.deepEqual(numbers(folder), [1]);
    });

    await step("a second run is refused, and the run after a killed run deletes its draft", async () => {
      const hanging = await mockNode((response) => response.write(whole.subarray(0, 100)));
      const first = spawnGuarded(BIN, ["backup", "--keep=1", folder, ...adminOf(hanging)], {
        logFile: path("first.log"),
      });
      await eventually("the draft exists", () => list(folder).length === 2);
      assert.match(await rotate(node, 1, folder, 1), /another backup to .* is running/);
      first.kill("SIGKILL");
      await first.exit;
      assert.equal(list(folder).length, 2);
      await rotate(node, 1, folder);
      assert.deepEqual(numbers(folder), [2]);
    });

    await step("a backup that is not recorded succeeds, and warns unless the node has an earlier version", async () => {
      assert.match(await rotate(await mockNode((response) => response.end(whole), 403), 1, folder), /has not recorded/);
      assert.doesNotMatch(
        await rotate(await mockNode((response) => response.end(whole), 404), 1, folder),
        /has not recorded/,
      );
    });

    await step("the node that has sent the backup records it", async () => {
      const [failing, before] = [await mockNode((response) => response.writeHead(503).end()), await lastBackupTime()];
      await moim(["backup", path("second.backup"), ...adminOf(failing), ...adminOf(node)]);
      assert.ok((await lastBackupTime()) > before);
    });

    await step("a backup to a full disk deletes nothing, and is not recorded", async (t) => {
      const disk = path("disk");
      mkdirSync(disk);
      if (spawnSync("mount", ["-t", "tmpfs", "-o", "size=256k", "tmpfs", disk]).status !== 0)
        return t.skip("needs root to mount a small disk");
      cleanup(() => spawnSync("umount", ["--lazy", disk]));
      await rotate(node, 1, disk);
      assert.throws(() => writeFileSync(join(disk, "filler"), Buffer.alloc(256 << 10)), /ENOSPC/);
      const before = [list(disk), await lastBackupTime()];
      assert.match(await rotate(node, 1, disk, 1), /No space left/);
      assert.deepEqual([list(disk), await lastBackupTime()], before);
    });

    await step("wrong arguments are refused", async () => {
      assert.match(await rotate(node, 0, folder, 2), /at least 1/);
      assert.match(await moim(["backup", folder, ...adminOf(node)], { code: 2 }), /is a directory.*--keep/);
      for (const target of ["-", join(folder, list(folder)[0])])
        assert.match(await rotate(node, 1, target, 2), /--keep needs a directory/);
      assert.match(await rotate(node, 1, path("unmounted", "backups"), 1), /cannot use the directory/);
      assert.match(await moim(["backup", "--keep=1", "--stale", folder, ...adminOf(node)], { code: 2 }), /--stale/);
    });
  }),
);

test(
  "the time of the last backup",
  withCluster({ nodes: 3 }, async ({ cluster, step }) => {
    const [serving, other, absent] = cluster.nodes;
    const file = join(cluster.folder, "chat.backup");

    await step("is 0 after a stream and after a stale backup", async () => {
      for (const args of [["-"], [file, "--stale"]]) await moim(["backup", ...args, ...adminOf(serving)]);
      assert.equal(await metric(serving), 0);
      assert.doesNotMatch(await moim(["status", ...adminOf(serving)]), /last backup/);
    });

    await step("reaches a node that was down, and outlasts the end of all nodes", async () => {
      await absent.term();
      const began = Math.floor(Date.now() / 1000);
      await moim(["backup", file, ...adminOf(serving)]);
      const time = await metric(serving);
      assert.ok(time >= began - 1 && time <= Date.now() / 1000 + 1, `${time} is the time of the backup`);
      assert.match(await moim(["status", ...adminOf(other)]), /^last backup .* ago$/m);

      absent.start();
      await eventually("the node has saved the time", () => existsSync(join(absent.data, "last-backup")));
      await Promise.all(cluster.nodes.map((node) => node.kill9()));
      absent.start();
      await eventually("the node responds", () => http(absent.admin, "/livez"));
      assert.equal(await metric(absent), time);
      assert.match(await rotate(absent, 1, join(cluster.folder, "backups"), 1), /FILE --stale", without --keep/);
    });
  }),
);
