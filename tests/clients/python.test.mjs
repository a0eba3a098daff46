// Clients that cannot recover: they have no `pid` and no offset, so each connection is a new session. Such a session
// is in all rooms of its user before it gets any event, and the client can fetch what it missed.
import test from "node:test";
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomUUID } from "node:crypto";
import { promisify } from "node:util";
import { Client, unique } from "./harness/client.mjs";
import { withCluster } from "./harness/cluster.mjs";
import { Haproxy } from "./harness/haproxy.mjs";
import { http } from "./harness/http.mjs";
import { PythonClient, interpreter, missing } from "./harness/python.mjs";
import { eventually, sleep } from "./harness/wait.mjs";

const execute = promisify(execFile);
const skip = missing();
const ids = (messages) => messages.map(({ id }) => id);

/// Sends a message with one mid until it is answered.
async function publish(client, room, text) {
  const mid = randomUUID();
  for (;;) {
    const ack = await client.request("message", { room, text, mid }).catch(() => undefined);
    if (ack?.ok) return ack;
    if (ack && ack.error.retry !== true) throw new Error(JSON.stringify(ack));
    await sleep(20);
  }
}

/// Fetches what a client missed, page by page.
async function catchUp(client, room, after = "0".repeat(11)) {
  const missed = [];
  for (let more = true; more; ) {
    const page = await client.ok("history", { room, limit: 50, after });
    missed.push(...page.messages);
    after = page.messages.at(-1)?.id ?? after;
    more = page.more;
  }
  return missed;
}

/// Splits the log at each connection.
function connections(client) {
  const all = [];
  for (const entry of client.log) {
    if (entry.event === "connect") all.push([]);
    else all.at(-1)?.push(entry);
  }
  return all;
}

for (const [name, transports] of [["websocket", ["websocket"]], ["polling", ["polling"]], ["polling, then websocket", ["polling", "websocket"]]]) {
  test(`python-socketio over ${name}: in all its rooms before its first event, on whichever node`, { skip },
    withCluster({}, async ({ cluster, cleanup }) => {
      const haproxy = await Haproxy.start(cluster);
      cleanup(() => haproxy.close());
      const [first, second] = [unique("room"), unique("room")].sort();
      const python = await PythonClient.ready(haproxy.url, { user: unique("python"), transports });
      cleanup(() => python.close());
      assert.equal(python.transport, transports.at(-1));
      for (const room of [first, second]) await python.ok("join", room);

      // Another client, which never loses a message, writes to one of the two rooms all the time.
      const talker = await Client.ready(haproxy.url, { user: unique("talker") });
      await talker.ok("join", first);
      let talking = true;
      const talk = (async () => {
        for (let n = 0; talking; n++) await Promise.all([publish(talker, first, `${n}`), sleep(20)]);
      })();

      for (const end of ["kill9", "term", "kill9"]) {
        const victim = cluster.nodes.find((node) => node.name === python.last.node);
        const count = python.readies.length;
        await victim[end]();
        await python.waitReady(count + 1);
        assert.notEqual(python.last.node, victim.name);
        assert.equal(python.last.recovered, false);
        assert.deepEqual([...python.last.rooms].sort(), [first, second]);
        await publish(python, second, `after ${end}`);
        victim.start();
        await cluster.ready(victim);
        await haproxy.sees(victim);
      }
      talking = false;
      await talk;
      const { id } = await publish(talker, first, "last");
      await eventually("the last one", () => ids(python.messages(first)).includes(id));

      assert.equal(new Set(python.readies.map(({ sid }) => sid)).size, python.readies.length, "each a session of its own");
      const whole = await catchUp(talker, first);
      const lives = connections(python);
      assert.ok(lives.length >= 4, "it connected again after each end of its node");
      let known;
      const heard = [];
      for (const life of lives) {
        if (life[0]?.event !== "ready") assert.deepEqual(life.filter(({ event }) => event !== "disconnect"), [], "`ready` is the first event");
        const messages = life.filter(({ event, args }) => event === "message" && args[0].room === first).map(({ args }) => args[0]);
        if (!messages.length) continue;
        // There is no gap after the client's first message. Everything before it is in the history.
        const [from, to] = [messages[0].id, messages.at(-1).id];
        assert.deepEqual(ids(messages), ids(whole.filter(({ id }) => id >= from && id <= to)));
        if (known) heard.push(...whole.filter(({ id }) => id > known && id < from));
        heard.push(...messages);
        known = to;
      }
      assert.deepEqual(ids(heard), ids(whole.filter(({ id }) => id >= heard[0].id)), "live and history make the whole");
      assert.deepEqual(ids(await catchUp(python, first, heard[0].id)), ids(heard.slice(1)), "it can fetch all of it");

      const { sid } = python.last;
      await python.disconnect();
      const row = () => http(cluster.nodes[0].admin, `/v1/sids/${sid}`);
      // This client closes a WebSocket before its DISCONNECT is written. The server only sees a lost link.
      const polls = transports.at(-1) === "polling";
      await eventually("its session ends, or counts down", async () => {
        const { status, json } = await row();
        return polls ? status === 404 : json.attached === false;
      });
      assert.deepEqual(talker.finals, []);
      await cluster.stateHashes();
    }));
}

