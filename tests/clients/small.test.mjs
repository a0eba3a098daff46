// Short tests for faults that chat servers of this kind are known to have.
import test from "node:test";
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { Client, unique } from "./harness/client.mjs";
import { withCluster } from "./harness/cluster.mjs";
import { http } from "./harness/http.mjs";
import { Ledger, numbered } from "./harness/ledger.mjs";
import { publish } from "./harness/load.mjs";
import { Proxy } from "./harness/proxy.mjs";
import { Raw } from "./harness/raw.mjs";
import { eventually, sleep } from "./harness/wait.mjs";

/// A proxy in front of `node` for one client, which can be cut or moved to another node.
async function doorOf(node, cleanup) {
  const door = await Proxy.start({ target: node.client });
  cleanup(() => door.close());
  return door;
}

/// `count` clients in one new room and in the ledger. Client `i` connects to `url(i)`.
async function room(ledger, count, url) {
  const name = unique("room");
  const clients = [];
  for (let i = 0; i < count; i++) {
    const client = await Client.ready(url(i), { user: unique("user") });
    ledger.add(client.user, client);
    await client.ok("join", name);
    ledger.joined(client.user, name);
    clients.push(client);
  }
  return { name, clients };
}

test("a cluster from its first start to its stop", { timeout: 180_000 }, withCluster({ start: false, links: true }, async ({ cluster, step, cleanup }) => {
  const [one, two, three] = cluster.nodes;

  await step("a node that is not ready turns clients away, never with a final word", async () => {
    one.start();
    await eventually("live", async () => (await http(one.client, "/livez")).status === 200);
    const handshake = await http(one.client, "/socket.io/?EIO=4&transport=polling");
    assert.equal(handshake.status, 503);
    const early = new Client(one.url, { user: unique("early") });
    // The WebSocket is accepted and then closed. A refused one would look like a network that does not allow
    // WebSockets.
    await new Promise((resolve) => early.manager.once("close", resolve));
    two.start();
    three.start();
    await early.waitReady();
    assert.deepEqual(early.finals, []);
    await early.ok("join", unique("room"));
    assert.equal((await early.request("message", { room: "elsewhere", text: "1", mid: randomUUID() })).error.code, "not_member");
    early.close();
    await cluster.allReady();
  });

  await step("a link cut between CONNECT and ready leaves no ghost", async () => {
    // The commit takes at least 40 ms, so many cuts happen while CONNECT waits for it, and others just before and after.
    const leader = await cluster.leader();
    const [node] = cluster.others(leader);
    const links = cluster.linksOf(node);
    for (const link of links) link.delay(20);
    const clients = await Promise.all(Array.from({ length: 20 }, async (_, i) => {
      const door = await doorOf(node, cleanup);
      const client = new Client(door.url, { user: unique("cut") });
      await eventually("CONNECT said", () => client.connects.length > 0, { every: 1 });
      await sleep(6 * i);
      if (i % 2) door.link().reset(); // this one comes back
      else {
        door.link().cut(); // this one never does
        client.manager.reconnection(false);
      }
      return client;
    }));
    const stay = clients.filter((_, i) => i % 2);
    for (const client of stay) await client.waitReady();
    const users = new Set(clients.map(({ user }) => user));
    await eventually("only live sockets are attached", async () => {
      const rows = (await cluster.list(leader, "/v1/sids?consistency=linearizable", "sids")).filter(({ user }) => users.has(user));
      assert.ok(rows.every((row) => typeof row.attached === "boolean"), "a sid is attached or counting down");
      // A client that was `ready` before the cut may still be reconnecting, or has just returned with another id.
      const alive = stay.map((client) => client.socket.id);
      assert.ok(alive.every(Boolean), "all that come back are back");
      assert.deepEqual(rows.filter((row) => row.attached).map((row) => row.sid).sort(), alive.sort());
      return true;
    }, { every: 200 });
    for (const client of clients) assert.deepEqual(client.finals, []);
    for (const client of stay) await client.ok("join", unique("room")); // a live seat, not only a record of one
    for (const client of clients) client.close();
    for (const link of links) link.heal();
  });

  await step("a client that is at B while B is behind is recognised", async () => {
    const a = await cluster.leader();
    const [b] = cluster.others(a);
    const sender = await Client.ready(a.url, { user: unique("sender") });
    for (const isMember of [false, true]) {
      const door = await doorOf(a, cleanup);
      // B hears nothing from the leader until the client has asked for its session there.
      cluster.link(a, b).hold();
      const client = await Client.ready(door.url, { user: unique("mover") });
      if (isMember) {
        // The client also sends an offset. One that B has not applied yet must not be taken for an impossible one.
        const name = unique("room");
        for (const each of [client, sender]) await each.ok("join", name);
        const { id } = await sender.ok("message", { room: name, text: "1" });
        await client.next("message", (message) => message.id === id);
      }
      door.moveTo(b.client);
      await eventually("CONNECT said to B", () => client.connects.length === 2, { every: 1 });
      cluster.link(a, b).heal();
      const ready = await client.waitReady(2);
      assert.equal(ready.node, b.name);
      assert.equal(ready.recovered, true);
      assert.equal(ready.sid, client.readies[0].sid);
      assert.deepEqual(client.finals, []);
      client.close();
    }
  });

  await step("a long absence is replayed in one go", async () => {
    const ledger = new Ledger();
    const door = await doorOf(one, cleanup);
    const { name, clients } = await room(ledger, 2, (i) => (i ? two.url : door.url));
    const [away, sender] = clients;
    door.link().cut();
    // More packets than any queue between the player and a socket can hold.
    await Promise.all(Array.from({ length: 600 }, (_, n) => publish(ledger, sender.user, sender, name, `word ${n}`, { timeout: 60_000 })));
    door.moveTo(three.client);
    door.link().heal();
    await away.waitReady(2);
    await eventually("everything delivered", () => ledger.settled());
    assert.deepEqual(ledger.check(), []);
    assert.equal(away.readies.length, 2, "one reconnect was enough");
  });

  await step("a planned stop announces itself before it closes the transport", async () => {
    const door = await doorOf(one, cleanup);
    const client = await Client.ready(door.url, { user: unique("user") });
    const exit = one.term();
    const [announced, ...rest] = await client.next("moim:drain");
    assert.equal(typeof announced.within, "number");
    assert.ok(typeof rest.at(-1) !== "string", "it moves nobody's place");
    door.target = two.client;
    assert.equal((await client.waitReady(2)).recovered, true);
    const said = client.log.find(({ event }) => event === "moim:drain").at;
    assert.ok(said < client.outages[0].at, "said before, not after");
    assert.deepEqual(client.finals, []);
    assert.deepEqual(await exit, { code: 0, signal: null });
    one.start();
    await cluster.ready(one);
  });

  await step("SIGTERM to all three at once: exit 0 before the deadline, clients find them again", async () => {
    const clients = await Promise.all(cluster.nodes.map((node) => Client.ready(node.url, { user: unique("user") })));
    const exits = await Promise.all(cluster.nodes.map((node) => node.term()));
    for (const exit of exits) assert.deepEqual(exit, { code: 0, signal: null });
    for (const node of cluster.nodes) assert.ok(!node.log().includes("longer than drain.deadline"), node.name);
    for (const node of cluster.nodes) node.start();
    for (const client of clients) {
      assert.equal((await client.waitReady(2)).recovered, true);
      assert.deepEqual(client.finals, []);
    }
  });
}));

