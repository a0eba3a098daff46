// Unusual cases of stock clients in several languages: none of them is turned away for good.
import test from "node:test";
import assert from "node:assert/strict";
import { Client, unique } from "./harness/client.mjs";
import { withCluster } from "./harness/cluster.mjs";
import { Haproxy } from "./harness/haproxy.mjs";
import { PythonClient, missing } from "./harness/python.mjs";
import { eventually, sleep } from "./harness/wait.mjs";

const TRANSPORTS = ["websocket", "polling"];

test("clients of one node", { timeout: 300_000 }, withCluster({ nodes: 1 }, async ({ cluster, step, cleanup }) => {
  const [node] = cluster.nodes;

  await step("a text that is too large is answered", async () => {
    for (const transport of TRANSPORTS) {
      const client = await Client.ready(node.url, { user: unique("photo"), transports: [transport] });
      await client.ok("join", "photos");
      for (const bytes of [100_000, 200_000, 990_000]) {
        const answer = await client.request("message", { room: "photos", text: "x".repeat(bytes) });
        assert.equal(answer.error?.code, "too_large", `${transport}, ${bytes} bytes`);
      }
      await client.ok("message", { room: "photos", text: "a smaller one" });
      assert.equal(client.outages.length, 0);
    }
  });

  await step("the log says who sent a packet that is longer than any may be", async () => {
    for (const transport of TRANSPORTS) {
      const client = await Client.ready(node.url, { user: unique("film"), transports: [transport] });
      client.socket.emit("message", { room: "films", text: "x".repeat(1_200_000) });
      await client.waitReady(2);
      const line = await eventually("a line", () => node.log().split("\n").find((line) => line.includes(client.user)));
      assert.match(line, /WARN.*too long.*bytes=1200\d\d\d max=1000000/, transport);
    }
  });

  await step("python-socketio: an event whose name its JSON escapes is answered", async (t) => {
    if (missing()) return t.skip(missing());
    for (const transport of TRANSPORTS) {
      const client = await PythonClient.ready(node.url, { user: unique("python"), transports: [transport] });
      cleanup(() => client.close());
      assert.equal((await client.request("반응", { room: "lobby" })).error?.code, "unknown_event");
      await client.ok("join", "lobby");
      assert.equal(client.readies.length, 1);
    }
  });
}));

test("clients that come while a node stops are on a WebSocket", { timeout: 60_000 }, withCluster({}, async ({ cluster, cleanup }) => {
  const haproxy = await Haproxy.start(cluster, { check: "inter 400ms fall 3 rise 2" });
  cleanup(() => haproxy.close());
  const [node] = cluster.nodes;
  // The node learns from two checks how long its balancer needs. Otherwise it may exit while HAProxy still sends it clients.
  await haproxy.checksAgain(node);
  const stopped = node.term();
  const clients = [];
  // The loop ends long after HAProxy has noticed the stop. HAProxy takes the nodes in turn, so one client of each round comes to
  // the node that stops.
  while (node.running || (await haproxy.up()).includes(node.name)) {
    for (let i = 0; i < cluster.nodes.length; i++) {
      clients.push(new Client(haproxy.url, { user: unique("guest"), transports: ["websocket", "polling"], tryAllTransports: true }));
    }
    await sleep(100);
  }
  await stopped;
  await Promise.all(clients.map((client) => client.waitReady()));
  const transports = clients.map((client) => client.manager.engine.transport.name);
  assert.deepEqual(transports.filter((name) => name !== "websocket"), []);
  assert.deepEqual(clients.flatMap((client) => client.events("connect_error")), []);
}));
