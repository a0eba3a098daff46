// A member without `join` that starts with an empty folder founds a cluster of its own. It serves nobody once its former cluster
// calls, and no other node is stopped that way.
import test from "node:test";
import assert from "node:assert/strict";
import { renameSync, rmSync, utimesSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client } from "../harness/client.mjs";
import { BIN, withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { stayed } from "../harness/in_place.mjs";
import { Proxy } from "../harness/proxy.mjs";
import { releases, sampleOf, skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { newSecret } from "../harness/tokens.mjs";
import { eventually } from "../harness/wait.mjs";

const post = (node, path, body) => http(node.admin, path, { method: "POST", body });
const textsOf = async (cluster, node) =>
  (await cluster.admin(node, "/v1/rooms/lobby/messages")).messages.flatMap(({ text }) => text ?? []);
const warningsOf = async (cluster, node) =>
  (await cluster.admin(node, "/v1/cluster")).nodes.find(({ name }) => name === node.name).warnings.join();
const hasThreeVoters = (cluster, via) =>
  eventually("three voters", async () => (await cluster.admin(via, "/v1/nodes")).voters === 3);
const yields = (node) =>
  eventually(
    `${node.name} yields`,
    async () => (await http(node.admin, "/readyz?verbose")).text.match(/^elsewhere: (.*)$/m)?.[1],
  );

/// Starts `node` without `join` on a folder that is not its own.
function startOn(node, folder) {
  Object.assign(node, { bin: BIN, join: [], data: join(node.cluster.folder, folder) });
  node.start();
}

/// Starts the first node on another folder while the others are down, and returns a client that has written a message there.
async function serveAlone(cluster, folder) {
  const [first] = cluster.nodes;
  await Promise.all(cluster.nodes.map((node) => node.kill9()));
  startOn(first, folder);
  await cluster.ready(first);
  const client = await Client.ready(first.url, { user: "ada" });
  await client.ok("join", "lobby");
  await client.ok("message", { room: "lobby", text: "alone" });
  return client;
}

test(
  "the first node of a grown cluster yields when it returns on another folder, and its advice works",
  withCluster(
    { start: false, encrypted: true, settings: { "workers.namespaces": "/app" } },
    async ({ cluster, step, cleanup }) => {
      const [first, second, third] = cluster.nodes;
      first.join = [];
      first.start();
      await cluster.ready(first);
      assert.equal(await warningsOf(cluster, first), "");
      [second, third].forEach((node) => node.start());
      await hasThreeVoters(cluster, first);
      await cluster.allReady();

      await step("the status warns of the member without join, and still passes", async () => {
        await moim(["status", "--check-all", ...adminOf(second)]);
        const status = await moim(["status", ...adminOf(second)]);
        assert.deepEqual(status.match(/^\w+(?=: join names no other node)/gm), [first.name]);
      });

      await step("it yields on a wrong folder, and is a member again on its own", async () => {
        await first.term();
        startOn(first, "typo");
        assert.match(await yields(first), /typo is the wrong data directory.*--join.*moim node replace node1/);
        assert.deepEqual(await first.term(), { code: 0, signal: null });
        startOn(first, first.name);
        await cluster.ready(first);
        await cluster.stateHashes();
      });

      await step(
        "it has served while the others were down: its clients move, and it keeps its data and accepts no more",
        async () => {
          const direct = await serveAlone(cluster, "empty");
          const balancer = await Proxy.start({ target: first.client });
          cleanup(() => balancer.close());
          const balanced = await Client.ready(balancer.url, { user: "bob" });
          balancer.target = second.client;
          [second, third].forEach((node) => node.start());
          await yields(first);
          assert.equal((await post(first, "/v1/rooms/lobby/messages", { text: "late" })).status, 503);
          assert.equal((await post(first, "/v1/users/eve/ban", {})).status, 503);
          assert.equal((await post(first, "/v1/emit", { rooms: ["lobby"], event: "notice" })).status, 503);
          const link = await http(first.admin, "/v1/workers/link", {
            headers: { connection: "upgrade", upgrade: "moim-worker/1" },
          });
          assert.match(link.text, /serves no clients/);
          for (const path of ["/v1/backup", "/v1/nodes"])
            assert.match((await http(first.admin, path)).text, /serves no clients/);
          await cluster.ready(second);
          assert.match(
            await moim(["status", "--json", "--admin", `${first.admin},${second.admin}`]),
            /"node": "node2"/,
          );
          assert.equal((await balanced.waitReady(2)).node, second.name);
          await eventually("it is refused when it reconnects", () => direct.outages[0]?.attempts > 1);
          assert.deepEqual([direct.readies.length, direct.finals], [1, []]);
          assert.deepEqual(await textsOf(cluster, first), ["alone"]);
        },
      );

      await step(
        "it still serves nobody after a restart without any call, until the claim's file is deleted",
        async () => {
          await Promise.all(cluster.nodes.map((node) => node.term()));
          assert.doesNotMatch(first.log(), /took longer than drain.deadline/);
          first.start();
          const [, file] = (await yields(first)).match(/delete (\S+) and start it/);
          await first.term();
          renameSync(file, `${file}.kept`);
          first.start();
          await cluster.ready(first);
          await first.term();
          renameSync(`${file}.kept`, file);
        },
      );

      await step("it replaces the lost member with an empty folder and join", async () => {
        renameSync(first.data, `${first.data}.away`);
        first.join = cluster.join;
        cluster.nodes.forEach((node) => node.start());
        await eventually("it has joined", async () => (await cluster.admin(second, "/v1/nodes")).nodes.length === 4);
        await eventually("it has caught up, and replaces the member", () =>
          moim(["node", "replace", first.name, ...adminOf(second)]),
        );
        await cluster.allReady();
        await cluster.stateHashes();
        assert.equal(await warningsOf(cluster, first), "");
      });
    },
  ),
);

test(
  "a cluster with another secret stops no node, and an established node only warns",
  withCluster({ encrypted: true }, async ({ cluster, step }) => {
    const [first, ...others] = cluster.nodes;
    const secret = join(cluster.folder, "other.secret");
    writeFileSync(secret, newSecret());
    first.env = { MOIM_CLUSTER_SECRET_FILE: secret };
    const client = await serveAlone(cluster, "own");
    others.forEach((node) => node.start());

    await step("another secret", async () => {
      await first.logged(/a peer connection was refused: the cluster secrets differ/);
      await client.ok("message", { room: "lobby", text: "still here" });
      stayed(client);
      assert.equal(await warningsOf(cluster, first), "");
    });

    await step("the same secret, an hour after the founding", async () => {
      first.env = {};
      const founded = new Date(Date.now() - 3_600_000);
      utimesSync(join(first.data, "lock"), founded, founded);
      await cluster.restart(first);
      await eventually("it warns", async () =>
        /has a member at this node's address.*keeps serving/.test(await warningsOf(cluster, first)),
      );
      await client.waitReady(2);
      await client.ok("message", { room: "lobby", text: "established" });
    });

    await step("a restart does not make a new cluster an established one", async () => {
      utimesSync(join(first.data, "lock"), new Date(), new Date());
      await first.kill9();
      first.start();
      await yields(first);
    });
  }),
);

test(
  "a node without a secret yields to a cluster without one",
  withCluster({}, async ({ cluster }) => {
    const [first] = cluster.nodes;
    await first.kill9();
    for (const path of [first.data, `${first.data}.cluster`]) rmSync(path, { recursive: true });
    startOn(first, first.name);
    await yields(first);
  }),
);

test("a node yields to a cluster of a released version", async (t) => {
  for (const release of sampleOf(releases)) {
    await t.test(
      release,
      { skip: skipWithoutRelease(release) },
      withCluster({ start: false, encrypted: true }, async ({ cluster }) => {
        const [first] = cluster.nodes;
        const bin = unpack(release, cluster.folder);
        for (const node of cluster.nodes) Object.assign(node, { bin }).start();
        await cluster.allReady();
        await first.kill9();
        startOn(first, "empty");
        await yields(first);
      }),
    );
  }
});
