// What a client costs whose WebSocket is proxied through an encrypted tunnel, before and after an upgrade in place.
import test from "node:test";
import assert from "node:assert/strict";
import { readFileSync, readdirSync } from "node:fs";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client, unique } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { stayed, upgrade } from "../harness/in_place.mjs";
import { eventually } from "../harness/wait.mjs";

const CLIENTS = 40;
/// The kind of timer that `/proc/net/tcp` shows for a keepalive.
const KEEPALIVE_TIMER = "02";

const descriptors = (nodes) => nodes.reduce((sum, { pid }) => sum + readdirSync(`/proc/${pid}/fd`).length, 0);

/// The timer of each open connection to this port.
function timersOfConnectionsTo(port) {
  const rows = readFileSync("/proc/net/tcp", "utf8").trim().split("\n").slice(1);
  const connections = rows.map((row) => row.trim().split(/\s+/)).filter(([, , , state]) => state === "01");
  const toPort = connections.filter(([, , remote]) => parseInt(remote.split(":")[1], 16) === port);
  return toPort.map(([, , , , , timer]) => timer.split(":")[0]);
}

test(
  "a proxied client takes one slot and three descriptors, and has no keepalive",
  withCluster({ encrypted: true, start: false }, async ({ cluster, step }) => {
    const [owner, front] = cluster.nodes;
    owner.env.MOIM_LIMITS_CONNECTIONS = String(CLIENTS / 2);
    for (const node of cluster.nodes) node.start();
    for (const node of cluster.nodes) await cluster.ready(node);
    const before = descriptors([owner, front]);
    const options = { transports: ["polling", "websocket"], transportOptions: { websocket: { port: front.client } } };
    const clients = [];
    while (clients.length < CLIENTS) {
      const client = await Client.ready(owner.url, { user: unique("user"), ...options });
      await eventually("it has a WebSocket", () => client.manager.engine.transport.name === "websocket", { every: 1 });
      clients.push(client);
    }
    const checkCosts = async () => {
      await Promise.all(clients.map((client) => client.ok("join", "lobby")));
      clients.forEach(stayed);
      await eventually("each has three descriptors", () => descriptors([owner, front]) - before < 4 * CLIENTS);
      const timers = [owner, front].flatMap(({ peer }) => timersOfConnectionsTo(peer));
      assert.ok(timers.length >= CLIENTS && !timers.includes(KEEPALIVE_TIMER), timers.join());
    };

    await step("after connecting", checkCosts);
    await step("moim status has a hint", async () => {
      assert.match(await moim(["status", ...adminOf(front)]), /^hint: 40 clients are proxied .*Route by the sid/m);
    });
    await step("after both nodes were upgraded in place", async () => {
      for (const node of [owner, front]) assert.deepEqual(await upgrade(node), [CLIENTS, 0], node.name);
      await checkCosts();
    });
  }),
);
