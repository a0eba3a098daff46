// Every node is restarted once, one after another, while clients chat through each balancer for which `scripts/deploy/` has a
// file, and over each transport. None of them routes by the sid here, so the nodes proxy. route_by_sid.test.mjs covers the routing.
import test from "node:test";
import assert from "node:assert/strict";
import { mkdtempSync } from "node:fs";
import { join } from "node:path";
import * as caddy from "./harness/caddy.mjs";
import { Client, unique } from "./harness/client.mjs";
import { withCluster } from "./harness/cluster.mjs";
import { Haproxy } from "./harness/haproxy.mjs";
import { overEachTransport } from "./harness/load.mjs";
import * as nginx from "./harness/nginx.mjs";

const BALANCERS = {
  HAProxy: { start: (at) => Haproxy.start(at, { mode: "offered", bySid: false }) },
  "HAProxy, passing bytes on": { start: (at) => Haproxy.start(at, { mode: "tcp" }) },
  nginx: { start: (at) => nginx.Nginx.start(at), missing: nginx.missing },
  Caddy: { start: (at) => caddy.Caddy.start(at), missing: caddy.missing },
};
const settings = { "presence.grace": "15s" };
/// Clients for each balancer and transport. scripts/nightly.sh has the time for 300 in all.
const EACH = process.env.MOIM_TEST_NIGHTLY ? 25 : 5;

test("a rolling restart loses, doubles and reorders nothing, and makes nobody offline", withCluster({ settings }, async ({ cluster, step, cleanup }) => {
  const balancers = [];
  const loads = new Map();
  for (const [name, { start, missing }] of Object.entries(BALANCERS)) {
    if (missing) {
      await step(name, (t) => t.skip(missing));
      continue;
    }
    const balancer = await start({ folder: mkdtempSync(join(cluster.folder, "balancer-")), nodes: cluster.nodes });
    cleanup(() => balancer.close());
    balancers.push(balancer);
    for (const [transport, load] of await overEachTransport(balancer.url, EACH)) loads.set(`${name}, ${transport}`, load);
  }
  const goOn = () => Promise.all([...loads.values()].map((load) => load.goesOn(5)));
  await goOn();
  for (const node of cluster.nodes) {
    await cluster.restart(node, balancers);
    await goOn();
  }

  for (const [name, load] of loads) {
    await step(name, async (t) => {
      // Each client has lost its link at least once, when its node was restarted.
      const wrong = await load.finish({ demand: { reconnects: load.members.length } });
      t.diagnostic(load.ledger.report());
      assert.deepEqual(wrong, []);
    });
  }

  await step("nginx asks no node for its health, and still finds the next one at the first attempt", (t) => {
    const load = loads.get("nginx, WebSocket");
    if (!load) return t.skip(nginx.missing);
    const attempts = load.members.flatMap(({ client }) => client.outages.map((outage) => outage.attempts));
    assert.deepEqual(attempts.filter((count) => count !== 1), []);
  });

  await step("presence", async () => {
    // This user loses its link after everybody has returned. Once it is offline, no verdict on the others is to come.
    const room = unique("room");
    const [witness, gone] = await Promise.all([1, 2].map(() => Client.ready(cluster.nodes[0].url, { user: unique("user") })));
    for (const client of [witness, gone]) await client.ok("join", room);
    gone.manager.reconnection(false);
    gone.dropTransport();
    await witness.next("offline", ({ user }) => user === gone.user);
    for (const { members } of loads.values()) {
      for (const { client } of members) assert.deepEqual([...client.events("online"), ...client.events("offline")], []);
      const { users } = await members[0].client.ok("users", members[0].rooms[0]);
      assert.deepEqual(users.filter(({ online }) => !online), []);
    }
  });
  await cluster.stateHashes();
}));
