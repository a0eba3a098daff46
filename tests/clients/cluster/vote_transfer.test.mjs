// The rules of `node.take-votes`: which nodes get a vote, when none moves, and how a group of such nodes begins.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { existsSync, mkdirSync, statfsSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, test } from "node:test";
import { Fleet, TAKE_VOTES, namesOf } from "../harness/fleet.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { freePort } from "../harness/ports.mjs";
import { skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { rollingRestart } from "../harness/rolling_restart.mjs";
import { eventually } from "../harness/wait.mjs";

const FAKETIME = ["x86_64", "aarch64"]
  .map((arch) => `/usr/lib/${arch}-linux-gnu/faketime/libfaketimeMT.so.1`)
  .find(existsSync);
/// The last release whose format level has neither vote transfers nor forgotten learners.
const RELEASE = "b4b147f";

/// Each `prepare` starts a node, and gives it its fault.
const UNFIT_NODES = {
  "a wrong clock": {
    skip: !FAKETIME && "needs faketime",
    reason: /wall clock/,
    prepare(node) {
      node.env = { LD_PRELOAD: FAKETIME, FAKETIME: "+1h", FAKETIME_DONT_FAKE_MONOTONIC: "1" };
      node.start();
    },
  },
  "a full disk": {
    skip: process.getuid() !== 0 && "needs root to mount a small disk",
    reason: /disk/,
    async prepare(node, { cluster, cleanup }) {
      const disk = join(cluster.folder, "disk");
      mkdirSync(disk);
      execFileSync("mount", ["-t", "tmpfs", "-o", "size=64m", "tmpfs", disk]);
      cleanup(() => execFileSync("umount", ["--lazy", disk]));
      node.data = join(disk, "data");
      node.start();
      await cluster.ready(node);
      const { bavail, bsize } = statfsSync(disk);
      writeFileSync(join(disk, "filler"), Buffer.alloc(bavail * bsize - (1 << 20)));
    },
  },
};

const withFleet = (options, body) =>
  withCluster(options, (context) => body({ ...context, fleet: new Fleet(context.cluster) }));

async function startAll(cluster, nodes) {
  for (const node of nodes) node.start();
  await Promise.all(nodes.map((node) => cluster.ready(node)));
}

async function say(node, texts) {
  const ada = await Client.ready(node.url, { user: "ada" });
  await ada.ok("join", "lobby");
  for (const text of texts) await ada.ok("message", { room: "lobby", text });
  const { messages } = await ada.ok("history", { room: "lobby" });
  ada.close();
  return messages.map(({ text }) => text);
}

describe("votes", () => {
  for (const count of [0, 1, 2]) {
    test(
      `three voters that stop at once move as many votes as there are spares: ${count}`,
      withFleet({}, async ({ cluster, fleet }) => {
        const old = fleet.running;
        const [canary] = await fleet.launch(1, {});
        const spares = await fleet.launch(count);
        await fleet.terminate(old);
        const voters = await fleet.members("voter", canary);
        assert.equal(voters.length, 3);
        assert.deepEqual(
          voters.filter((name) => !namesOf(old).includes(name)),
          namesOf(spares),
        );
        const warned = old.filter((node) => /WARN.*loses the quorum/.test(node.log()));
        if (count < 2) assert.ok(warned.length >= 2 - count, "the voters that end the quorum say so");
        else assert.deepEqual(namesOf(warned), []);
        await startAll(cluster, old);
        await fleet.takesWrites(canary);
      }),
    );
  }

  test(
    "a cluster with spares starts again after a full stop",
    withFleet({}, async ({ cluster, fleet, step }) => {
      await fleet.launch(2);
      const all = fleet.running;
      const stops = {
        "all at once": () => fleet.terminate(all),
        "one by one": async () => {
          for (const node of all) await fleet.terminate([node]);
        },
      };
      for (const [name, stop] of Object.entries(stops)) {
        await step(name, async () => {
          await say(all[0], [name]);
          await stop();
          for (const node of all) assert.doesNotMatch(node.log(), /drain\.deadline/);
          await startAll(cluster, all);
          assert.equal((await say(all[4], [])).at(-1), name);
        });
      }
    }),
  );

  test(
    "a new node with a stopped voter's name takes its vote, and the old disk can come back",
    withFleet({}, async ({ cluster, fleet }) => {
      const [old, ...others] = fleet.running;
      await fleet.terminate([old]);
      const namesake = Object.assign(await fleet.create(), { name: old.name });
      namesake.start();
      await cluster.ready(namesake);
      await eventually("one node has the name", async () => (await fleet.members("learner")).length === 0);
      await eventually("the token is free", async () => (await cluster.admin(others[0], "/v1/cluster")).drain === null);
      await moim(["drain", old.name, ...adminOf(others[0])]);
      await fleet.terminate([namesake]);

      Object.assign(old, { join: [], addresses: { join: cluster.join.join(), ...TAKE_VOTES } });
      await startAll(cluster, [old]);
      await fleet.terminate([others[0]]);
      await fleet.takesWrites(old);
    }),
  );

  test(
    "stopping voters wait for new nodes that are not ready yet",
    withFleet({}, async ({ fleet }) => {
      const old = fleet.running;
      const next = [await fleet.create(), await fleet.create()];
      for (const node of next) node.start();
      await eventually("both have joined", async () => (await fleet.members("learner")).length === 2);
      await fleet.terminate(old);
      await fleet.takesWrites(next[0]);
      const { deploy } = await fleet.cluster.admin(next[0], "/v1/cluster");
      assert.equal(deploy.partial, true, "only one of them had the drain token");
      assert.deepEqual([...deploy.nodes, ...deploy.uncounted].sort(), namesOf(old));
    }),
  );

  test(
    "a voter that is cut off becomes a learner with its data, and its vote does not come back",
    withFleet({ links: true }, async ({ cluster, fleet }) => {
      const cut = await cluster.follower();
      const [spare] = await fleet.launch(1);
      // Only the links to the node are cut, so it can still send.
      const links = cluster.others(cut).map((other) => cluster.link(other, cut));
      for (const link of links) link.cut();
      await fleet.hasVoters(cluster.others(cut), spare);
      await say(spare, ["meanwhile"]);
      for (const link of links) link.heal();
      await cluster.ready(cut);
      assert.deepEqual(await say(cut, []), ["meanwhile"]);
      assert.deepEqual(await fleet.members("learner", cut), [cut.name]);
    }),
  );

  for (const [name, { skip, prepare, reason }] of Object.entries(UNFIT_NODES)) {
    test(
      `a node with ${name} gets no vote`,
      { skip },
      withFleet({}, async ({ cluster, fleet, cleanup }) => {
        const [old, ...others] = fleet.running;
        const unfit = await fleet.create();
        await prepare(unfit, { cluster, cleanup });
        await fleet.isUnready(unfit, reason);
        await eventually("the leader knows it", async () => {
          return /once it is healthy/.test((await cluster.admin(old, `/v1/nodes/${unfit.name}`)).note);
        });
        await fleet.terminate([old]);
        // The healthy node starts later, so the unfit one would have been first.
        const [healthy] = await fleet.launch(1);
        await fleet.hasVoters([healthy, ...others]);
      }),
    );
  }

  test(
    "a node that has withdrawn takes a vote, because its log is sound",
    withFleet({}, async ({ cluster, fleet }) => {
      const [old, ...others] = fleet.running;
      const keys = `http://127.0.0.1:${await freePort()}/keys`;
      const jwt = { auth: "jwt", "jwt-keys": keys, "jwt-issuer": "login", "rights-rooms": "*" };
      const spare = await fleet.create({ ...TAKE_VOTES, ...jwt });
      spare.start();
      await eventually("it is a spare", async () =>
        /it is a spare/.test((await cluster.admin(old, `/v1/nodes/${spare.name}`)).note),
      );
      await eventually("it has withdrawn", async () => /cannot_admit/.test((await http(spare.client, "/readyz")).text));
      await fleet.terminate([old]);
      await fleet.hasVoters([spare, ...others]);
    }),
  );

  test(
    "a lower history limit of the new nodes waits for their grace period",
    withFleet({}, async ({ cluster, fleet }) => {
      const old = fleet.running;
      await say(old[0], ["one", "two", "three"]);
      const [next] = await fleet.launch(3, { ...TAKE_VOTES, "history-size": 1 });
      await fleet.terminate(old);
      await eventually("the fall is announced", async () =>
        /history\.size/.test(await moim(["status", ...adminOf(next)])),
      );
      await cluster.ready(next);
      assert.deepEqual(await say(next, ["four"]), ["one", "two", "three", "four"]);
    }),
  );

  test(
    "no vote moves beside a version without vote transfers, and a waiting node does not block its upgrade",
    { skip: skipWithoutRelease(RELEASE) },
    withFleet({ start: false }, async ({ cluster, fleet }) => {
      const old = [...cluster.nodes];
      old[0].bin = unpack(RELEASE, cluster.folder);
      await startAll(cluster, old);
      const spare = await fleet.create();
      spare.start();
      await fleet.isUnready(spare, /upgrade or remove node1$/m);
      await fleet.terminate([old[1]]);
      await fleet.takesWrites(spare);
      await fleet.hasVoters(old, spare);

      await startAll(cluster, [old[1]]);
      assert.match(await moim(["status", "--check-all", ...adminOf(spare)], { code: 1 }), /cannot take a vote/);
      for (const via of [old[0], spare]) {
        const plan = await moim(["rolling-restart", "--in-place", "--dry-run", ...adminOf(via)]);
        assert.match(plan, /^plan: upgrade 3 nodes.*node4 waits for this upgrade/s);
      }
      const { pid } = spare;
      await rollingRestart(cluster, "--watch", "0");
      assert.equal(spare.pid, pid);
      await cluster.ready(spare);
    }),
  );

  for (const isRestored of [false, true]) {
    test(
      `a group waits for a seed, and then takes over its cluster (${isRestored ? "restored" : "new"})`,
      withFleet({ nodes: 1 }, async ({ cluster, fleet }) => {
        const [seed] = cluster.nodes;
        await say(seed, ["first"]);
        const group = [await fleet.create(), await fleet.create(), await fleet.create()];
        const backup = join(cluster.folder, "backup");
        await moim(["backup", backup, ...adminOf(seed)]);
        await fleet.terminate([seed]);
        const addresses = cluster.nodes.map(({ peer }) => `127.0.0.1:${peer}`).join();
        for (const node of group) node.addresses.join = addresses;
        for (const node of group) node.start();
        for (const node of group) await fleet.isUnready(node, /waiting for a cluster to join/);

        seed.data = join(cluster.folder, "seed");
        if (isRestored) await moim(["restore", backup, "--data", seed.data]);
        seed.start();
        for (const node of group) await cluster.ready(node);
        await fleet.terminate([seed]);
        await fleet.hasVoters(group);
        assert.deepEqual(await say(group[0], ["second"]), isRestored ? ["first", "second"] : ["second"]);
      }),
    );
  }

  test("settings with which a group could lose data are refused", async () => {
    const check = (...flags) =>
      moim(["config", "check", "--auth=open", "--node-take-votes=true", ...flags], { code: 2 });
    assert.match(await check(), /needs --join/);
    assert.match(await check("--join=a:1,b:1,c:1", "--expect=3"), /remove --expect/);
  });
});
