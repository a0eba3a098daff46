// Full disks: what still works on them, how an operator empties them, and the forecast that warns of them.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { mkdirSync, rmSync, statSync, statfsSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { CHROMIUM, startBrowser } from "../harness/browser.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { openDashboard } from "../harness/dashboard.mjs";
import { http } from "../harness/http.mjs";
import { stayed, upgrade } from "../harness/in_place.mjs";
import { eventually } from "../harness/wait.mjs";
import { Application } from "../workers/support/harness.mjs";

/// Long messages in few rooms are the worst case: each checkpoint writes most of sled's leaves again.
const ROOMS = 6;

const post = (node, room) =>
  http(node.admin, `/v1/rooms/${room}/messages`, {
    method: "POST",
    body: { text: randomBytes(45_000).toString("base64") },
  });

const metric = async (node, name) =>
  Number((await http(node.admin, "/metrics")).text.match(new RegExp(`^${name} (.*)$`, "m"))[1]);
const metricOfAll = (cluster, name) => Promise.all(cluster.nodes.map((node) => metric(node, name)));
const refusesMessages = (cluster) =>
  eventually("all nodes refuse", async () => (await metricOfAll(cluster, "moim_disk_full")).every(Boolean));

/// Posts through all nodes until messages are still refused after a compaction. Returns the rooms that have messages.
async function fill(cluster, prefix) {
  const rooms = new Set();
  for (let n = 0; n < 200; n++) {
    const names = Array.from({ length: 2 * ROOMS }, (_, nth) => `${prefix}-${nth % ROOMS}`);
    const responses = await Promise.all(names.map((room, nth) => post(cluster.nodes[nth % 3], room)));
    for (const [nth, { status, text }] of responses.entries()) {
      assert.ok([200, 503, 507].includes(status), text);
      if (status === 200) rooms.add(names[nth]);
    }
    if (responses.every(({ status }) => status === 200)) continue;
    await moim(["compact", ...adminOf(cluster.nodes[0])]);
    if ((await metricOfAll(cluster, "moim_disk_full")).every(Boolean)) return [...rooms];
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
const withSmallDisks = (nodes, body, settings = { "history.size": 100_000, "history.grace": "0s" }) =>
  withCluster({ nodes, start: false, settings }, async (given) => {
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

    await step("each node is ready and admits a user", async () => {
      await cluster.allReady();
      for (const node of cluster.nodes) await Client.ready(node.url, { user: "ada" });
    });

    await step("each node refuses a message, and gives a backup and a snapshot", async () => {
      for (const node of cluster.nodes) {
        const { status, json } = await post(node, "lobby");
        assert.deepEqual([status, json.error.code], [507, "disk_full"]);
        await moim(["backup", join(cluster.folder, `${node.name}.backup`), ...adminOf(node)]);
      }
      const snapshot = await http(cluster.nodes[0].admin, "/v1/snapshot", { method: "POST" });
      assert.equal(snapshot.status, 200, snapshot.text);
    });

    await step("a rolling restart passes, and the nodes do not forget that their disks are full", async () => {
      await moim(["rolling-restart", "--in-place", "--watch", "0", ...adminOf(cluster.nodes[0])], { timeout: 120_000 });
      await refusesMessages(cluster);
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

const fillerOf = (node) => `${node.data}-other`;

/// Lets another program's file take all but `free` bytes of the node's disk.
function fillWithFile(node, free) {
  const { bavail, bsize } = statfsSync(node.data);
  writeFileSync(fillerOf(node), Buffer.alloc(bavail * bsize - free), { flag: "a" });
}

const MIB = 2 ** 20;
/// Above `disk.stop` even without the reserve for a start, and far from the end of the disk.
const FULL = { settings: { "disk.warn": "50%", "disk.stop": "60%", can: "read" }, free: 12 * MIB };

const stepsAside = (node) =>
  eventually(`${node.name} is not ready`, async () => (await http(node.client, "/readyz")).text.includes("disk"));

async function assertRefused(client, event, payload) {
  const { error } = await client.request(event, payload);
  assert.deepEqual([error?.code, error?.retry], ["disk_full", false]);
}

test(
  "full disks stop only writing",
  withSmallDisks(
    3,
    async ({ cluster, step }) => {
      const first = await cluster.leader();
      const [second, third] = cluster.others(first);
      const ada = await Client.ready(second.url, { user: "ada" });
      await ada.ok("join", "lobby");
      const stored = { room: "lobby", text: "stored", mid: "one" };
      const { id } = await ada.ok("message", stored);

      await step("one full node steps aside, and no message is refused for good", async () => {
        fillWithFile(first, FULL.free);
        await eventually("another leader", async () => {
          const { error } = await ada.request("message", { room: "lobby", text: "meanwhile" });
          assert.notEqual(error?.code, "disk_full");
          return ![first, undefined].includes(await cluster.leaderNow(second));
        });
        await stepsAside(first);
        await ada.ok("message", { room: "lobby", text: "later" });
      });

      await step("with two full nodes, all are ready, and each refuses what would add data", async () => {
        fillWithFile(second, FULL.free);
        await refusesMessages(cluster);
        await cluster.allReady();
        const { applied } = await cluster.admin(third, "/v1/cluster");
        for (let n = 0; n < 50; n++) await assertRefused(ada, "message", { room: "lobby", text: "refused" });
        assert.ok((await cluster.admin(third, "/v1/cluster")).applied < applied + 50, "refusals stay out of the log");
        await assertRefused(ada, "join", "another");
        for (const node of cluster.nodes) assert.equal((await post(node, "lobby")).status, 507);
        const input = `${JSON.stringify({ room: "old", user: "ada", text: "imported", at: Date.now() - 1000 })}\n`;
        assert.match(await moim(["import", "-", ...adminOf(third)], { input, code: 1 }), /disks are full/);
        assert.match(await moim(["status", ...adminOf(third)]), /: messages are refused, because .*disk\.stop/);
      });

      fillWithFile(third, FULL.free);

      await step("users connect, recover and read, and the retry of a stored message gets its ack", async () => {
        const tab = await Client.ready(first.url, { user: "ada" });
        assert.deepEqual(tab.last.rooms, ["lobby"]);
        await tab.ok("join", "lobby");
        assert.equal((await tab.ok("history", { room: "lobby" })).messages.at(-1).text, "later");
        assert.equal((await tab.ok("message", stored)).id, id);
        await tab.ok("read", { room: "lobby", id });
        await ada.next("moim:read");
        tab.dropTransport();
        assert.equal((await tab.waitReady(2)).socketRecovered, true);
      });

      await step("operators upgrade in place, restart and compact", async () => {
        await upgrade(second);
        stayed(ada);
        for (const node of cluster.nodes) await cluster.restart(node);
        assert.equal((await ada.waitReady(2)).socketRecovered, true);
        await moim(["compact", ...adminOf(first)]);
        await assertRefused(ada, "message", { room: "lobby", text: "refused" });
      });

      await step("writing resumes when a majority has space, and no refused message was stored", async () => {
        for (const node of [first, second]) rmSync(fillerOf(node));
        await stepsAside(third);
        await eventually("a message", async () => (await ada.request("message", { room: "lobby", text: "again" })).ok);
        const { messages } = await ada.ok("history", { room: "lobby", limit: 2 });
        assert.deepEqual(
          messages.map(({ text }) => text),
          ["later", "again"],
        );
      });
    },
    FULL.settings,
  ),
);

test(
  "a worker's broadcasts are delivered on a full disk, but take no space",
  withSmallDisks(
    1,
    async ({ cluster, cleanup }) => {
      const [node] = cluster.nodes;
      const app = new Application(cluster);
      cleanup(() => app.close());
      await app.start("rooms", { recovery: { skipMiddlewares: false } });
      const [present, away] = [await app.connect("/app"), await app.connect("/app")];
      present.socket.emit("say", "stored");
      await away.received("said");
      await away.drop();
      fillWithFile(node, FULL.free);
      await refusesMessages(cluster);

      // Together they are larger than the free space.
      const broadcasts = 200;
      for (let sent = 1; sent <= broadcasts; sent++) {
        present.socket.emit("say", randomBytes(48_000).toString("base64"));
        await present.received("said", 1 + sent);
      }
      assert.ok((await metric(node, "moim_state_bytes")) < MIB);
      await away.reconnect();
      await away.hasHistory("new", "lost", "new");
      await present.drop();
      await present.reconnect();
      await present.hasHistory("new", "lost", "recovered");
      await moim(["backup", join(cluster.folder, "backup"), ...adminOf(node)]);
    },
    { ...FULL.settings, "workers.namespaces": "/app" },
  ),
);

test(
  "a single full node serves until only the space for a compaction is left",
  withSmallDisks(
    1,
    async ({ cluster }) => {
      const [node] = cluster.nodes;
      assert.equal((await post(node, "lobby")).status, 200);
      fillWithFile(node, FULL.free);
      await refusesMessages(cluster);
      const ada = await Client.ready(node.url, { user: "ada" });
      await ada.ok("join", { room: "lobby", only: "session" });

      await moim(["compact", ...adminOf(node)]);
      fillWithFile(node, 2.5 * MIB);
      await stepsAside(node);
      await assertRefused(ada, "join", { room: "another", only: "session" });
      assert.equal((await http(node.admin, "/v1/rooms/lobby", { method: "DELETE" })).status, 200);
      await moim(["compact", ...adminOf(node)]);

      rmSync(fillerOf(node));
      await servesAgain(cluster);
    },
    FULL.settings,
  ),
);

test(
  "steady growth is forecast, and a single burst is not",
  withSmallDisks(1, async ({ cluster, step, cleanup }) => {
    const [node] = cluster.nodes;
    const status = () => moim(["status", ...adminOf(node)]);
    const data = async () => (await cluster.admin(node, "/v1/cluster")).nodes[0].vitals.data;
    await eventually("the first sample", () => statSync(join(node.data, "size-history")));
    await postBurst(node);
    const { bytes } = await data();

    await step("a burst is shown without a warning, also after a restart", async () => {
      await cluster.restart(node);
      assert.match(await status(), /^data 6\.9 MiB, \+6\.9 MiB in the last day$/m);
      assert.doesNotMatch(await status(), /disk\.stop/);
      assert.equal(await metric(node, "moim_disk_time_left_seconds"), -1);
    });

    await step("1 MiB a day leaves four days on this disk, whatever the size of the files", async () => {
      await node.term();
      const samples = [5, 4, 3, 2, 1].map((days) => `${Date.now() - days * 86_400_000} ${bytes - days * MIB}\n`);
      writeFileSync(join(node.data, "size-history"), samples.join(""));
      node.start();
      await cluster.ready(node);
      assert.equal((await data()).days_left, 4);
      await moim(["compact", ...adminOf(node)]);
      assert.match(await status(), /^data 6\.9 MiB, \+(1\.0 MiB|1024 KiB) a day, disk space for 4 more days$/m);
      assert.match(await status(), /may reach disk\.stop within 5 days/);
      assert.equal(await metric(node, "moim_disk_time_left_seconds"), 4 * 86_400);
    });

    await step("the dashboard shows it, until the disk is enlarged", async (t) => {
      if (!CHROMIUM) return t.skip("needs chromium");
      const browser = await startBrowser();
      cleanup(() => browser.close());
      const { shows } = await openDashboard(browser, `127.0.0.1:${node.admin}`);
      await shows("#nodes", /per day\s*\+1 MiB\s*space for\s*4 days/);
      await shows("#problems", /may reach disk\.stop within 5 days/);
      assert.equal(spawnSync("mount", ["-o", "remount,size=256m", join(node.data, "..")]).status, 0);
      await shows("#nodes", /space for\s*3\d days/);
      await shows("#problems", /^(?!.*disk\.stop)/s);
    });
  }),
);
