// Three nodes of a released version become this one under load: two of them, those two back again, then all. A released
// version that is not there cannot be tried, and the test says so.
import test from "node:test";
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { Client, unique } from "./harness/client.mjs";
import { BIN, withCluster } from "./harness/cluster.mjs";
import { Haproxy } from "./harness/haproxy.mjs";
import { http } from "./harness/http.mjs";
import { Load } from "./harness/load.mjs";
import { Proxy, firstBytes } from "./harness/proxy.mjs";
import { releases, skipWithoutRelease, unpack } from "./harness/releases.mjs";
import { rollingRestart } from "./harness/rolling_restart.mjs";
import { newSecret } from "./harness/tokens.mjs";
import { eventually } from "./harness/wait.mjs";

/// The level from which clients can react to messages.
const ABILITIES_LEVEL = 6;
const MUTES_LEVEL = 21;
const WARNING = /no node can go back/;

/// A TLS connection begins with 0x16.
const form = async (socket) => ((await firstBytes(socket, (bytes) => bytes.length > 0))[0] === 0x16 ? "tls" : "plain");

/// Starts three nodes of the released version `bin`, with a proxy on each peer port that tells encrypted links from plain ones.
async function startRelease(cluster, bin) {
  const secret = join(cluster.folder, "secret");
  writeFileSync(secret, newSecret());
  cluster.settings = { "cluster-secret-file": secret };
  for (const node of cluster.nodes) {
    node.proxy = await Proxy.start({ target: node.peer, classify: form });
    cluster.proxies.push(node.proxy);
    node.advertised = node.proxy.port;
  }
  cluster.join = cluster.nodes.map((node) => `127.0.0.1:${node.advertised}`);
  for (const node of cluster.nodes) {
    node.bin = bin;
    node.start();
  }
  await cluster.allReady();
}

/// Everything that one client reads of a room. Offsets and counts of connections are not part of it.
async function read(node, user, room) {
  const client = await Client.ready(node.url, { user });
  const { messages } = await client.ok("history", { room });
  const { users } = await client.ok("users", room);
  const { rooms } = await client.ok("rooms");
  client.close();
  return { messages, users: users.map(({ user }) => user), rooms };
}

/// Transfers the leadership to `node`, kills it, and starts it again once the others have elected a leader.
async function killAsLeader(cluster, node, balancer) {
  const [witness] = cluster.others(node);
  await eventually(`${node.name} leads`, async () => {
    const leader = await cluster.leader(witness);
    if (leader !== node) await http(leader.admin, "/v1/cluster/leader", { method: "POST", body: { node: node.name } });
    return leader === node;
  });
  await node.kill9();
  await eventually("another node leads", async () => (await cluster.leader(witness)) !== node);
  node.start();
  await cluster.allReady();
  await balancer.sees(node);
}