/// Bytes that the node keeps for clients because the kernel takes no more.
const queued = async (node) => Number((await http(node.admin, "/metrics")).text.match(/^moim_client_queue_bytes (\d+)$/m)[1]);

test("a volatile event on a busy socket does not change the client's offset", { timeout: 120_000 },
  withCluster({ settings: { "limits.queue-bytes": "64MiB", "history.bytes": "64MiB", "replay.bytes": "64MiB" } }, async ({ cluster, cleanup }) => {
    const [one, two] = cluster.nodes;
    const ledger = new Ledger();
    const door = await doorOf(one, cleanup);
    const { name, clients } = await room(ledger, 3, (i) => (i === 0 ? door.url : two.url));
    const [receiver, sender, typist] = clients;
    const typed = () => receiver.events("typing").length;
    const BODY = "x".repeat(50_000);
    const say = (count, body = "short") => Promise.all(Array.from({ length: count }, () => publish(ledger, sender.user, sender, name, body)));
    const type = () => typist.socket.emit("typing", { room: name });
    for (const [round, isHeld] of [false, true, false].entries()) {
      const before = typed();
      if (isHeld) {
        // The link is held until messages wait in the node. Only there can a volatile event fall behind messages that were
        // sent after it.
        door.link().hold();
        while ((await queued(one)) < 10 * BODY.length) await say(20, BODY);
        type();
        await say(20, BODY);
        door.link().heal();
        await eventually("typing", () => typed() > before, { every: 1 });
        door.link().reset();
      } else {
        // The link ends just after the client got the volatile event, in the middle of messages.
        const all = say(200);
        await eventually("typing", () => typed() > before || type(), { every: 5 });
        door.link().reset();
        await all;
      }
      await receiver.waitReady(round + 2);
    }
    await eventually("everything delivered", () => ledger.settled());
    assert.deepEqual(ledger.check(), []);
  }));

