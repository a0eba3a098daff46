// What happens to clients between the pause of an upgrade in place and their turn to be resumed.
import test from "node:test";
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { open } from "node:fs/promises";
import { join } from "node:path";
import { Client } from "../harness/client.mjs";
import { BIN, withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { LEFT, logOf, stayed, upgrade } from "../harness/in_place.mjs";
import { Raw } from "../harness/raw.mjs";
import { eventually } from "../harness/wait.mjs";
import { withWorkers } from "../workers/support/harness.mjs";
import { RECOVERED } from "../workers/support/moves.mjs";

const CLIENTS = 800;
const range = (length) => Array.from({ length }, (_, nth) => nth);

/** Makes the node's successor wait before it starts. Returns a function that runs `act` in that pause, and ends it. */
function holdSuccessor(node, folder) {
  const gate = join(folder, "gate");
  execFileSync("mkfifo", [gate]);
  node.bin = join(folder, "moim");
  const script = `#!/usr/bin/env bash\n[[ $* != *--take-over=* ]] || cat '${gate}'\nexec -a "$0" '${BIN}' "$@"\n`;
  writeFileSync(node.bin, script, { mode: 0o755 });
  return async (act) => {
    await logOf(node)(LEFT);
    const writer = await open(gate, "w");
    await act().finally(() => writer.close());
  };
}

test(
  "clients with input or output are resumed ahead of idle ones, and all get their messages",
  withCluster({ start: false, settings: { "ping.interval": "10m" } }, async ({ cluster }) => {
    const [node, other] = cluster.nodes;
    const duringPause = holdSuccessor(node, cluster.folder);
    for (const each of cluster.nodes) each.start();
    await cluster.allReady();
    const clients = [];
    while (clients.length < CLIENTS) {
      const users = range(100).map((nth) => `user-${clients.length + nth}`);
      clients.push(...(await Promise.all(users.map((user) => Client.ready(node.url, { user })))));
    }
    const writer = await Client.ready(other.url, { user: "writer" });
    const readers = clients.filter((_, nth) => nth % 50 === 0);
    const senders = clients.filter((_, nth) => nth % 50 === 1);
    await Promise.all([writer, ...clients].map((client) => client.ok("join", "all")));
    await Promise.all([writer, ...readers].map((client) => client.ok("join", "few")));

    // The successor pings each client when it takes over its connection.
    const order = [];
    const pings = clients.map((client) => once(client.manager, "ping").then(() => order.push(client)));
    let acks;
    const traffic = duringPause(async () => {
      acks = senders.map((client) => client.ok("rooms"));
      await writer.ok("message", { room: "few", text: "in the pause" });
    });
    const [outcome] = await Promise.all([upgrade(node), traffic]);
    assert.deepEqual(outcome, [CLIENTS, 0]);
    await Promise.all([...pings, ...acks]);
    const late = [...readers, ...senders].filter((client) => order.indexOf(client) >= CLIENTS * 0.7);
    assert.equal(late.length, 0, `resumed late: ${late.map(({ user }) => user)}`);

    // Messages go on throughout the next upgrade, so that each batch has another seam.
    const ids = [];
    const send = async () => ids.push((await writer.ok("message", { room: "all", text: `${ids.length}` })).id);
    const sending = duringPause(async () => {}).then(async () => {
      await Promise.race(clients.map((client) => once(client.manager, "ping")));
      while (ids.length < 10) await send();
    });
    assert.deepEqual((await Promise.all([upgrade(node), sending]))[0], [CLIENTS, 0]);
    for (const client of clients) {
      await client.next("message", ({ id }) => id === ids.at(-1));
      const received = client.messages("all").map(({ id }) => id);
      assert.deepEqual(received, ids);
      assert.equal(client.messages("few").length, readers.includes(client) ? 1 : 0);
      stayed(client);
    }
  }),
);

test(
  "new clients do not displace those that are resumed last",
  withCluster({ nodes: 1, start: false, settings: { "limits.connections": 320 } }, async ({ cluster }) => {
    const [node] = cluster.nodes;
    const duringPause = holdSuccessor(node, cluster.folder);
    node.start();
    await cluster.allReady();
    const clients = await Promise.all(range(300).map((nth) => Client.ready(node.url, { user: `user-${nth}` })));
    let newcomers = [];
    const arrivals = duringPause(() => {
      newcomers = range(100).map(() => Raw.dial(node.client, ""));
      return Promise.all(newcomers.map(({ socket }) => once(socket, "connect")));
    });
    try {
      assert.deepEqual((await Promise.all([upgrade(node), arrivals]))[0], [clients.length, 0]);
    } finally {
      for (const newcomer of newcomers) newcomer.destroy();
    }
  }),
);

test(
  "an operator's disconnect during the pause takes effect, and an emit is delivered but not counted",
  withCluster({ start: false }, async ({ cluster }) => {
    const [node, other] = cluster.nodes;
    const duringPause = holdSuccessor(node, cluster.folder);
    for (const each of cluster.nodes) each.start();
    await cluster.allReady();
    const [ada, bob] = await Promise.all(["ada", "bob"].map((user) => Client.ready(node.url, { user })));
    const post = async (path, body) => (await http(other.admin, path, { method: "POST", body })).json;
    const emit = (event = "notice") => post("/v1/emit", { users: ["bob"], event });
    const disconnect = () => post("/v1/users/ada/disconnect", { reconnect: true });
    const emitted = duringPause(() => Promise.all([disconnect(), emit("paused")])).then(() =>
      eventually("the node responds", () => emit().then((result) => result.unreachable.length === 0 && result), {
        every: 1,
      }),
    );
    const [outcome, { sockets }] = await Promise.all([upgrade(node), emitted]);
    assert.deepEqual([outcome, sockets], [[1, 1], 1]);
    assert.equal((await ada.waitReady(2)).recovered, true);
    await bob.next("paused");
    stayed(bob);
  }),
);

test(
  "an operator's disconnect during the pause also reaches a worker's client",
  withWorkers({ start: false }, async ({ app, cluster }) => {
    const [node, other] = cluster.nodes;
    const duringPause = holdSuccessor(node, cluster.folder);
    for (const each of cluster.nodes) each.start();
    await cluster.allReady();
    await app.start("chat", { recovery: {} });
    const client = await app.connect("/", { transports: ["websocket"] });
    await client.request("login", { user: "ada" });
    const { user } = await cluster.admin(node, `/v1/sids/${client.socket.id}`);
    const path = `/v1/users/${encodeURIComponent(user)}/disconnect`;
    const disconnect = () => http(other.admin, path, { method: "POST", body: { reconnect: true } });
    assert.deepEqual((await Promise.all([upgrade(node), duringPause(disconnect)]))[0], [0, 1]);
    await client.hasHistory(...RECOVERED);
  }),
);

test(
  "the successor announces the expiries that were still queued",
  withCluster({ nodes: 1, settings: { "history.size": 1 } }, async ({ cluster }) => {
    const [node] = cluster.nodes;
    // 600 events take three seconds at the node's rate.
    const tabs = await Promise.all(range(20).map(() => Client.ready(node.url, { user: "ada" })));
    const [ada] = tabs;
    const overflow = async (nth) => {
      const room = `room-${nth}`;
      await ada.ok("join", room);
      const { id } = await ada.ok("message", { room, text: "dropped" });
      await ada.ok("message", { room, text: "kept" });
      return id;
    };
    const dropped = await Promise.all(range(30).map(overflow));
    assert.deepEqual(await upgrade(node), [tabs.length, 0]);
    for (const id of dropped) await ada.next("moim:expired", (event) => event.id === id);
    assert.equal(ada.events("moim:expired").length, dropped.length);
  }),
);
