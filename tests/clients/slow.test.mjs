// Receivers that do not keep up. Each is cut off alone, uses limited memory, and misses nothing when it returns.
import test from "node:test";
import assert from "node:assert/strict";
import { Client, unique } from "./harness/client.mjs";
import { withCluster } from "./harness/cluster.mjs";
import { http } from "./harness/http.mjs";
import { Raw } from "./harness/raw.mjs";
import { eventually } from "./harness/wait.mjs";

/// The queue has room for 17 of these bodies. If it had room for two, a busy machine would also cut off clients that do read.
const SETTINGS = { namespaces: "/,/group-chat", "limits.queue-bytes": "1MiB", "history.bytes": "64MiB", "replay.bytes": "64MiB", "text-type": "any" };
const BODY = "x".repeat(60_000);
const metric = async (node, name) => Number((await http(node.admin, "/metrics")).text.match(new RegExp(`^${name} (\\d+)$`, "m"))[1]);
const slowOn = (node) => metric(node, "moim_slow_consumers_disconnected_total");
const residentBytes = (node) => node.residentKib * 1024;

/// A client that polls when it is told to.
class Poller {
  static async open(port, auth) {
    const poller = Object.assign(new Poller(), { port, path: "/socket.io/?EIO=4&transport=polling", packets: [] });
    const { text } = await http(port, poller.path);
    poller.id = JSON.parse(text.slice(1)).sid;
    poller.path += `&sid=${poller.id}`;
    await poller.post(`40${JSON.stringify(auth)}`);
    Object.assign(poller, JSON.parse((await poller.until("40{")).slice(2)));
    return poller;
  }

  async post(packet) {
    // A body that is no JSON: `http` would write it as a string.
    const answer = await fetch(`http://127.0.0.1:${this.port}${this.path}`, { method: "POST", body: packet });
    assert.equal(answer.status, 200);
  }

  /// Polls once. Returns false if the session is over.
  async poll() {
    const { status, text } = await http(this.port, this.path, { timeout: 30_000 });
    if (status === 200) this.packets.push(...text.split("\x1e"));
    for (const ping of text.split("\x1e").filter((packet) => packet === "2")) await this.post(`3${ping.slice(1)}`);
    return status === 200;
  }

  async until(start) {
    const found = () => this.packets.find((packet) => packet.startsWith(start));
    while (!found()) assert.ok(await this.poll(), "still there");
    return found();
  }

  async join(room) {
    await this.post(`421["join",${JSON.stringify(room)}]`);
    await this.until("431[");
  }
}

/// A WebSocket for a session of another node. Its bytes pass through `by`.
async function relayed(owner, by, auth) {
  const { text } = await http(owner.client, "/socket.io/?EIO=4&transport=polling");
  const raw = await Raw.upgrade(by.client, JSON.parse(text.slice(1)).sid);
  return Object.assign(raw, await raw.connect(auth));
}

async function direct(node, auth) {
  const raw = await Raw.open(node.client);
  return Object.assign(raw, await raw.connect(auth));
}

const join = async (raw, room) => {
  raw.send(`421["join",${JSON.stringify(room)}]`);
  await raw.next((packet) => packet.startsWith("431["));
};
const messages = (packets) => packets.filter((packet) => packet.startsWith('42["message"')).map((packet) => JSON.parse(packet.slice(2)));
const numbers = (packets) => messages(packets).map(([, { text }]) => text.n);
/// The offset that a stock client would have: the last argument of the last event that ends in a string.
const offsetOf = (packets) => {
  const last = packets.filter((packet) => packet.startsWith("42[")).map((packet) => JSON.parse(packet.slice(2)).at(-1));
  return last.findLast((argument) => typeof argument === "string");
};

/// Checks that the client received everything once and in order, before the cut and after its return to `node`.
async function recovers(what, user, pid, packets, node, count) {
  const again = await direct(node, { user, pid, offset: offsetOf(packets) });
  assert.equal(again.pid, pid, `${what} recovers`);
  const all = () => [...numbers(packets), ...numbers(again.packets)];
  await eventually(`${what} has the rest`, () => all().length >= count);
  assert.deepEqual(all(), [...Array(count).keys()], what);
  for (const packet of [...packets, ...again.packets]) assert.ok(!/^4[14]/.test(packet), `${what} was told ${packet}`);
  again.destroy();
}

