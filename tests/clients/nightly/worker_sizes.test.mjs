// Workers at large sizes: a namespace for each of 10,000 documents, and the admin API at 30,000 sockets.
import test from "node:test";
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { http } from "../harness/http.mjs";
import { Raw } from "../harness/raw.mjs";
import { eventually } from "../harness/wait.mjs";
import { range, withWorkers } from "../workers/support/harness.mjs";
import { connectAll, holdsNamespaces } from "../workers/support/namespaces.mjs";

const DOCUMENTS = 10_000;
const SOCKETS = 30_000;
/// Each connection of that test has a socket in each of these, because handshakes cost the most time and files.
const NAMESPACES = range(6).map((index) => `/app${index}`);
const BATCH = 250;
const CONCURRENT_HANDSHAKES = 50;
/// Largest growth of a node's peak memory while it serves all lists.
const LISTING_MIB_MAX = 32;
/// The clients take long to connect, and the raw ones do not respond to pings.
const settings = { "ping.interval": "1h", "limits.handshakes": 100_000 };

const peakMib = (node) =>
  Number(readFileSync(`/proc/${node.child.pid}/status`, "utf8").match(/VmHWM:\s+(\d+)/)[1]) / 1024;

async function timed(what, action) {
  const start = performance.now();
  const result = await action();
  console.log(`${what}: ${Math.round(performance.now() - start)} ms`);
  return result;
}

test(
  "one node serves a namespace for each of 10,000 documents",
  { timeout: 900_000 },
  withWorkers({ nodes: 1, settings }, async ({ app, cluster }) => {
    const [node] = cluster.nodes;
    await app.start("rooms", { isQuiet: true });
    const [clients, sockets, before] = [[], [], peakMib(node)];
    await timed("connect", async () => {
      for (const batch of range(DOCUMENTS / BATCH)) {
        clients.push(await app.connect());
        sockets.push(
          ...(await connectAll(
            clients.at(-1),
            range(BATCH).map((index) => `/doc/${batch * BATCH + index}`),
          )),
        );
      }
    });
    await holdsNamespaces(node, DOCUMENTS);
    console.log(`peak memory: ${before.toFixed(0)} MiB before, ${peakMib(node).toFixed(0)} MiB with the namespaces`);
    await Promise.all(
      sockets.map((socket) => new Promise((resolve) => socket.once("said", resolve).emit("say", "hello"))),
    );
    assert.equal((await timed("list", () => cluster.list(node, "/v1/namespaces", "namespaces"))).length, DOCUMENTS + 1);
    for (const { history } of clients) assert.deepEqual(history, ["new"]);
    await Promise.all(clients.map((client) => client.drop()));
    await holdsNamespaces(node, 0);
  }),
);

test(
  "the admin API lists 30,000 sockets in bounded memory",
  { timeout: 900_000 },
  withWorkers({ nodes: 3, settings }, async ({ app, cluster, cleanup }) => {
    await app.start("rooms", { isQuiet: true });
    const count = SOCKETS / NAMESPACES.length;
    const connections = [];
    cleanup(() => connections.forEach((raw) => raw.destroy()));
    for (const batch of range(count / CONCURRENT_HANDSHAKES)) {
      const open = async (index) => {
        // Admission control refuses some handshakes of a crowd, and clients then try again.
        const raw = await eventually("a node admits the client", () => Raw.open(cluster.nodes[index % 3].client));
        connections.push(raw);
        for (const ns of NAMESPACES)
          raw.send(`40${ns},${JSON.stringify({ rooms: ["lobby", `user:${batch}-${index}`] })}`);
        await eventually(
          "all replies",
          () => raw.packets.filter((packet) => packet.startsWith("40")).length === NAMESPACES.length,
        );
      };
      await Promise.all(range(CONCURRENT_HANDSHAKES).map(open));
    }
    const [node] = cluster.nodes;
    const before = cluster.nodes.map(peakMib);
    await eventually(
      "all have joined",
      async () => (await cluster.admin(node, "/v1/rooms/lobby?ns=/app5")).sockets === count,
    );

    for (const ns of NAMESPACES) {
      const state = await timed(`state of ${ns}`, () => cluster.admin(node, `/v1/state?ns=${ns}`));
      const sizes = [state.sids, state.sockets, state.rooms, state.rooms.lobby].map((map) => Object.keys(map).length);
      assert.deepEqual([sizes, state.unreachable], [[count, count, count + 1, count], []]);
    }
    await timed("one page of sids", () => cluster.admin(node, "/v1/sids?ns=/app0"));
    const sids = await timed("all pages of sids", () => cluster.list(node, "/v1/sids?ns=/app0", "sids"));
    assert.deepEqual([sids.length, new Set(sids.map(({ sid }) => sid)).size], [count, count]);
    const { namespaces } = await timed("namespaces", () => cluster.admin(node, "/v1/namespaces"));
    assert.deepEqual(
      namespaces.map(({ rooms, sockets }) => [rooms, sockets]),
      NAMESPACES.map(() => [count + 1, count]),
    );
    const growth = cluster.nodes.map((each, index) => peakMib(each) - before[index]);
    console.log(
      `peak memory: ${before.map(Math.round)} MiB, and ${growth.map((mib) => mib.toFixed(1))} MiB more after the lists`,
    );
    assert.ok(Math.max(...growth) < LISTING_MIB_MAX);
    const body = { ns: "/app0", rooms: ["lobby"], event: "notice" };
    const emitted = await timed("emit", () => http(node.admin, "/v1/emit", { method: "POST", body }));
    assert.deepEqual(emitted.json, { ok: true, sockets: count, unreachable: [] });
  }),
);
