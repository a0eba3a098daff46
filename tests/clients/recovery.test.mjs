// Recovery: a client that lost its link or its node continues on any other node, with the same id, the same rooms,
// and every message once and in order. `recovery_refused` and `takeover` have the cases that cannot be recovered.
import test from "node:test";
import assert from "node:assert/strict";
import { Client, unique } from "./harness/client.mjs";
import { withCluster } from "./harness/cluster.mjs";
import { Ledger, numbered } from "./harness/ledger.mjs";
import { publish } from "./harness/load.mjs";
import { Proxy } from "./harness/proxy.mjs";
import { eventually } from "./harness/wait.mjs";

/// A port that nobody listens on.
const NOWHERE = 1;
/// Bytes of a replay after which the link is lost: more than one poll transfers (128 KiB), less than a third of the
/// replay.
const PART = 400_000;
const numbers = (count) => Array.from({ length: count }, (_, i) => i);
const TRANSPORTS = { websocket: ["websocket"], polling: ["polling"] };

/// A proxy in front of `node` for one client.
async function doorOf(node, cleanup) {
  const door = await Proxy.start({ target: node.client });
  cleanup(() => door.close());
  return door;
}

/// A member of `room` behind a door of its own, in the ledger.
async function member(ledger, node, room, cleanup, options) {
  const client = await connected(node, cleanup, options);
  ledger.add(client.user, client);
  await client.ok("join", room);
  ledger.joined(client.user, room);
  return client;
}

/// Ends the link of a WebSocket. If the client polls, this ends the session instead, because the client would continue
/// over another link.
function lose(client) {
  if (client.manager.opts.transports.includes("polling")) client.dropTransport();
  else client.door.link().reset();
}

/// A client with its own proxy that is in no room.
async function connected(node, cleanup, options) {
  const door = await doorOf(node, cleanup);
  const client = await Client.ready(door.url, { user: unique("user"), ...options });
  client.door = door;
  return client;
}

async function say(ledger, client, room, from, to) {
  for (let n = from; n < to; n++) await publish(ledger, client.user, client, room, numbered(n));
}

/// Waits until everybody has received everything, and checks the ledger.
async function whole(ledger) {
  await eventually("everything delivered", () => ledger.settled());
  assert.deepEqual(ledger.check(), []);
}

test("a client recovers on each other node, however it lost the one before", { timeout: 300_000 },
  withCluster({ settings: { "drain.delay": "50ms", "drain.window": "100ms" } }, async ({ cluster, step, cleanup }) => {
    const [one, two, three] = cluster.nodes;

    await step("a lost link, for each ordered pair of nodes, with messages meanwhile", async () => {
      const ledger = new Ledger();
      const room = unique("room");
      const clients = [];
      for (const transports of Object.values(TRANSPORTS)) clients.push(await member(ledger, one, room, cleanup, { transports }));
      const sender = await member(ledger, three, room, cleanup);
      // This path uses each of the six ways from one node to another.
      for (const [i, node] of [two, three, one, three, two, one].entries()) {
        for (const client of clients) {
          client.door.target = node.client;
          lose(client);
        }
        await say(ledger, sender, room, 5 * i, 5 * i + 5);
        for (const client of clients) assert.equal((await client.waitReady(i + 2)).node, node.name);
      }
      await whole(ledger);
    });

    for (const how of ["term", "kill9"]) {
      await step(`its node gone (${how}), for each ordered pair of nodes; also one that has heard nothing yet`, async () => {
        for (const from of cluster.nodes) {
          const ledger = new Ledger();
          const room = unique("room");
          const others = cluster.others(from);
          const [first] = others;
          const sender = await member(ledger, first, room, cleanup);
          const clients = [];
          for (const to of others) {
            const client = await member(ledger, from, room, cleanup);
            const quiet = await connected(from, cleanup);
            clients.push({ client, to }, { client: quiet, to });
          }
          await say(ledger, sender, room, 0, 3);
          for (const { client } of clients) client.door.target = NOWHERE;
          const exit = from[how]();
          await eventually("all are away", () => clients.every(({ client }) => client.outages.length === 1));
          await say(ledger, sender, room, 3, 8);
          for (const { client, to } of clients) client.door.target = to.client;
          for (const { client, to } of clients) {
            const ready = await client.waitReady(2);
            assert.deepEqual([ready.node, ready.recovered, ready.sid], [to.name, true, client.readies[0].sid]);
            assert.deepEqual(client.finals, []);
          }
          await exit;
          from.start();
          await cluster.ready(from);
          await whole(ledger);
          for (const { client } of clients) client.close();
        }
        await cluster.stateHashes();
      });
    }

    await step("three losses in a row, in the middle of what is replayed", async () => {
      for (const transports of Object.values(TRANSPORTS)) {
        const ledger = new Ledger();
        const room = unique("room");
        const away = await member(ledger, one, room, cleanup, { transports });
        const sender = await member(ledger, three, room, cleanup);
        away.door.target = NOWHERE;
        lose(away);
        const body = "x".repeat(6000);
        await Promise.all(numbers(300).map(() => publish(ledger, sender.user, sender, room, body)));
        const link = away.door.link();
        for (const [i, node] of [two, three, one].entries()) {
          const before = away.messagesAll().length;
          link.holdAfter(PART);
          away.door.target = node.client;
          await away.waitReady(i + 2);
          await eventually("a part of it", () => link.mode === "hold" && away.messagesAll().length > before);
          away.door.target = NOWHERE;
          lose(away);
          link.reset(); // what the link still holds must not arrive later
          link.heal();
        }
        away.door.target = one.client;
        await whole(ledger);
        for (const client of [away, sender]) client.close();
      }
    });
  }));