test("receivers that stop", { timeout: 300_000 },
  withCluster({ settings: SETTINGS }, async ({ cluster, step, cleanup }) => {
    const [one, two, three] = cluster.nodes;

    await step("one that stops reading, polling, or reading through another node", async () => {
      const room = unique("room");
      const users = { direct: unique("direct"), relayed: unique("relayed"), polling: unique("polling") };
      const stalled = { direct: await direct(one, { user: users.direct }), relayed: await relayed(one, two, { user: users.relayed }) };
      for (const raw of Object.values(stalled)) {
        cleanup(() => raw.destroy());
        await join(raw, room);
      }
      const POLLERS = 30;
      const pollers = [];
      for (let i = 0; i < POLLERS; i++) {
        pollers.push(await Poller.open(one.client, { user: i ? unique("poller") : users.polling }));
        await pollers[i].join(room);
      }
      const others = await Promise.all([one, two, three].map((node) => Client.ready(node.url, { user: unique("user") })));
      for (const client of others) await client.ok("join", room);
      await others[0].ok("message", { room, text: { n: 0 } });
      await pollers[0].poll();
      await stalled.direct.next((packet) => packet.includes('"n":0'));
      await stalled.relayed.next((packet) => packet.includes('"n":0'));
      const before = residentBytes(one);
      assert.equal(await slowOn(one), 0);
      const relays = async () => (await cluster.admin(one, "/v1/cluster")).nodes.find(({ name }) => name === two.name).relayed;
      assert.equal(await relays(), 1);

      for (const raw of Object.values(stalled)) raw.stall();
      // The kernels' buffers fill first, then the queues of the node. The others get each message before the next one is sent, so
      // they do not wait for those that stalled.
      let count = 1;
      let most = 0;
      while ((await slowOn(one)) < POLLERS + 2) {
        const acks = await Promise.all([0, 1, 2, 3, 4, 5, 6, 7].map((i) => others[0].ok("message", { room, text: { n: count + i, body: BODY } })));
        count += acks.length;
        await Promise.all(others.map((client) => eventually("the others have everything", () => client.messages(room).length === count, { every: 5 })));
        most = Math.max(most, residentBytes(one));
      }
      for (const client of others) assert.deepEqual(client.outages, [], "the others stay");
      const unbounded = POLLERS * count * BODY.length;
      assert.ok(most - before < unbounded / 2, `the node's memory grew by ${most - before} bytes; everything that waited would be ${unbounded}`);
      // Operators find the reason in the log.
      for (const user of Object.values(users)) {
        const session = async () => (await cluster.admin(one, `/v1/users/${user}`)).namespaces[0].sids[0];
        await eventually(`the loss of ${user} is committed`, async () => (await session()).attached === false);
        const { sid } = await session();
        await one.logged(new RegExp(`${sid}.*reads too slowly|reads too slowly.*${sid}`));
      }

      await recovers("the poller", users.polling, pollers[0].pid, pollers[0].packets, two, count);
      assert.equal(await pollers[0].poll(), false, "its old session is over");
      for (const [what, raw] of Object.entries(stalled)) {
        raw.go();
        await eventually(`${what}: its link is closed`, () => raw.closed);
        await recovers(what, users[what], raw.pid, raw.packets, three, count);
      }
      assert.equal(await slowOn(one), POLLERS + 2);
      for (const node of [two, three]) assert.equal(await slowOn(node), 0);
    });

    await step("one that stalls in the middle of its replay", async () => {
      const room = unique("room");
      const user = unique("user");
      const sender = await Client.ready(two.url, { user: unique("sender") });
      const beside = await Client.ready(one.url, { user: unique("beside") });
      const away = await direct(two, { user });
      for (const client of [sender, beside]) await client.ok("join", room);
      await join(away, room);
      const say = async (from, to) => {
        for (let n = from; n < to; n++) await sender.ok("message", { room, text: { n, body: BODY } });
      };
      await say(0, 1);
      await away.next((packet) => packet.includes('"n":0'));
      away.destroy();
      await say(1, 12);
      // The client learns that it was recovered, and gets a part of what it missed. Then it stops polling.
      const poller = await Poller.open(one.client, { user, pid: away.pid, offset: offsetOf(away.packets) });
      assert.equal(poller.pid, away.pid);
      await poller.until('42["message"');
      assert.ok(numbers(poller.packets).length < 11, "one poll does not take it all");
      const before = await slowOn(one);
      await say(12, 40);
      await eventually("it is let go", async () => (await slowOn(one)) === before + 1);
      await eventually("the other has everything", () => beside.messages(room).length === 40);
      assert.deepEqual(beside.outages, []);
      await recovers("it", user, away.pid, [...away.packets, ...poller.packets], two, 40);
    });

    await step("one that leaves a namespace in the middle of its replay keeps the others of its connection", async () => {
      const [ns, user, room] = ["/group-chat", unique("user"), unique("room")];
      const connect = async (raw, auth) => {
        raw.send(`40${ns},${JSON.stringify({ user, ...auth })}`);
        return JSON.parse((await raw.next((packet) => packet.startsWith(`40${ns},`))).slice(2 + ns.length + 1));
      };
      const before = await Raw.open(one.client);
      const { pid } = await connect(before);
      before.send(`42${ns},1["join",${JSON.stringify(room)}]`);
      await before.next((packet) => packet.startsWith(`43${ns},1[`));
      before.destroy();
      const sender = await Client.ready(one.url, { user: unique("user"), ns });
      await sender.ok("join", room);
      const say = () => Promise.all([1, 2, 3].map(() => sender.ok("message", { room, text: BODY })));
      for (let i = 0; i < 20; i++) await say();

      const raw = await direct(one, { user });
      cleanup(() => raw.destroy());
      assert.equal((await connect(raw, { pid })).pid, pid, "it recovers");
      raw.stall();
      while ((await metric(one, "moim_client_queue_bytes")) < BODY.length) await say();
      raw.send(`41${ns},`);
      await eventually("it has left", async () => (await cluster.admin(one, `/v1/sids?ns=${ns}&user=${user}`)).sids.length === 0);
      raw.go();
      raw.send('421["rooms"]');
      await raw.next((packet) => packet.startsWith("431["));
      assert.equal(raw.closed, false);
    });
  }));

