// The package and the nodes of a release work with those of this version, and either can be upgraded first.
import test from "node:test";
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readdirSync, renameSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import { BIN } from "./harness/cluster.mjs";
import { upgrade } from "./harness/in_place.mjs";
import { skipWithoutRelease, unpack } from "./harness/releases.mjs";
import { withWorkers } from "./workers/harness.mjs";
import { assertEndings } from "./workers/moves.mjs";

/// The first release with workers.
const RELEASE = "a7cd9a8";
const skip = skipWithoutRelease(RELEASE);

function unpackPackage(program, folder) {
  const vendor = join(folder, "vendor");
  execFileSync(program, ["worker", "package", vendor]);
  execFileSync("tar", ["-xf", readdirSync(vendor)[0]], { cwd: vendor });
  return join(vendor, "package");
}

/// Starts the cluster's one node as the release. Returns the release's program.
async function startRelease(cluster) {
  const [node] = cluster.nodes;
  const released = unpack(RELEASE, cluster.folder);
  node.bin = join(cluster.folder, "moim");
  symlinkSync(released, node.bin);
  node.start();
  await cluster.ready(node);
  return released;
}

function upgradeToThisVersion(node) {
  symlinkSync(BIN, `${node.bin}.new`);
  renameSync(`${node.bin}.new`, node.bin);
  return upgrade(node);
}

for (const first of ["nodes", "package"]) {
  test(
    `workers keep their clients if the ${first} of a release are replaced first`,
    { skip },
    withWorkers({ nodes: 1, start: false }, async ({ app, cluster }) => {
      const [node] = cluster.nodes;
      const releasedPackage = unpackPackage(await startRelease(cluster), cluster.folder);
      let worker = await app.start("chat", { recovery: {}, package: releasedPackage });
      const client = await app.connect();
      await client.request("login", { user: "ada" });

      const said = [];
      const history = ["new"];
      async function chatAndRecover() {
        await client.drop();
        await client.reconnect();
        history.push("lost", "recovered");
        await client.request("say", said.push(`ada:${said.length + 1}`));
        assert.deepEqual([await client.received("said", said.length), client.history], [said, history]);
      }
      const replace = {
        async nodes() {
          await upgradeToThisVersion(node);
          await app.inPhase(worker, "ready");
          if (first === "nodes") await node.logged(/its package is too old to apply the cors option\. Set origins/);
        },
        async package() {
          worker = await app.deploy(worker, { package: undefined });
          if (first === "nodes") return;
          // The released node may have `origins`, so the page gets in.
          await app.connect("/", { transports: ["polling"], extraHeaders: { origin: "https://other.example" } });
          await worker.logged('"https://other.example" has connected, although the cors option does not allow it');
        },
      };
      for (const part of [first, first === "nodes" ? "package" : "nodes"]) {
        await replace[part]();
        await chatAndRecover();
      }
      worker = await app.deploy(worker);
      await chatAndRecover();
      // A rollback of the package keeps the clients too.
      worker = await app.deploy(worker, { package: releasedPackage });
      await client.request("count");
      await chatAndRecover();
    }),
  );
}

for (const part of ["nodes", "package"]) {
  test(
    `refusals, io.local and serverSideEmit work with the ${part} of a release`,
    { skip },
    withWorkers({ nodes: 1, auth: null, start: false }, async ({ app, cluster }) => {
      const released = await startRelease(cluster);
      const config = part === "package" ? { package: unpackPackage(released, cluster.folder) } : {};
      if (part === "package") await upgradeToThisVersion(cluster.nodes[0]);
      const worker = await app.start("refusals", { ...config, isExpired: true });
      const refused = app.client("/app", { query: { by: "allowRequest" } });
      await refused.refused();
      app.setFlag(worker.name);
      await refused.connected();

      await app.reset();
      await app.start("cluster_calls", { recovery: {} });
      const client = await app.connect();
      const peer = await app.start("cluster_calls", { ...config, recovery: {} });
      assert.deepEqual(await client.request("calls"), { sockets: 1, ids: 1, workers: [peer.name], acks: [] });
      await client.request("emit", client.id);
      assert.deepEqual(
        [await client.received("heard", 2), peer.lines("note")],
        [
          ["local", "all"],
          ["first", "second"],
        ],
      );
    }),
  );
}

test(
  "handover has a gap on the nodes of a release, and none after their upgrade in place",
  { skip },
  withWorkers({ nodes: 1, start: false }, async ({ app, cluster }) => {
    await startRelease(cluster);
    let worker = await app.start("handover", { recovery: {} });
    const clients = await app.connectToAllNodes();
    await Promise.all(clients.map((client) => client.request("fill")));
    const describe = () => Promise.all(clients.map(async (client) => (await client.request("describe")).state));
    const states = await describe();

    async function deploy({ gap }) {
      const old = worker;
      worker = await app.deploy(old);
      assert.deepEqual(await describe(), states);
      assert.equal(old.log().includes("a node is too old to pass clients directly to the next worker"), gap);
      for (const { id, history } of clients) {
        assert.deepEqual(
          [history, worker.lines(`restore ${id}`).map((line) => JSON.parse(line).gap)],
          [["new"], [gap]],
        );
        await assertEndings(old, id, ["onRelease"]);
      }
      return old;
    }

    await deploy({ gap: true });
    await upgradeToThisVersion(cluster.nodes[0]);
    await app.inPhase(worker, "ready");
    const old = await deploy({ gap: false });
    assert.deepEqual(await app.stopOf(old), { moved: 2, moved_with_gap: 0, reconnected: {} });
  }),
);