/// Records each change of a node's readiness, as a balancer sees it.
function watch(node) {
  const seen = [];
  let going = true;
  const look = async () => {
    const { status, text } = await http(node.client, "/readyz");
    const now = status === 200 ? "ready" : text.trim();
    if (going && seen.at(-1) !== now) seen.push(now);
  };
  (async () => {
    for (; going; await sleep(2)) await look().catch(() => {});
  })();
  return { stop: () => ((going = false), seen) };
}

test("a node that the others do not hear", { timeout: 180_000 },
  withCluster({ links: true, settings: { "node.timeout": "2s", "node.isolation": "4s" } }, async ({ cluster, step, cleanup }) => {
    for (const role of ["follower", "leader"]) {
      await step(`a ${role} cut off while clients talk to it: nothing is doubled or late when it heals`, async () => {
        const node = await cluster[role]();
        const [elsewhere, watching] = cluster.others(node);
        const ledger = new Ledger();
        const doors = [];
        for (let i = 0; i < 5; i++) doors.push(await doorOf(node, cleanup));
        const { name, clients } = await room(ledger, 6, (i) => (i < 5 ? doors[i].url : watching.url));
        const stays = await Raw.open(node.client);
        cleanup(() => stays.destroy());
        const user = unique("stays");
        const { sid, pid } = await stays.connect({ user });

        // Bytes are held and not lost. Everything that the node sends while it is cut off reaches the others later.
        for (const link of cluster.linksOf(node)) link.hold();
        const said = clients.slice(0, 5).flatMap((client) =>
          Array.from({ length: 20 }, (_, n) => publish(ledger, client.user, client, name, `word ${n}`, { timeout: 60_000 })));
        await eventually("it knows that it is cut off", async () => (await http(node.client, "/readyz")).status === 503);
        assert.equal(ledger.acked.size, 0, "a node that is cut off acknowledges nothing");
        for (const door of doors) door.moveTo(elsewhere.client);
        for (const client of clients.slice(0, 5)) await client.waitReady(2);
        await Promise.all(said);
        await eventually("the socket that stayed is closed", () => stays.closed);
        assert.ok(!stays.packets.some((packet) => /^4[14]/.test(packet)), "closed, without a final word");

        const balancer = watch(node);
        cleanup(balancer.stop);
        for (const link of cluster.linksOf(node)) link.heal();
        await cluster.ready(node);
        // What the node had held back would come before this client's message, which takes the same links.
        const back = await Client.ready(node.url, { user: unique("user") });
        await back.ok("join", name);
        await back.ok("message", { room: name, text: "the last" });
        await clients[5].next("message", ({ text }) => text === "the last");
        assert.equal(clients[5].messages(name).length, 101, "nothing comes late");
        await eventually("everything delivered", () => ledger.settled());
        assert.deepEqual(ledger.check(), []);
        await cluster.stateHashes();

        const again = await Raw.open(node.client);
        cleanup(() => again.destroy());
        assert.deepEqual(await again.connect({ user, pid }), { sid, pid }, "the client that stayed recovers too");
        const seen = balancer.stop();
        assert.deepEqual(seen.slice(seen.indexOf("ready")), ["ready"], `once it is ready it stays so: ${seen}`);
      });
    }

    await step("a paused node: its clients resume elsewhere, and it comes back without ghosts", async () => {
      const node = await cluster.leader();
      const [elsewhere] = cluster.others(node);
      const ledger = new Ledger();
      const door = await doorOf(node, cleanup);
      const { name, clients } = await room(ledger, 2, (i) => (i ? elsewhere.url : door.url));
      node.stop();
      await eventually("another leader", async () => {
        const leader = await cluster.leaderNow(elsewhere);
        return leader && leader !== node;
      });
      const tries = publish(ledger, clients[0].user, clients[0], name, numbered(1), { timeout: 30_000 });
      await eventually("it is on its way", () => clients[0].rawSent.at(-1).includes('"message"'));
      door.moveTo(elsewhere.client);
      assert.equal((await clients[0].waitReady(2)).recovered, true);
      await tries;
      node.cont();
      await cluster.ready(node);
      await publish(ledger, clients[1].user, clients[1], name, numbered(1));
      await eventually("everything delivered", () => ledger.settled());
      assert.deepEqual(ledger.check(), []);
      for (const { user } of clients) {
        const { sids } = await cluster.admin(node, `/v1/sids?consistency=linearizable&user=${user}`);
        assert.deepEqual(sids.map((row) => [row.attached, row.node]), [[true, elsewhere.name]]);
      }
      await cluster.stateHashes();
    });
  }));
