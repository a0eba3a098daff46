// Three disks that messages fill together, and that an operator empties again.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { withCluster } from "./harness/cluster.mjs";
import { runMoim } from "./harness/files.mjs";
import { http } from "./harness/http.mjs";
import { eventually } from "./harness/wait.mjs";

const MESSAGES_PER_ROOM = 100;

const post = (node, room) => http(node.admin, `/v1/rooms/${room}/messages`, { method: "POST", body: { text: randomBytes(6000).toString("base64") } });

/// Posts through all nodes until each disk is still full after a compaction. Returns the rooms that have messages.
async function fill(cluster, prefix) {
  const rooms = new Set();
  for (let n = 0; n < 200; n++) {
    const room = `${prefix}-${n}`;
    let isRefused = false;
    for (let sent = 0; sent < MESSAGES_PER_ROOM && !isRefused; sent += 12) {
      for (const { status, text } of await Promise.all(Array.from({ length: 12 }, (_, nth) => post(cluster.nodes[nth % 3], room)))) {
        assert.ok([200, 503].includes(status), text);
        if (status === 200) rooms.add(room);
        else isRefused = true;
      }
    }
    if (!isRefused) continue;
    const compacted = await runMoim(cluster.nodes[0], "compact");
    assert.equal(compacted.code, 0, compacted.stdout + compacted.stderr);
    const reasons = await Promise.all(cluster.nodes.map(async (node) => (await http(node.admin, "/readyz")).text));
    if (reasons.every((reason) => reason.includes("disk"))) return [...rooms];
  }
  throw new Error("the disks do not fill");
}

async function servesAgain(cluster) {
  await cluster.allReady();
  for (const node of cluster.nodes) await eventually(`${node.name} takes a message`, async () => (await post(node, "lobby")).status === 200);
  await cluster.stateHashes();
}

test("three full disks are emptied without a larger disk", withCluster({ start: false }, async ({ cluster, t, step, cleanup }) => {
  for (const node of cluster.nodes) {
    const disk = join(cluster.folder, `${node.name}-disk`);
    mkdirSync(disk);
    if (spawnSync("mount", ["-t", "tmpfs", "-o", "size=64m", "tmpfs", disk]).status !== 0) return t.skip("needs root to mount small disks");
    cleanup(() => spawnSync("umount", ["--lazy", disk]));
    node.data = join(disk, "data");
    node.start();
  }
  await cluster.allReady();
  const rooms = await fill(cluster, "first");

  await step("each node refuses a message with the cause, and gives a backup and a snapshot", async () => {
    for (const node of cluster.nodes) {
      assert.match((await post(node, "lobby")).text, /disk\.stop/);
      const backup = await runMoim(node, "backup", join(cluster.folder, `${node.name}.backup`));
      assert.equal(backup.code, 0, backup.stderr);
    }
    const snapshot = await http(cluster.nodes[0].admin, "/v1/snapshot", { method: "POST" });
    assert.equal(snapshot.status, 200, snapshot.text);
  });

  await step("deleting a third of the rooms, through any node, frees them", async () => {
    for (const [nth, room] of rooms.slice(0, Math.ceil(rooms.length / 3)).entries()) {
      const response = await http(cluster.nodes[nth % 3].admin, `/v1/rooms/${room}`, { method: "DELETE" });
      assert.equal(response.status, 200, response.text);
    }
    await servesAgain(cluster);
  });

  await step("a restart with a lower retention frees them", async () => {
    await fill(cluster, "second");
    await Promise.all(cluster.nodes.map((node) => node.kill9()));
    for (const node of cluster.nodes) Object.assign(node, { env: { MOIM_HISTORY_SIZE: "10" } }).start();
    await eventually("the rooms are trimmed", async () => (await cluster.list(cluster.nodes[0], "/v1/rooms", "rooms")).every(({ entries }) => entries <= 10));
    await servesAgain(cluster);
  });
}));
