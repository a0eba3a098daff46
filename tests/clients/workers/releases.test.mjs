// The package and the nodes of a release work with those of this version, and either can be upgraded first.
import test from "node:test";
import assert from "node:assert/strict";
import { renameSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import { BIN } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { upgrade } from "../harness/in_place.mjs";
import { listed, skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { unpackPackage, withWorkers } from "./support/harness.mjs";
import { RECONNECTED, assertEndings } from "./support/moves.mjs";

/// The first release with workers. It lacks the checks of origins and the moves in two phases.
const FIRST = "a7cd9a8";
const LAST_WITHOUT_LISTS = "b4b147f";
const NEWEST = listed.at(-1);
/// The nightly run also takes the releases between these.
const RELEASES = process.env.MOIM_TEST_NIGHTLY
  ? listed.slice(listed.indexOf(FIRST))
  : [FIRST, LAST_WITHOUT_LISTS, NEWEST];
const withEachRelease = (parts) => RELEASES.flatMap((release) => parts.map((part) => [release, part]));

/// Starts the cluster's one node as the release. Returns the release's program.
async function startRelease(cluster, release) {
  const [node] = cluster.nodes;
  const released = unpack(release, cluster.folder);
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

for (const [release, first] of withEachRelease(["nodes", "package"])) {
  test(
    `workers keep their clients if the ${first} of ${release} are replaced first`,
    { skip: skipWithoutRelease(release) },
    withWorkers({ nodes: 1, start: false }, async ({ app, cluster }) => {
      const [node] = cluster.nodes;
      const releasedPackage = unpackPackage(await startRelease(cluster, release), cluster.folder);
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
          if (first === "nodes" && release === FIRST)
            await node.logged(/its package is too old to apply the cors option\. Set origins/);
        },
        async package() {
          worker = await app.deploy(worker, { package: undefined });
          if (first === "nodes" || release !== FIRST) return;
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

for (const [release, part] of withEachRelease(["nodes", "package"])) {
  test(
    `refusals, io.local and serverSideEmit work with the ${part} of ${release}`,
    { skip: skipWithoutRelease(release) },
    withWorkers({ nodes: 1, auth: null, start: false }, async ({ app, cluster }) => {
      const released = await startRelease(cluster, release);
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
  "handover has a gap on the nodes of the first release, and none after their upgrade in place",
  { skip: skipWithoutRelease(FIRST) },
  withWorkers({ nodes: 1, start: false }, async ({ app, cluster }) => {
    await startRelease(cluster, FIRST);
    let worker = await app.start("handover", { recovery: { skipMiddlewares: false } });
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

for (const release of [LAST_WITHOUT_LISTS, NEWEST]) {
  test(
    `sockets move to and from the package of ${release}, and a failed move leaves no ghost`,
    { skip: skipWithoutRelease(release) },
    withWorkers({ nodes: 1, start: false }, async ({ app, cluster }) => {
      const released = { package: unpackPackage(await startRelease(cluster, release), cluster.folder) };
      let worker = await app.start("presence", released);
      const client = await app.connect("/", { auth: { user: "ada" } });
      for (const config of [{ package: undefined }, released]) worker = await app.deploy(worker, config);
      assert.deepEqual([await client.request("who"), client.history], [["ada"], ["new"]]);

      worker = await app.deploy(worker, { package: undefined, failure: "restore" });
      await client.hasHistory(...RECONNECTED);
      assert.deepEqual(await client.request("who"), ["ada"]);
      await worker.logged("The old worker may have run them too");
    }),
  );
}

test(
  "a node of an older release is named in the lists, because it cannot report its sockets",
  { skip: skipWithoutRelease(LAST_WITHOUT_LISTS) },
  withWorkers({ nodes: 2, start: false }, async ({ cluster }) => {
    const [current, old] = cluster.nodes;
    old.bin = unpack(LAST_WITHOUT_LISTS, cluster.folder);
    for (const node of cluster.nodes) node.start();
    await cluster.allReady();
    const emitted = await http(current.admin, "/v1/emit", { method: "POST", body: { all: true, event: "notice" } });
    for (const { unreachable } of [await cluster.admin(current, "/v1/state"), emitted.json])
      assert.deepEqual(unreachable, [old.name]);
  }),
);
