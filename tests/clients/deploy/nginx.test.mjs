// nginx with the file of `scripts/deploy/`. It has no active health checks, and learns of a node only from the requests of clients.
import test from "node:test";
import assert from "node:assert/strict";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client, unique } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { Nginx, missing } from "../harness/nginx.mjs";
import { eventually } from "../harness/wait.mjs";

const CLIENTS = 10;
/// A node takes the harness for a balancer that polls `/readyz`. The deadline ends its wait for that balancer.
const settings = { "drain.deadline": "2s" };

/// Opens a WebSocket with a single attempt, and waits until it is ready or has failed.
async function connectOnce(url) {
  const client = new Client(url, { user: unique("user"), reconnection: false, timeout: false });
  await eventually("ready or a failure", () => client.last || client.manager.engine.readyState === "closed");
  return client;
}

test(
  "nginx refuses no WebSocket during a rolling restart",
  { skip: missing },
  withCluster({ settings }, async ({ cluster, cleanup }) => {
    const nginx = await Nginx.start(cluster);
    cleanup(() => nginx.close());

    for (const node of cluster.nodes) {
      await node.term();
      for (const other of cluster.others(node)) await cluster.ready(other);
      // The stopped node has the fewest connections, so nginx tries it and fails. The clients stay connected, because a
      // request that ends can reset nginx's count of a node's failures.
      const clients = await Promise.all(Array.from({ length: CLIENTS }, () => connectOnce(nginx.url)));
      assert.equal(clients.filter(({ last }) => last).length, CLIENTS, `all connect while ${node.name} is down`);
      node.start();
      await cluster.ready(node);
    }
  }),
);

test(
  "a drain moves a client that upgrades from polling only once",
  { skip: missing },
  withCluster({}, async ({ cluster, cleanup }) => {
    const nginx = await Nginx.start(cluster);
    cleanup(() => nginx.close());
    const [node] = cluster.nodes;
    const connect = () => Client.ready(node.url, { user: unique("user"), transports: ["polling", "websocket"] });
    const clients = await Promise.all(Array.from({ length: CLIENTS }, connect));
    const upgraded = () =>
      eventually("all have a WebSocket", () =>
        clients.every(({ manager }) => manager.engine.transport.name === "websocket"),
      );
    await upgraded();
    for (const { manager } of clients) manager.uri = nginx.url;

    await moim(["drain", node.name, ...adminOf(node)]);
    for (const client of clients) await client.waitReady(2);
    await upgraded();
    const { relayed } = (await cluster.admin(node, "/v1/cluster")).nodes.find(({ name }) => name === node.name);
    assert.deepEqual(
      { relayed, moves: clients.flatMap(({ outages }) => outages).length },
      { relayed: 0, moves: CLIENTS },
    );
  }),
);

const WARNING = /the balancer keeps sending clients to this draining node/g;
const withStickySessions = (site) =>
  site.replace("least_conn;", "ip_hash;").replace(/^ *proxy_(set_header X-Moim|next_upstream).*/gm, "");

test(
  "a node warns once if a sticky nginx keeps sending its clients back",
  { skip: missing },
  withCluster({}, async ({ cluster, cleanup }) => {
    const nginx = await Nginx.start(cluster, withStickySessions);
    cleanup(() => nginx.close());
    const client = await Client.ready(nginx.url, { user: unique("user") });
    const node = cluster.nodes.find(({ name }) => name === client.last.node);
    const status = () => moim(["status", ...adminOf(node)]);

    await moim(["drain", node.name, ...adminOf(node)]);
    await eventually("the status has the warning", async () => (await status()).match(WARNING));
    const attempts = client.connects.length;
    await eventually("the client is rejected again", () => client.connects.length > attempts + 1);
    await moim(["undrain", node.name, ...adminOf(node)]);
    await client.waitReady(2);
    assert.equal((await node.logged(WARNING)).length, 1);
    assert.equal((await status()).match(WARNING), null);
  }),
);
