// Three disks that messages fill together, and that an operator empties again.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { mkdirSync, statSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { adminOf, moim } from "../harness/cli.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { eventually } from "../harness/wait.mjs";

/// Long messages in few rooms are the worst case: each checkpoint writes most of sled's leaves again.
const ROOMS = 6;

const post = (node, room) =>
  http(node.admin, `/v1/rooms/${room}/messages`, {
    method: "POST",
    body: { text: randomBytes(45_000).toString("base64") },
  });

/// Posts through all nodes until each disk is still full after a compaction. Returns the rooms that have messages.
async function fill(cluster, prefix) {
  const rooms = new Set();
  for (let n = 0; n < 200; n++) {
    const names = Array.from({ length: 2 * ROOMS }, (_, nth) => `${prefix}-${nth % ROOMS}`);
    const responses = await Promise.all(names.map((room, nth) => post(cluster.nodes[nth % 3], room)));
    for (const [nth, { status, text }] of responses.entries()) {
      assert.ok([200, 503].includes(status), text);
      if (status === 200) rooms.add(names[nth]);
    }
    if (responses.every(({ status }) => status === 200)) continue;
    await moim(["compact", ...adminOf(cluster.nodes[0])]);
    const reasons = await Promise.all(cluster.nodes.map(async (node) => (await http(node.admin, "/readyz")).text));
    const withSpace = cluster.nodes.find((_, nth) => !reasons[nth].includes("disk"));
    if (!withSpace) return [...rooms];
    // A full leader would wait half a minute before its next transfer.
    await http(withSpace.admin, "/v1/cluster/leader", { method: "POST", body: { node: withSpace.name } });
  }
  throw new Error("the disks do not fill");
}

async function servesAgain(cluster) {
  await cluster.allReady();
  for (const node of cluster.nodes)
    await eventually(`${node.name} takes a message`, async () => (await post(node, "lobby")).status === 200);
  await cluster.stateHashes();
}

/// A test body that gets nodes on disks of 64 MiB.
const withSmallDisks = (nodes, body) =>
  withCluster({ nodes, start: false, settings: { "history.size": 100_000 } }, async (given) => {
    for (const node of given.cluster.nodes) {
      const disk = join(given.cluster.folder, `${node.name}-disk`);
      mkdirSync(disk);
      if (spawnSync("mount", ["-t", "tmpfs", "-o", "size=64m", "tmpfs", disk]).status !== 0)
        return given.t.skip("needs root to mount small disks");
      given.cleanup(() => spawnSync("umount", ["--lazy", disk]));
      node.data = join(disk, "data");
      node.start();
    }
    await given.cluster.allReady();
    await body(given);
  });

test(
  "three full disks are emptied without a larger disk",
  withSmallDisks(3, async ({ cluster, step }) => {
    const rooms = await fill(cluster, "first");

    await step("each node refuses a message with the cause, and gives a backup and a snapshot", async () => {
      for (const node of cluster.nodes) {
        assert.match((await post(node, "lobby")).text, /disk\.stop/);
        await moim(["backup", join(cluster.folder, `${node.name}.backup`), ...adminOf(node)]);
      }
      const snapshot = await http(cluster.nodes[0].admin, "/v1/snapshot", { method: "POST" });
      assert.equal(snapshot.status, 200, snapshot.text);
    });

    await step("deleting half of the rooms, through any node, frees them", async () => {
      for (const [nth, room] of rooms.slice(0, Math.ceil(rooms.length / 2)).entries()) {
        const response = await http(cluster.nodes[nth % 3].admin, `/v1/rooms/${room}`, { method: "DELETE" });
        assert.equal(response.status, 200, response.text);
      }
      await servesAgain(cluster);
    });

    await step("a restart with a lower retention frees them", async () => {
      await fill(cluster, "second");
      await Promise.all(cluster.nodes.map((node) => node.kill9()));
      for (const node of cluster.nodes)
        Object.assign(node, { env: { MOIM_HISTORY_SIZE: "3", MOIM_HISTORY_BYTES: "1MiB" } }).start();
      await eventually("the rooms are trimmed", async () =>
        (await cluster.list(cluster.nodes[0], "/v1/rooms", "rooms")).every(({ entries }) => entries <= 3),
      );
      await servesAgain(cluster);
    });
  }),
);

test(
  "a lower limit that waits for history.grace is applied on full disks",
  withSmallDisks(3, async ({ cluster }) => {
    await fill(cluster, "first");
    await Promise.all(cluster.nodes.map((node) => node.kill9()));
    for (const node of cluster.nodes)
      Object.assign(node, { env: { MOIM_HISTORY_SIZE: "3", MOIM_HISTORY_GRACE: "1d" } }).start();
    const [node] = cluster.nodes;
    await node.logged(/history.size falls from 100000 to 3/);
    assert.match(await moim(["retention", "apply", ...adminOf(node)]), /history.size has fallen from 100000 to 3/);
    await eventually("the rooms are trimmed", async () =>
      (await cluster.list(node, "/v1/rooms", "rooms")).every(({ entries }) => entries <= 3),
    );
    await servesAgain(cluster);
  }),
);

/// Posts 7 MiB, and waits until the node has a reserve for them.
async function postBurst(node) {
  for (let n = 0; n < 120; n++) assert.equal((await post(node, `room-${n % ROOMS}`)).status, 200);
  await eventually("the reserve", () => statSync(join(node.data, "reserve-2")).size >= 10 * 2 ** 20);
}

function startOnFullDisk(node) {
  assert.notEqual(spawnSync("dd", ["if=/dev/zero", `of=${node.data}-other`, "bs=64k"]).status, 0);
  node.start();
}

async function deleteRooms(node) {
  await eventually(
    "a first deletion",
    async () => (await http(node.admin, "/v1/rooms/room-0", { method: "DELETE" })).status === 200,
  );
  for (let n = 1; n < ROOMS; n++)
    assert.equal((await http(node.admin, `/v1/rooms/room-${n}`, { method: "DELETE" })).status, 200);
}

test(
  "a disk that another file has filled still gives a backup and takes deletions",
  withSmallDisks(1, async ({ cluster }) => {
    const [node] = cluster.nodes;
    await postBurst(node);
    await eventually(
      "a checkpoint of the idle node",
      () => parseInt(spawnSync("du", ["-sm", join(node.data, "state")]).stdout) >= 5,
    );
    // A clean stop completes that checkpoint.
    await node.term();
    startOnFullDisk(node);
    await eventually("a backup", () => moim(["backup", join(cluster.folder, "backup"), ...adminOf(node)]));
    await deleteRooms(node);
    await servesAgain(cluster);
  }),
);

// A backup may be refused here, because the reserve may not hold both the checkpoint and a snapshot.
test(
  "a disk that another file has filled before the checkpoint still takes deletions",
  withSmallDisks(1, async ({ cluster }) => {
    const [node] = cluster.nodes;
    await postBurst(node);
    await node.kill9();
    startOnFullDisk(node);
    await deleteRooms(node);
    await servesAgain(cluster);
  }),
);
