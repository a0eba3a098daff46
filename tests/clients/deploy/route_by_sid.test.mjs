// The balancer files of `scripts/deploy/` route by the sid's node prefix, so no node proxies a client with default transports.
import test from "node:test";
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { Caddy, missing as missingCaddy } from "../harness/caddy.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { Haproxy } from "../harness/haproxy.mjs";
import { skipWithout } from "../harness/installed.mjs";
import { Load } from "../harness/load.mjs";
import { Nginx, missing as missingNginx } from "../harness/nginx.mjs";
import { freePort } from "../harness/ports.mjs";
import { eventually } from "../harness/wait.mjs";
import { range, withWorkers } from "../workers/support/harness.mjs";
import { Traffic } from "../workers/support/traffic.mjs";

const DEFAULT_TRANSPORTS = ["polling", "websocket"];
/// Clients for each balancer. Without routing, two in three would be proxied.
const CLIENTS = 9;

/// Starts HAProxy with a self-signed certificate, which its `ca` contains.
async function startWithTls(at) {
  const pem = join(at.folder, "chat.pem");
  const request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=localhost";
  const files = ["-keyout", `${pem}.key`, "-out", pem];
  execFileSync("openssl", [...request.split(" "), "-addext", "subjectAltName=IP:127.0.0.1", ...files], {
    stdio: "pipe",
  });
  return Object.assign(await Haproxy.start(at, { mode: "offered", pem }), { ca: readFileSync(pem, "utf8") });
}

const BALANCERS = {
  HAProxy: { start: (at) => Haproxy.start(at, { mode: "offered" }) },
  "HAProxy with TLS": { start: startWithTls, missing: skipWithout("openssl") },
  nginx: { start: (at, fillInPrefixes) => Nginx.start(at, fillInPrefixes), missing: missingNginx },
  Caddy: { start: (at, fillInPrefixes) => Caddy.start(at, fillInPrefixes), missing: missingCaddy },
};

/// Returns a function that replaces the placeholders of a file as its comment says.
async function prefixFiller({ nodes }) {
  const list = await moim(["node", "list", ...adminOf(nodes[0])]);
  const ids = nodes.map(({ name }) => list.match(new RegExp(`^${name} .* (\\d+)$`, "m"))[1]);
  const prefixes = execFileSync("printf", ["%016x\\n", ...ids], { encoding: "utf8" }).split("\n");
  return (text) => text.replace(/PREFIX_OF_([ABC])/g, (_, letter) => prefixes["ABC".indexOf(letter)]);
}

/// What a node reports about itself.
async function statusOf(cluster, node) {
  return (await cluster.admin(node, "/v1/cluster")).nodes.find(({ name }) => name === node.name);
}

async function busiestNode(cluster) {
  const counts = await Promise.all(cluster.nodes.map(async (node) => (await statusOf(cluster, node)).sockets));
  return cluster.nodes[counts.indexOf(Math.max(...counts))];
}

/// Waits until all sockets have upgraded, and no node proxies a WebSocket.
async function noneIsProxied(cluster, sockets) {
  await eventually("all have a WebSocket", () =>
    sockets.every((socket) => socket.connected && socket.io.engine.transport.name === "websocket"),
  );
  for (const node of cluster.nodes.filter(({ running }) => running))
    await eventually(`${node.name} proxies nothing`, async () => (await statusOf(cluster, node)).relayed === 0);
}

test(
  "chat clients reach their own node through each balancer",
  withCluster({}, async ({ cluster, step, cleanup }) => {
    const fillInPrefixes = await prefixFiller(cluster);
    const balancers = [];
    const loads = new Map();
    const upgrading = [];
    for (const [name, { start, missing }] of Object.entries(BALANCERS)) {
      if (missing) {
        await step(name, (t) => t.skip(missing));
        continue;
      }
      const folder = mkdtempSync(join(cluster.folder, "balancer-"));
      const balancer = await start({ folder, nodes: cluster.nodes }, fillInPrefixes);
      cleanup(() => balancer.close());
      balancers.push(balancer);
      const startLoad = async (clients, transports) => {
        const options = { transports, ca: balancer.ca };
        const load = await Load.start({ urls: [balancer.url], clients, rooms: 4, rate: 8, options });
        cleanup(() => load.close());
        loads.set(`${name}, ${transports.join(" then ")}`, load);
        return load.members.map(({ client }) => client);
      };
      upgrading.push(...(await startLoad(CLIENTS, DEFAULT_TRANSPORTS)));
      await startLoad(3, ["polling"]);
    }
    const sockets = upgrading.map(({ socket }) => socket);
    async function settle() {
      await Promise.all([...loads.values()].map((load) => load.goesOn(3)));
      await noneIsProxied(cluster, sockets);
    }

    await step("none is proxied at first", settle);

    await step("none is proxied after a reload of HAProxy, which empties its table", async () => {
      await Promise.all(balancers.map((balancer) => balancer.reload?.()));
      await settle();
      const returns = upgrading.map((client) => client.waitReady(client.readies.length + 1));
      for (const client of upgrading) client.dropTransport();
      await Promise.all(returns);
      await settle();
    });

    await step("kill -9 disconnects only the clients of that node", async () => {
      const victim = cluster.nodes.find(({ name }) => name === upgrading[0].last.node);
      const expected = upgrading.map(({ outages, last }) => outages.length + Number(last.node === victim.name));
      await victim.kill9();
      await eventually("its clients have moved", () => upgrading.every(({ last }) => last.node !== victim.name));
      await settle();
      assert.deepEqual(
        upgrading.map(({ outages }) => outages.length),
        expected,
      );
      victim.start();
      await cluster.ready(victim);
      for (const balancer of balancers) await balancer.sees(victim);
    });

    await step("none is proxied after any step of a rolling restart", async () => {
      for (const node of cluster.nodes) {
        await cluster.restart(node, balancers);
        await settle();
      }
    });

    for (const [name, load] of loads) {
      await step(`${name}: all have recovered, and nothing is lost`, async () => {
        assert.deepEqual(await load.finish({ demand: { reconnects: load.members.length } }), []);
      });
    }
  }),
);

test(
  "the clients of workers reach their own node through workers-haproxy.cfg",
  withWorkers({}, async ({ app, cluster, step, cleanup }) => {
    const worker = await app.start("chat", { recovery: {} });
    const workerPorts = [worker.config.port, await freePort()];
    const balancer = await Haproxy.start(cluster, { mode: "offered", workerPorts });
    cleanup(() => balancer.close());
    const connect = () => app.connect("/", { server: balancer, transports: DEFAULT_TRANSPORTS });
    const clients = await Promise.all(range(CLIENTS).map(connect));
    const sockets = clients.map(({ socket }) => socket);
    const traffic = await Traffic.of(clients);
    await noneIsProxied(cluster, sockets);

    const faults = {
      "a reload of HAProxy and a restart": (node) => balancer.reload().then(() => cluster.restart(node, [balancer])),
      "kill -9": (node) => node.kill9(),
    };
    for (const [name, fault] of Object.entries(faults)) {
      await step(`all recover from ${name}, and none is proxied`, async () => {
        const node = await busiestNode(cluster);
        const changes = await traffic.during(() => fault(node));
        assert.deepEqual([...new Set(changes.flat())], ["lost", "recovered"]);
        await noneIsProxied(cluster, sockets);
      });
    }
  }),
);
