// Upgrades in place: a node's process is replaced while its clients stay connected.
import test from "node:test";
import assert from "node:assert/strict";
import { copyFileSync, mkdirSync, readlinkSync, renameSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { Client, unique } from "./harness/client.mjs";
import { BIN, withCluster } from "./harness/cluster.mjs";
import { Haproxy } from "./harness/haproxy.mjs";
import { http } from "./harness/http.mjs";
import { AT_REST, LEFT, ask, logOf, stayed, upgrade } from "./harness/in_place.mjs";
import { Load } from "./harness/load.mjs";
import { PythonClient, missing } from "./harness/python.mjs";
import { Raw } from "./harness/raw.mjs";
import { eventually, sleep } from "./harness/wait.mjs";

const numbers = (client, room) => client.messages(room).map(({ text }) => text).filter(Number.isInteger);
const count = (length) => Array.from({ length }, (_, n) => n);

test("a node that is alone is upgraded, and its clients notice nothing",
  withCluster({ nodes: 1, start: false, settings: { namespaces: "/,/team/{name}", "text-type": "any" } }, async ({ cluster }) => {
    const [node] = cluster.nodes;
    node.bin = join(cluster.folder, "moim");
    copyFileSync(BIN, node.bin);
    node.start();
    await cluster.ready(node);
    const [pid, room] = [node.pid, unique("room")];
    const ada = await Client.ready(node.url, { user: "ada" });
    const team = await Client.ready(node.url, { user: "ada", ns: "/team/blue", manager: ada.manager });
    const bob = await Client.ready(node.url, { user: "bob", auth: { user: "bob", csr: false }, transports: ["polling", "websocket"] });
    const eve = await Client.ready(node.url, { user: "eve" });
    const clients = [ada, team, bob, eve];
    for (const client of clients) await client.ok("join", room);
    const sids = clients.map(({ socket }) => socket.id);
    await eventually("bob has a WebSocket", () => bob.manager.engine.transport.name === "websocket");

    // A deploy puts the new program in the place of the old one: the file is new, the path stays.
    copyFileSync(BIN, `${node.bin}.new`);
    renameSync(`${node.bin}.new`, node.bin);

    const sent = [];
    let said = 0;
    /// Ada says numbers in both namespaces, and eve sends a file. It is refused, but has to arrive as a whole.
    const talk = (times) => {
      for (let n = 0; n < times; n++, said++) for (const client of [ada, team]) sent.push(client.ok("message", { room, text: said }));
      const file = eve.request("message", { room, text: "a file", file: Buffer.alloc(900_000) });
      sent.push(file.then(({ error }) => assert.match(error.message, /binary/)));
    };

    // Two more clients cannot be kept: one does not read, and the other does not finish its packet.
    const [slow, half, deluge] = [await Client.ready(node.url, { user: "slow" }), await Raw.open(node.client), unique("deluge")];
    await half.connect({ user: "half" });
    half.socket.write(Buffer.concat([Buffer.from([0x81, 0xff, 0, 0, 0, 0, 0, 0x0f, 0, 0, 0, 0, 0, 0]), Buffer.from('42["message",{')]));
    for (const client of [slow, eve]) await client.ok("join", deluge);
    slow.manager.engine.transport.ws.pause();
    const queued = async () => Number((await http(node.admin, "/metrics")).text.match(/^moim_client_queue_bytes (\d+)$/m)[1]);
    const lines = () => Promise.all(Array.from({ length: 10 }, () => eve.ok("message", { room: deluge, text: "x".repeat(30_000) })));
    while ((await queued()) < 500_000) await lines();
    talk(1);
    const first = upgrade(node);
    talk(50); // some of it waits in the kernel for the next process
    assert.deepEqual(await first, [3, 2]);
    assert.equal(readlinkSync(`/proc/${pid}/exe`), node.bin, "the new file runs");
    await eventually("half a packet is given up", () => half.closed);
    slow.manager.engine.transport.ws.resume();
    assert.equal((await slow.waitReady(2)).recovered, true);
    await eventually("slow has everything", () => slow.messages(deluge).length === eve.messages(deluge).length);
    assert.deepEqual(slow.messages(deluge), eve.messages(deluge));

    // One client comes at the very moment of an upgrade, one joins a room, one leaves, and one enters and leaves a namespace
    // all the time.
    const dan = await Client.ready(node.url, { user: "dan" });
    await dan.ok("join", room);
    const [log, second] = [logOf(node), upgrade(node)];
    const hops = new Client(node.url, { user: "hops", ns: "/team/blue", manager: bob.manager });
    let over = false;
    const hopping = (async () => {
      for (let times = 1; ; times++) {
        await hops.waitReady(times);
        if (over) return;
        hops.socket.disconnect().connect();
      }
    })();
    await log(AT_REST);
    talk(10);
    const late = Client.ready(node.url, { user: "late" });
    const joined = bob.ok("join", `${room}-2`);
    dan.close();
    await Promise.all([second, joined]);
    clients.push(await late);
    over = true;
    await hopping;
    await hops.ok("join", room);
    await ada.next("offline", ({ user }) => user === "dan");

    // An upgrade directly after another.
    const before = node.log().length;
    for (let times = 0; times < 2; times++) await eventually("it is upgraded", async () => (await ask(node)).status === 200, { every: 1 });
    talk(10);
    await eventually("both are over", () => node.log().slice(before).split("upgraded in place").length === 3);

    await Promise.all(sent);
    for (const client of [ada, team, bob, eve]) {
      await client.next("message", ({ text }) => text === said - 1);
      assert.deepEqual(numbers(client, room), count(said), client.user);
    }
    clients.forEach(stayed);
    assert.deepEqual(clients.slice(0, 4).map(({ socket }) => socket.id), sids);
    // A transport that ends later is noticed, and the session recovers as ever.
    ada.dropTransport();
    assert.equal((await ada.waitReady(2)).recovered, true);
    eve.close();
    await bob.next("offline", ({ user }) => user === "eve");
    assert.ok(node.running && node.pid === pid);
  }));

test("clients that share the namespaces of a pattern stay connected",
  withCluster({ nodes: 1, settings: { namespaces: "/,/team/{name}" } }, async ({ cluster }) => {
    const [node] = cluster.nodes;
    // The next process gets all connections at once, and each of them asks for every namespace.
    const connections = [];
    for (const transport of ["websocket", "websocket", "websocket", "websocket", "polling", "polling"]) {
      const user = unique("user");
      const { manager } = await Client.ready(node.url, { user, transports: [transport] });
      connections.push(await Promise.all(count(40).map((team) => Client.ready(node.url, { user, ns: `/team/${team}`, manager }))));
    }
    const clients = connections.flat();
    await Promise.all(clients.map((client) => client.ok("join", "all")));
    for (let times = 0; times < 3; times++) assert.deepEqual(await upgrade(node), [connections.length, 0]);
    await Promise.all(connections[0].map((client) => client.ok("message", { room: "all", text: client.ns })));
    for (const client of clients) await client.next("message", ({ text }) => text === client.ns);
    clients.forEach(stayed);
  }));

/// Connects one new client after the other until `over()` is true. Each has one attempt.
async function comeAnew(url, over) {
  while (!over()) {
    (await Client.ready(url, { user: unique("new"), reconnection: false })).close();
    await sleep(200);
  }
}

test("clients of every kind stay connected while each of three nodes is upgraded twice, and nobody is turned away",
  withCluster({}, async ({ cluster, step, cleanup }) => {
    const urls = cluster.nodes.map(({ url }) => url);

    await step("under load", async () => {
      const haproxy = await Haproxy.start(cluster, { check: "inter 2s fall 3" });
      cleanup(() => haproxy.close());
      const loads = [
        await Load.start({ urls, clients: 40, rooms: 10, rate: 20 }),
        await Load.start({ urls, clients: 30, rooms: 8, rate: 15, auth: { csr: false } }),
        await Load.start({ urls: [haproxy.url], clients: 20, rooms: 5, rate: 10 }),
      ];
      const [{ rooms: [room] }] = loads[1].members;
      const python = missing() ? undefined : await PythonClient.ready(urls[0], { user: unique("python") });
      if (!python) await step("a Python client", (t) => t.skip(missing()));
      cleanup(() => python?.close());
      await python?.ok("join", room);
      const began = await python?.ok("message", { room, text: "from python" });

      let over = false;
      const newcomers = Promise.all(urls.map((url) => comeAnew(url, () => over)));
      newcomers.catch(() => {}); // it is awaited below
      for (const node of [...cluster.nodes, ...cluster.nodes]) await upgrade(node);
      over = true;
      await newcomers;
      for (const load of loads) {
        assert.deepEqual(await load.finish({ demand: { acked: 50 } }), []);
        load.members.forEach(({ client }) => stayed(client));
      }
      if (python) {
        const since = (messages) => messages.map(({ id }) => id).filter((id) => id >= began.id);
        const due = since(loads[1].ledger.list(room));
        await eventually("python has everything", () => since(python.messages(room)).length >= due.length);
        assert.deepEqual(since(python.messages(room)), due);
        assert.deepEqual(python.log.filter(({ event }) => event === "disconnect"), []);
      }
      loads.forEach((load) => load.close());
    });

    await step("a client is told who came and went while nobody could tell it", async () => {
      const [node, other] = cluster.nodes;
      const [room, users] = [unique("room"), [[node, "ada"], [other, "bob"], [other, "cyd"], [node, "dan"]]];
      const [ada, bob, cyd, dan] = await Promise.all(users.map(([{ url }, user]) => Client.ready(url, { user })));
      for (const client of [ada, bob, cyd, dan]) await client.ok("join", room);
      cyd.close();
      await ada.next("offline", ({ user }) => user === "cyd");
      const [log, upgraded] = [logOf(node), upgrade(node)];
      await log(LEFT);
      bob.close();
      dan.close();
      await Client.ready(other.url, { user: "cyd" });
      await upgraded;
      const last = (name) => ada.log.findLast(({ event, args }) => /^(on|off)line$/.test(event) && args[0].user === name)?.event;
      await eventually("ada knows who is there", () => last("bob") === "offline" && last("dan") === "offline" && last("cyd") === "online");

      // All nodes are asked at once, and take turns.
      await Promise.all(cluster.nodes.map(upgrade));
      await ada.ok("message", { room, text: "still here" });
      stayed(ada);
    });

    await step("a process that is killed while it is upgraded costs nobody a message", async () => {
      const node = await cluster.follower();
      const load = await Load.start({ urls, clients: 30, rooms: 5, rate: 50 });
      for (const point of [AT_REST, LEFT, "moim has stopped", "moim starts", "the clients are resumed"]) {
        const reached = logOf(node);
        // The answer may be lost with the process.
        const asked = eventually("it is upgraded", async () => (await ask(node).catch(() => ({}))).status !== 409, { every: 100 });
        await reached(point);
        await node.kill9();
        await asked;
        node.start();
        await cluster.ready(node);
        await eventually(`all are back after "${point}"`, () => load.allBack());
      }
      assert.deepEqual(await load.finish({ demand: { acked: 100, reconnects: 30 } }), []);
      await cluster.stateHashes();
    });
  }));

test("a program behind a link is replaced by the one to which the link leads now",
  withCluster({ nodes: 1, start: false }, async ({ cluster }) => {
    const [node] = cluster.nodes;
    const at = (...names) => join(cluster.folder, ...names);
    const release = (name) => {
      mkdirSync(at(name));
      copyFileSync(BIN, at(name, "moim"));
      symlinkSync(name, at("next"));
      renameSync(at("next"), at("current"));
    };
    release("1");
    node.bin = at("start");
    writeFileSync(node.bin, `#!/bin/sh\ncd ${at("current")} && exec ./moim "$@"\n`, { mode: 0o755 });
    node.start();
    await cluster.ready(node);
    const client = await Client.ready(node.url, { user: "ada" });
    release("2");
    await upgrade(node);
    assert.equal(readlinkSync(`/proc/${node.pid}/exe`), at("2", "moim"));
    await client.ok("rooms");
    assert.equal(client.readies.length, 1);
  }));
