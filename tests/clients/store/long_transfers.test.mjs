// Copies of the whole state: a snapshot for a node that is behind, and a backup while its node restarts.
import assert from "node:assert/strict";
import { spawn, spawnSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, readFileSync, statSync, statfsSync, truncateSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { adminOf, moim } from "../harness/cli.mjs";
import { BIN, withCluster } from "../harness/cluster.mjs";
import { spawnGuarded } from "../harness/guard.mjs";
import { http } from "../harness/http.mjs";
import { startLearner } from "../harness/learner.mjs";
import { freePort } from "../harness/ports.mjs";
import { Proxy } from "../harness/proxy.mjs";
import { eventually } from "../harness/wait.mjs";

const MIB = 2 ** 20;
const MESSAGES_PER_MIB = 18;
const SETTINGS = { "history.bytes": "64MiB" };

async function post(node, room, text) {
  const response = await http(node.admin, `/v1/rooms/${room}/messages`, { method: "POST", body: { text } });
  assert.equal(response.status, 200, response.text);
}

async function store(node, mib) {
  for (let n = 0; n < mib; n++) {
    const texts = Array.from({ length: MESSAGES_PER_MIB }, () => randomBytes(44_000).toString("base64"));
    await Promise.all(texts.map((text) => post(node, `room-${n}`, text)));
  }
}

/// Compacts these nodes, which purges their logs. Any other node then needs a snapshot.
async function compact(cluster, nodes) {
  const [node] = nodes;
  await eventually("a compaction", async () => (await http(node.admin, "/v1/compact", { method: "POST" })).json.ok);
  await eventually("the logs are purged", async () => {
    const rows = (await cluster.admin(node, "/v1/compact")).nodes;
    return nodes.every(({ name }) => rows.some((row) => row.name === name && row.state === "done"));
  });
}

test(
  "slow copies",
  withCluster({ links: true, settings: SETTINGS }, async ({ cluster, step, cleanup }) => {
    const node = await cluster.follower();
    const leader = await cluster.leader();
    const mib = 20;
    await store(leader, mib);

    await step("a backup outlasts a restart of its node, and postpones an upgrade in place", async () => {
      const proxy = await Proxy.start({ target: node.admin });
      cleanup(() => proxy.close());
      const link = proxy.link();
      const holdMidway = () => {
        link.heal();
        link.holdAfter(MIB);
      };
      const isHeld = () => eventually("a part has been downloaded", () => link.mode === "hold");
      const logFile = join(cluster.folder, "backup.log");
      const printed = () => readFileSync(logFile, "utf8");

      holdMidway();
      const args = ["backup", join(cluster.folder, "chat.backup"), ...adminOf({ admin: proxy.port })];
      const backup = spawnGuarded(BIN, args, { logFile });
      cleanup(() => backup.kill("SIGKILL"));
      await isHeld();
      await node.term();
      link.heal();
      await eventually("it waits for the node", () => printed().includes("waiting for a node"));
      holdMidway();
      node.start();
      await isHeld();
      await eventually("an upgrade is refused because of the backup", async () => {
        const response = await http(node.admin, `/v1/nodes/${node.name}/upgrade`, { method: "POST" });
        return /sending a backup/.test(response.text);
      });
      link.heal();

      assert.equal((await backup.exit).code, 0, printed());
      assert.equal(printed().match(/the download was interrupted/g).length, 1, printed());
      assert.match(printed(), /^downloading: [\d.]+ [KM]iB$/m);
      assert.match(printed(), new RegExp(`contains ${mib} rooms, 0 memberships, ${mib * MESSAGES_PER_MIB} messages`));
    });

    await step("an export shows its progress on standard error", async () => {
      // Its output is not read at first, so that it lasts.
      const command = spawn(BIN, ["export", "-", "--from", join(cluster.folder, "chat.backup")]);
      cleanup(() => command.kill("SIGKILL"));
      let printed = "";
      command.stderr.on("data", (text) => (printed += text));
      await eventually("a progress line", () => /^exporting: \d+%$/m.test(printed));
      const [output, [code]] = await Promise.all([command.stdout.toArray(), once(command, "exit")]);
      assert.equal(code, 0, printed);
      const records = String(Buffer.concat(output))
        .trimEnd()
        .split("\n")
        .map((line) => JSON.parse(line));
      assert.ok(records.length > mib * MESSAGES_PER_MIB);
    });

    await step("a running voter's snapshot is shown as a transfer, and not as a broken link", async () => {
      const links = cluster.linksOf(node);
      links.forEach((link) => link.cut());
      await compact(cluster, cluster.others(node));
      links.forEach((link) => link.throttle(MIB));

      // The transfer lasts much longer than a link may be silent.
      const reports = [];
      await eventually("a third of the snapshot", async () => {
        await post(leader, "lobby", "hello");
        const status = await moim(["status", ...adminOf(leader)]);
        const percent = status.match(/ is not ready: it is receiving a snapshot of \d+ MiB .*\((\d+) % done\)/)?.[1];
        if (percent > 0 || reports.length > 0) reports.push(status);
        return percent > 33;
      });
      for (const status of reports) {
        assert.match(status, new RegExp(`^${node.name} is not ready: it is receiving a snapshot`, "m"));
        assert.doesNotMatch(status, /firewall|stalled|no contact/);
      }
      const row = (await cluster.admin(leader, "/v1/cluster")).nodes.find(({ name }) => name === node.name);
      assert.ok(row.snapshot.percent > 33 && row.stall === null, JSON.stringify(row));
      assert.doesNotMatch((await http(node.admin, "/metrics")).text, /^moim_stall_seconds.* [1-9]\d*$/m);

      links.forEach((link) => link.heal());
      await cluster.ready(node);
      await cluster.stateHashes();
    });

    await step("moim node add shows a new node's first copy", async () => {
      const logFile = join(cluster.folder, "add.log");
      const printed = (pattern) => eventually(pattern, () => pattern.test(readFileSync(logFile, "utf8")));
      const command = spawnGuarded(BIN, ["node", "add", "node4", "--voter", ...adminOf(leader)], { logFile });
      cleanup(() => command.kill("SIGKILL"));
      await printed(/Waiting up to/);
      const proxy = await Proxy.start({ target: () => cluster.nodes.at(-1).peer, port: await freePort() });
      cleanup(() => proxy.close());
      proxy.link().throttle(MIB);
      await startLearner(cluster, "node4", { "advertise-peer": `127.0.0.1:${proxy.port}` });
      await printed(/^node4 is not ready: .*receiving a snapshot .*% done/m);
      proxy.link().heal();
      assert.equal((await command.exit).code, 0);
    });
  }),
);

test(
  "a snapshot for a voter whose disk is almost full",
  withCluster({ start: false, settings: SETTINGS }, async ({ cluster, t, step, cleanup }) => {
    const [first, second, node] = cluster.nodes;
    const disk = join(cluster.folder, "disk");
    mkdirSync(disk);
    if (spawnSync("mount", ["-t", "tmpfs", "-o", "size=80m", "tmpfs", disk]).status !== 0)
      return t.skip("needs root to mount a small disk");
    cleanup(() => spawnSync("umount", ["--lazy", disk]));
    node.data = join(disk, "data");
    for (const each of cluster.nodes) each.start();
    await cluster.allReady();
    await store(first, 14);
    await compact(cluster, cluster.nodes);
    const filler = join(disk, "filler");

    async function missCompaction(mib) {
      await node.term();
      await store(first, mib);
      await compact(cluster, [first, second]);
      node.start();
    }

    await step("fits while the disk is below disk.stop", async () => {
      // After a restart, the reserve has no margin for the recent writes.
      await cluster.restart(node);
      await eventually("the reserve", () => statSync(join(node.data, "reserve-2")).size >= 14 * MIB);
      const { blocks, bavail, bsize } = statfsSync(disk);
      writeFileSync(filler, Buffer.alloc(Math.floor(bavail - 0.13 * blocks) * bsize));
      await node.logged(/disk\.warn/);
      await missCompaction(0);
      await node.logged(/installed a snapshot/);
      await cluster.ready(node);
      await cluster.stateHashes();
    });

    await step("that has outgrown the disk is refused, and status names the missing space", async () => {
      await missCompaction(7);
      const [, missing] = await eventually("the missing space", async () =>
        (await moim(["status", ...adminOf(first)])).match(/^node3 is not ready: .*its disk lacks (\d+) MiB/m),
      );
      truncateSync(filler, Math.max(0, statSync(filler).size - missing * MIB));
      await eventually("a second snapshot", () => node.log().match(/installed a snapshot/g).length === 2);
      await cluster.stateHashes();
    });
  }),
);