for (const release of releases) {
  test(`an upgrade from ${release}, also halfway and back, loses nothing`, { skip: skipWithoutRelease(release) },
    withCluster({ start: false }, async ({ cluster, t, cleanup }) => {
      const old = unpack(release, cluster.folder);
      await startRelease(cluster, old);
      const [first, second, third] = cluster.nodes;

      const [user, room] = [unique("keeper"), unique("kept")];
      const keeper = await Client.ready(first.url, { user });
      await keeper.ok("join", room);
      for (let n = 0; n < 20; n++) await keeper.ok("message", { room, text: `message ${n}`, mid: unique("mid") });
      keeper.close();
      const written = await read(first, user, room);
      assert.equal(written.messages.length, 20);

      const haproxy = await Haproxy.start(cluster, { mode: "http" });
      cleanup(() => haproxy.close());
      const load = await Load.start({ urls: [haproxy.url], clients: 12, rooms: 4, rate: 20 });
      cleanup(() => load.close());

      const restart = (node, bin) => {
        node.bin = bin;
        return cluster.restart(node, [haproxy]);
      };
      for (const node of [first, second]) await restart(node, BIN);
      await cluster.stateHashes();
      const mixed = await cluster.admin(first, "/v1/cluster");
      const highest = ({ name }) => mixed.nodes.find((node) => node.name === name).max_level;
      assert.deepEqual(await read(first, user, room), written, "the released data folder opens whole");
      const early = await Client.ready(first.url, { user });
      if (highest(third) < ABILITIES_LEVEL) {
        const { error } = await early.request("react", { room, id: written.messages[0].id, emoji: "👍" });
        assert.deepEqual([early.last.can, error.code, error.retry], [undefined, "unavailable", true], "abilities wait for the last node");
      } else assert.deepEqual(early.last.can, ["react", "read"]);
      // A node's uptime is known only through a request to it, and the released node knows that request in another encoding.
      for (const node of [first, third]) {
        await eventually(`${node.name} gets a response from each node`, async () => {
          const { nodes } = await cluster.admin(node, "/v1/cluster");
          return nodes.every(({ uptime }) => Number.isInteger(uptime));
        });
      }
      early.close();
      const mute = (node) => http(node.admin, `/v1/users/${user}/mute`, { method: "POST", body: { room } });
      if (highest(third) < MUTES_LEVEL) {
        for (const { text } of await Promise.all([mute(first), http(first.admin, `/v1/rooms/${room}/data`)]))
          assert.match(text, /needs a newer version of moim on/, "no mute and no ETag beside a node that would ignore them");
      }
      // A leader of each version dies, first with one released node in the cluster and then with two.
      for (const node of [first, third]) await killAsLeader(cluster, node, haproxy);
      await restart(first, old);
      for (const node of [third, second]) await killAsLeader(cluster, node, haproxy);
      await restart(second, old);
      await cluster.stateHashes();

      const said = (await rollingRestart(cluster)).trimEnd().split("\n");
      await cluster.allReady();
      await eventually("no plain link is left", () => cluster.nodes.every(({ proxy }) => proxy.link("plain").pairs.size === 0));
      const wrong = await load.finish({ demand: { reconnects: load.members.length } });
      t.diagnostic(load.ledger.report());
      assert.deepEqual(wrong, []);
      await cluster.stateHashes();
      for (const node of cluster.nodes) assert.deepEqual(await read(node, user, room), written, node.name);

      // The leader raises the level a moment after the last node has started.
      await eventually("the cluster's level is the newest", async () => {
        const { level } = await cluster.admin(first, "/v1/cluster");
        return level === highest(first);
      });
      if (highest(first) === highest(third)) return assert.ok(!said.some((line) => WARNING.test(line)), "there is a way back");
      const restarts = said.flatMap((line, at) => (/: restarting$/.test(line) ? [at] : []));
      const warnings = said.flatMap((line, at) => (WARNING.test(line) ? [at] : []));
      assert.equal(restarts.length, 3, said.join("\n"));
      t.diagnostic(said[warnings[0]]);
      assert.ok(warnings.length === 1 && warnings[0] > restarts[1] && warnings[0] < restarts[2], said.join("\n"));

      // An operator goes back to the released version all the same. The released version ends, or the other nodes keep it out if
      // its newest checkpoint is older than the new level. Its data folder is as good as before.
      await third.term();
      third.bin = old;
      third.start();
      await eventually("the released version is refused", () => /(knows|only supports) levels \d+ to \d+/.test(third.log()));
      await third.kill9();
      third.bin = BIN;
      third.start();
      await cluster.ready(third);
      assert.deepEqual(await read(third, user, room), written);

      const late = await Client.ready(third.url, { user });
      const { id } = written.messages[0];
      assert.deepEqual(late.last.can, ["react", "read"]);
      assert.deepEqual((await late.ok("react", { room, id, emoji: "👍" })).reactions, { "👍": 1 }, "a released message takes a reaction");
      await late.ok("read", { room, id });
      assert.equal((await late.ok("rooms", { details: true })).rooms[0].read, id);
      assert.equal((await mute(third)).status, 200);
      assert.equal((await late.request("message", { room, text: "late" })).error.code, "muted");
    }),
  );
}
