// A client that is refused for now makes no more attempts with a short `reconnectionDelay` than a default client does beside it.
import test from "node:test";
import assert from "node:assert/strict";
import { createServer } from "node:http";
import { Server } from "socket.io";
import { Backend } from "../harness/backend.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client, unique } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { stayed, upgrade } from "../harness/in_place.mjs";
import { eventually } from "../harness/wait.mjs";

/** Socket.IO's defaults, without their jitter. */
const DEFAULT_OPTIONS = {
  transports: ["polling", "websocket"],
  reconnectionDelay: 1000,
  reconnectionDelayMax: 5000,
  randomizationFactor: 0,
};

function countingClient(url, options) {
  const client = new Client(url, options);
  client.attempts = 1;
  client.manager.on("reconnect_attempt", () => (client.attempts += 1));
  return client;
}

/** Waits for this many attempts of a default client at a server that closes each connection after its CONNECT, and holds none. */
async function defaultClientMakes(attempts, cleanup) {
  const server = new Server(createServer().listen(0, "127.0.0.1")).use((socket) => socket.conn.close());
  cleanup(() => server.close());
  await eventually("a port", () => server.httpServer.address());
  const control = countingClient(`http://127.0.0.1:${server.httpServer.address().port}`, DEFAULT_OPTIONS);
  await eventually(`attempt ${attempts} of the default client`, () => control.attempts >= attempts);
  control.close();
}

function assertSlowedDown(clients, attemptsMax) {
  const attempts = clients.map((client) => client.attempts);
  assert.ok(Math.max(...attempts) <= attemptsMax, `attempts: ${attempts}`);
}

async function startWithHook(cluster, cleanup) {
  const backend = await Backend.start();
  cleanup(() => backend.close());
  backend.isDown = true;
  backend.answer = ({ auth }) =>
    backend.isDown && auth.name !== "bystander"
      ? { status: 503, body: {} }
      : { status: 200, body: { user: auth.name } };
  cluster.settings["hook.url"] = backend.url;
  cluster.nodes[0].start();
  await cluster.allReady();
  return backend;
}

const WITH_HOOK = { nodes: 1, auth: "hook", start: false };

test(
  "clients of a failing hook back off, delay nobody, and return",
  withCluster({ ...WITH_HOOK, settings: { "limits.connections-per-user": 1 } }, async ({ cluster, cleanup }) => {
    const [node] = cluster.nodes;
    const backend = await startWithHook(cluster, cleanup);
    const bystander = await Client.ready(node.url, { auth: { name: "bystander" } });
    const secondTab = countingClient(node.url, { auth: { name: "bystander" } });
    const clients = [["websocket"], ["polling"], ["polling", "websocket"]].map((transports) =>
      countingClient(node.url, { transports, auth: { name: unique("user") } }),
    );
    await defaultClientMakes(7, cleanup);
    assertSlowedDown([...clients, secondTab], 7);
    assert.ok(secondTab.events("moim:error", ({ code }) => code === "too_many_sessions").length > 0);

    await upgrade(node);
    stayed(bystander);

    backend.isDown = false;
    bystander.close();
    for (const client of [...clients, secondTab]) await client.waitReady();
    assert.deepEqual(
      clients.flatMap(({ finals }) => finals),
      [],
    );
  }),
);

test(
  "held clients do not fill a node",
  withCluster({ ...WITH_HOOK, settings: { "limits.connections": 20 } }, async ({ cluster, cleanup }) => {
    const [node] = cluster.nodes;
    await startWithHook(cluster, cleanup);
    const clients = Array.from({ length: 30 }, () => countingClient(node.url, { auth: { name: unique("user") } }));
    // A client that is always held needs minutes for this.
    await eventually("a client that is not held", () => clients.some(({ connects }) => connects.length >= 40));
    await Client.ready(node.url, { auth: { name: "bystander" } });
  }),
);

test(
  "clients of a node without a quorum back off, and those of a draining node are not held",
  withCluster({ settings: { "node.isolation": "6s" } }, async ({ cluster, step }) => {
    const [node, ...others] = cluster.nodes;

    await step("without a quorum", async () => {
      const returning = countingClient(node.url, { user: "ada" });
      await returning.waitReady();
      await returning.ok("join", "lobby");
      await Promise.all(others.map((other) => other.kill9()));
      await eventually("the node has disconnected its client", () => returning.outages.length > 0);
      await eventually("the node is not ready", async () => (await http(node.client, "/readyz")).status === 503);

      returning.attempts = 0;
      const clients = [returning, countingClient(node.url, { user: "bob" })];
      // Its polling handshake gets status 503, so it backs off without any help.
      const control = countingClient(node.url, { user: "control", ...DEFAULT_OPTIONS });
      await eventually("attempt 4 of the default client", () => control.attempts >= 4);
      assertSlowedDown(clients, 4);

      for (const other of others) other.start();
      await returning.waitReady(2);
      await clients[1].waitReady();
      assert.equal(returning.last.recovered, true);
      for (const client of [...clients, control]) client.close();
    });

    await step("in a drain", async () => {
      await cluster.allReady();
      await moim(["drain", node.name, ...adminOf(node)]);
      const client = countingClient(node.url, { user: "cy" });
      // A held client needs minutes for this.
      await eventually("50 attempts", () => client.attempts >= 50);
    });
  }),
);