test("the first example of python-socketio's guide works", { skip }, withCluster({ nodes: 1 }, async ({ cluster }) => {
  for (const transport of ["websocket", "polling"]) {
    const script = new URL("python/guide.py", import.meta.url).pathname;
    const { stdout, stderr } = await execute(interpreter(), [script, cluster.nodes[0].url, transport], { timeout: 300_000 });
    const said = JSON.parse(stdout);
    assert.deepEqual(said, { heard: [["joined", "42"], ["message", "반응"]], ok: true, unknown: "unknown_event", connected: true });
    assert.equal(stderr, "", "no handler failed");
  }
}));

test("csr: false: joined again everywhere, and never an offset",
  withCluster({}, async ({ cluster, cleanup }) => {
    const haproxy = await Haproxy.start(cluster);
    cleanup(() => haproxy.close());
    const user = unique("user");
    const rooms = [unique("room"), unique("room")].sort();
    const client = await Client.ready(haproxy.url, { auth: { user, csr: false } });
    let connected;
    client.socket.on("connect", () => (connected = client.log.length));
    const other = await Client.ready(haproxy.url, { user: unique("other") });
    for (const room of rooms) for (const each of [client, other]) await each.ok("join", room);
    for (const [i, end] of ["kill9", "term", "drop"].entries()) {
      const victim = cluster.nodes.find((node) => node.name === client.last.node);
      if (end === "drop") client.dropTransport();
      else await victim[end]();
      await publish(other, rooms[0], `${end} missed?`);
      await client.waitReady(2 + i);
      assert.equal(client.last.recovered, false);
      assert.ok(!client.last.socketRecovered);
      assert.deepEqual([...client.last.rooms].sort(), rooms);
      const again = client.log[connected];
      assert.equal(again.event, "ready", "before anything else");
      const { id } = await publish(other, rooms[1], `${end} heard`);
      await client.next("message", (message) => message.id === id);
      if (end === "drop") continue;
      victim.start();
      await cluster.ready(victim);
      await haproxy.sees(victim);
    }
    // It gets a new session each time, but it is back: a deploy has lost nobody.
    const { deploy } = await cluster.admin(cluster.nodes[0], "/v1/cluster");
    assert.ok(deploy.moved >= 1, "one node was drained with the client on it");
    assert.deepEqual([deploy.recovered, deploy.lost, deploy.away], [deploy.moved, 0, 0]);
    // These are all events that could carry an offset: messages, joins and leaves of others, presence, typing.
    const third = await Client.ready(haproxy.url, { user: unique("third") });
    await third.ok("join", rooms[0]);
    await eventually("typing", () => (third.socket.emit("typing", { room: rooms[0] }), client.events("typing").length), { every: 50 });
    await third.ok("leave", rooms[0]);
    await client.next("left", (left) => left.user === third.user);
    assert.ok(client.events("joined").length && client.events("message").length);
    for (const { event, args } of client.log.filter(({ event }) => !["ack", "connect_error"].includes(event))) {
      assert.equal(args.length, 1, event);
      assert.notEqual(typeof args[0], "string", event);
    }
    assert.ok(client.rawSent.filter((packet) => packet.startsWith("0")).every((packet) => !/"pid"|"offset"/.test(packet)));
    assert.deepEqual(client.finals, []);
    // Other clients on the same node still get offsets.
    assert.ok(other.events("message").every((args) => typeof args.at(-1) === "string"));
  }));
