// A WebSocket keeps no buffer of the size of its largest write. Otherwise the clients of each test would add 100 MB to the node.
import test from "node:test";
import assert from "node:assert/strict";
import { Routing } from "../bench/company/routing.mjs";
import { Client } from "../bench/used/crowd.mjs";
import { withWorker } from "../bench/used/runs.mjs";
import { importHistory } from "../harness/aged.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { eventually } from "../harness/wait.mjs";

const CLIENTS = 200;
const LARGE_BYTES = 500_000;
const MESSAGES = 50;
const TEXT = "x".repeat(LARGE_BYTES / MESSAGES);
const ROOM = "lobby";
/** Leaves room for the node's caches and its allocator. */
const GROWTH_MAX_KIB = 40_000;

/** Runs `body` with clients that are members of the room. */
async function withMembers(node, body) {
  const routing = new Routing([node.client]);
  const clients = [];
  try {
    while (clients.length < CLIENTS) {
      const client = new Client(routing, `user-${clients.length}`);
      clients.push(client);
      await client.waitFor("ready");
      await client.request("join", ROOM);
    }
    await body(clients);
  } finally {
    for (const { socket } of clients) socket.disconnect();
  }
}

/** Clients take turns, so that the node needs only one large buffer at a time. */
async function assertNoneRetains(node, what, clients, receive) {
  const before = node.residentKib;
  for (const client of clients) await receive(client);
  const growth = node.residentKib - before;
  assert.ok(growth < GROWTH_MAX_KIB, `${what} left ${Math.round(growth / clients.length)} KiB per client`);
}

async function assertNoneRetainsReplay(node, [sender, ...absent], sendMessages) {
  for (const { socket } of absent) socket.suspend();
  await Promise.all(absent.map((client) => client.waitFor("disconnect")));
  await sendMessages(sender);
  await assertNoneRetains(node, "a replay", absent, async (client) => {
    client.received = 0;
    client.socket.resume();
    await eventually("the replay has arrived", () => client.received === MESSAGES, { every: 1 });
  });
}

test(
  "a client of the chat retains neither a history page nor a replay",
  withCluster({ nodes: 1 }, async ({ cluster }) => {
    const [node] = cluster.nodes;
    await importHistory(node, { rooms: [ROOM], perRoom: MESSAGES, text: () => TEXT });
    await withMembers(node, async (clients) => {
      await assertNoneRetains(node, "a page", clients, async (client) => {
        const { messages } = await client.request("history", { room: ROOM, limit: MESSAGES });
        assert.equal(messages.length, MESSAGES);
      });
      await assertNoneRetainsReplay(node, clients, async (sender) => {
        for (let sent = 0; sent < MESSAGES; sent++) await sender.request("message", { room: ROOM, text: TEXT });
      });
    });
  }),
);

test("a client of a worker retains neither an ack nor a replay", () =>
  withWorker({ nodes: 1, hasRecovery: true }, ({ nodes: [node] }) =>
    withMembers(node, async (clients) => {
      await assertNoneRetains(node, "an ack", clients, (client) => client.request("fetch", LARGE_BYTES));
      await assertNoneRetainsReplay(node, clients, (sender) =>
        sender.request("send", { room: ROOM, bytes: TEXT.length, count: MESSAGES }),
      );
    }),
  ));

test("a client of a worker retains no event or attachment", () =>
  withWorker({ nodes: 1, hasRecovery: false }, ({ nodes: [node] }) =>
    withMembers(node, async (clients) => {
      for (const type of ["object", "string", "binary"]) {
        await assertNoneRetains(node, `an event (${type})`, clients, (client) =>
          client.request("send", { type, bytes: LARGE_BYTES }),
        );
      }
    }),
  ));
