// A drain slows down while another node is behind with its connects, and for nothing else. `tests/scripts/pace` specifies the rates.
import test, { after } from "node:test";
import assert from "node:assert/strict";
import { withConfiguredNodes } from "./changed_settings/configured_node.mjs";
import { Backend } from "../harness/backend.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client, unique } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { upgrade } from "../harness/in_place.mjs";
import { BUILT } from "../harness/program.mjs";
import { skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { eventually } from "../harness/wait.mjs";
import { Player } from "../library/parity/clients.mjs";
import { range, withWorkers } from "../workers/support/harness.mjs";

const CLIENTS = 250;
const BOTS = 100;
const RELEASE = "48a3ec7";
const SLOWED = /clients are moving more slowly, because the nodes have a connection backlog/;
const FORCED = /drain\.deadline forces the pace/;

/** An auth hook that admits a client with `auth.waitFor` only when that gate is open. */
const backend = await Backend.start();
after(() => backend.close());
const gates = new Map();
backend.answer = async ({ auth }) => {
  await gates.get(auth.waitFor)?.opened;
  return { status: 200, body: { user: auth.user } };
};

function closedGate() {
  const gate = { name: unique("gate") };
  gate.opened = new Promise((resolve) => (gate.open = resolve));
  gates.set(gate.name, gate);
  return gate;
}

/** By the clock alone, a drain would end well within `TIMEOUT_SECONDS`. */
const settings = { "hook.url": backend.url, "hook.timeout": "1m", "drain.window": "5s", "node.isolation": "40s" };
const TIMEOUT_SECONDS = "8";

/** Makes the next connection of each client go to this node, and wait for the gate there. */
function redirect(clients, url, gate) {
  for (const { socket } of clients) {
    socket.io.uri = url;
    socket.auth.waitFor = gate.name;
  }
}

const connectMany = (url, options) =>
  Promise.all(range(CLIENTS).map(() => Client.ready(url, { user: unique("user"), ...options })));

const OWNERS = {
  program: `${BUILT}/owners`,
  auth: "hook",
  settings: { ...settings, namespaces: "/chat", "workers.namespaces": "/workers" },
};

for (const ns of ["/chat", "/handlers", "/workers"]) {
  test(
    `a slow hook or middleware of ${ns} pauses a drain, which continues afterwards`,
    withWorkers(OWNERS, async ({ app, cluster }) => {
      await app.start("slow_login");
      const [[node, other], gate] = [cluster.nodes, closedGate()];
      const drain = (flags, options) => moim(["drain", node.name, ...adminOf(node), ...flags], options);
      const clients = await Promise.all(
        range(CLIENTS).map(() => app.connect(ns, { server: node, auth: { user: unique("user") } })),
      );
      redirect(clients, other.url, gate);

      assert.match(
        await drain(["--timeout", TIMEOUT_SECONDS], { code: 1 }),
        /is still draining: it is not empty after 8 s \(\d+ sockets\)/,
      );
      await node.logged(SLOWED);
      gate.open();
      app.setFlag(gate.name);
      assert.match(await drain([], { timeout: 300_000 }), /: draining \(\d+ sockets left\)\n/);
      for (const client of clients) await client.hasHistory("new", "lost", ns === "/workers" ? "new" : "recovered");
    }),
  );
}

const STOPPING = { auth: "hook", settings: { ...settings, "drain.deadline": "12s" } };

test(
  "after SIGTERM, the deadline forces the pace and the log says so",
  withCluster(STOPPING, async ({ cluster }) => {
    const [[node, other], gate] = [cluster.nodes, closedGate()];
    const clients = await connectMany(node.url);
    redirect(clients, other.url, gate);
    assert.deepEqual(await node.term(), { code: 0, signal: null });
    assert.match(node.log(), FORCED);
    gate.open();
    for (const client of clients) assert.equal((await client.waitReady(2)).recovered, true);
  }),
);

const RELOADING = { settings: { ...settings, auth: "hook", "rights.rooms": ["*"], "drain.deadline": "10m" } };

test(
  "clients that leave after an upgrade in place have the same pace",
  withConfiguredNodes(RELOADING, async ({ nodes: [node] }) => {
    const gate = closedGate();
    const clients = await connectMany(node.url);
    redirect(clients, node.url, gate);
    node.reload({ can: ["read"] });
    await node.logged(SLOWED);
    gate.open();
    for (const client of clients) assert.equal((await client.waitReady(2)).recovered, true);
  }),
);

const HANDLERS = { program: `${BUILT}/port`, nodes: 1 };

test(
  "an upgrade in place warns if it has to close many clients at once",
  withCluster(HANDLERS, async ({ cluster }) => {
    const [node] = cluster.nodes;
    // A slow node would shed some of a crowd, and these clients do not reconnect.
    for (let count = 0; count < CLIENTS; count++)
      await Player.enter(node.url, unique("user"), { transports: ["websocket"] });
    await upgrade(node);
    await node.logged(/closes them all at once.*connections=250/);
  }),
);

const HANGING = { auth: "hook", settings: { ...settings, "hook.timeout": "10m" } };

test(
  "bots that are never admitted stall no drain",
  withCluster(HANGING, async ({ cluster }) => {
    const [[node, other, third], gate] = [cluster.nodes, closedGate()];
    const clients = await connectMany(node.url);
    for (const { socket } of clients) socket.io.uri = third.url;
    const drained = moim(["drain", node.name, ...adminOf(third)], { timeout: 300_000 });
    await node.logged(/moving all clients/);
    for (const nth of range(BOTS)) new Client(other.url, { auth: { user: `bot${nth}`, waitFor: gate.name } });
    assert.match(await drained, /is drained/);
    for (const client of clients) assert.equal((await client.waitReady(2)).recovered, true);
  }),
);

const skip = skipWithoutRelease(RELEASE);
const PATIENT = { start: false, settings: { "drain.deadline": "10m" } };

test(
  "clients that never return, an older node and a frozen one stall no drain",
  { skip },
  withCluster(PATIENT, async ({ cluster }) => {
    const [node, older, frozen] = cluster.nodes;
    older.bin = unpack(RELEASE, cluster.folder);
    for (const each of cluster.nodes) each.start();
    await cluster.allReady();
    await connectMany(node.url, { reconnection: false });
    await frozen.freeze();
    node.term();
    await eventually("the node has stopped", () => !node.running);
    assert.deepEqual(await node.exit, { code: 0, signal: null });
    assert.doesNotMatch(node.log(), SLOWED);
  }),
);