test("receivers that read", { timeout: 300_000 },
  withCluster({ settings: { ...SETTINGS, "limits.queue-bytes": "256KiB" } }, async ({ cluster, step }) => {
    const [one, two] = cluster.nodes;

    await step("a burst that comes in one go cuts nobody who reads", async () => {
      const room = unique("room");
      const sender = await Client.ready(two.url, { user: unique("sender") });
      const readers = await Promise.all([one, one, one].map((node) => Client.ready(node.url, { user: unique("reader") })));
      for (const client of [sender, ...readers]) await client.ok("join", room);
      // Everything that waits for the first message becomes one batch, twice as large as a client's queue. The kernel's
      // buffers have room for it, so that a reader without a processor is not taken for one that does not read.
      const COUNT = 40;
      const body = "x".repeat(14_000);
      const acks = await Promise.all(Array.from({ length: COUNT }, (_, n) => sender.request("message", { room, text: { n, body } })));
      assert.ok(acks.every(({ ok }) => ok), JSON.stringify(acks));
      for (const client of [sender, ...readers]) {
        await eventually("everything is there", () => client.messages(room).length === COUNT);
        assert.deepEqual(client.messages(room).map(({ text }) => text.n), [...Array(COUNT).keys()]);
        assert.deepEqual(client.outages, [], "nobody is cut");
      }
      for (const node of cluster.nodes) assert.equal(await slowOn(node), 0);
    });

    await step("a client that asks for much at once gets it all, over a queue that holds a fraction", async () => {
      for (const transport of ["websocket", "polling"]) {
        const name = unique("room");
        const sender = await Client.ready(two.url, { user: unique("sender") });
        await sender.ok("join", name);
        const body = "x".repeat(8000);
        for (let n = 0; n < 100; n += 5) await Promise.all(Array.from({ length: 5 }, () => sender.ok("message", { room: name, text: { body } })));
        // The client connects after the burst, because what is sent to it unasked in one go is another case.
        const reader = await Client.ready(one.url, { user: unique("reader"), transports: [transport], upgrade: false });
        await reader.ok("join", name);
        // These are 10 answers of 0.8 MB each, while others write to the room.
        const pages = Array.from({ length: 10 }, () => reader.request("history", { room: name }, { timeout: 60_000 }));
        for (let n = 0; n < 20; n++) await sender.ok("message", { room: name, text: { n } });
        for (const page of await Promise.all(pages)) assert.equal(page.messages?.length, 100, JSON.stringify(page).slice(0, 200));
        await eventually("the rest heard", () => reader.messages(name).length === 20);
        assert.deepEqual(reader.outages, [], `${transport}: a client that reads is not cut`);
        for (const client of [reader, sender]) client.close();
      }
    });
  }));
