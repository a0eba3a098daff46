// `scripts/deploy/dns-haproxy.cfg` follows a DNS name while machines are replaced. All nodes have the same client port, each at its own
// loopback address.
import assert from "node:assert/strict";
import { mkdtempSync, readFileSync } from "node:fs";
import { join } from "node:path";
import test from "node:test";
import { Client } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { startDns } from "../harness/dns.mjs";
import { Fleet } from "../harness/fleet.mjs";
import { Haproxy } from "../harness/haproxy.mjs";
import { http } from "../harness/http.mjs";
import { overEachTransport } from "../harness/load.mjs";
import { freePort } from "../harness/ports.mjs";
import { eventually } from "../harness/wait.mjs";

const CLIENTS_PER_TRANSPORT = 3;
/// Addresses at which nothing listens. They fill more than 512 bytes of a DNS response.
const STOPPED_MACHINES = Array.from({ length: 40 }, (_, nth) => ({ host: `127.0.2.${nth + 1}` }));
/// Replacements for HAProxy's defaults, with which the test takes less time. The file's own lines come later, and override them.
const SHORT_DEFAULTS = [
  ...["nx", "refused", "timeout", "other"].map((status) => `hold ${status} 1ms`),
  "resolve_retries 1",
  "timeout resolve 100ms",
  "timeout retry 100ms",
];

/// The lines of a shipped file from `defaults` to the first server, without comments and the balancing algorithm.
function sharedLines(name) {
  const text = readFileSync(new URL(`../../../scripts/deploy/${name}`, import.meta.url), "utf8");
  const [sections] = text.match(/^defaults$.*?(?=^ +server)/ms);
  return sections.replace(/ *(#|balance ).*/g, "").match(/.+/g);
}

test("dns-haproxy.cfg differs from haproxy.cfg only in how it finds and chooses the nodes", () => {
  assert.deepEqual(sharedLines("dns-haproxy.cfg"), sharedLines("haproxy.cfg"));
});

test(
  "dns-haproxy.cfg follows replaced machines without a reload",
  withCluster({ start: false, settings: { "history.size": 100_000 } }, async ({ cluster, step, cleanup }) => {
    const fleet = new Fleet(cluster);
    const port = await freePort();
    const records = new Map();
    const dns = await startDns(records);
    cleanup(dns.close);

    function place(node) {
      node.host = `127.0.1.${cluster.nodes.indexOf(node) + 1}`;
      node.addresses = { ...node.addresses, client: `${node.host}:${port}` };
      return node;
    }
    const createNode = async () => place(await fleet.create());

    async function start(nodes) {
      for (const node of nodes) node.start();
      for (const { name, host } of nodes)
        await eventually(`${name} is ready`, async () => (await http(port, "/readyz", { host })).status === 200);
    }

    /// Waits until HAProxy has acted on the state of the DNS server. A failed resolution takes several queries.
    function resolvesAgain() {
      const wanted = dns.queries + 6;
      return eventually("HAProxy resolves the name again", () => dns.queries >= wanted);
    }

    function publish(machines) {
      const hosts = machines.map(({ host }) => host);
      records.set("moim.internal", hosts);
    }

    /// Starts HAProxy while the name does not exist, publishes the running nodes, and runs `body` while clients chat.
    async function whileChatting(edit, body) {
      records.clear();
      const folder = mkdtempSync(join(cluster.folder, "balancer-"));
      const localize = (text) =>
        edit(text)
          .replace("parse-resolv-conf", [`nameserver test 127.0.0.1:${dns.port}`, ...SHORT_DEFAULTS].join("\n"))
          .replace("moim.internal:3000", `moim.internal:${port}`);
      const options = { mode: "offered", shipped: "dns-haproxy.cfg", edit: localize };
      const haproxy = await Haproxy.start({ folder, nodes: [] }, options);
      const loads = [];
      try {
        publish(fleet.running);
        await usesExactly(haproxy, fleet.running);
        loads.push(...(await overEachTransport(haproxy.url, CLIENTS_PER_TRANSPORT)).values());
        await body({ haproxy, clients: loads.flatMap(({ members }) => members.map(({ client }) => client)) });
        await Promise.all(loads.map((load) => load.goesOn(CLIENTS_PER_TRANSPORT)));
        for (const load of loads) assert.deepEqual(await load.finish(), []);
      } finally {
        for (const load of loads) load.close();
        await haproxy.close();
      }
    }
    const usesExactly = (haproxy, nodes) =>
      eventually("HAProxy uses these nodes and no others", async () => {
        const slots = await Promise.all(nodes.map(({ host }) => haproxy.serverAt(host)));
        assert.deepEqual((await haproxy.up()).sort(), slots.sort());
        return true;
      });
    const assertNoneDisconnected = (clients, cause) =>
      assert.deepEqual(
        clients.flatMap(({ outages }) => outages),
        [],
        `${cause} disconnects nobody`,
      );

    await start(cluster.nodes.map(place));

    await step("clients keep their sessions through DNS outages and a blue-green deploy", () =>
      whileChatting(
        (text) => text,
        async ({ haproxy, clients }) => {
          for (const failure of ["NXDOMAIN", "REFUSED", "SERVFAIL", "timeout"]) {
            dns.failure = failure;
            await resolvesAgain();
            assertNoneDisconnected(clients, failure);
          }
          dns.failure = undefined;

          const blue = fleet.running;
          const green = [await createNode(), await createNode(), await createNode()];
          publish([...blue, ...STOPPED_MACHINES, ...green]);
          await eventually("green has a slot", () => haproxy.serverAt(green.at(-1).host));
          // New clients get in, although HAProxy tries the unchecked addresses first.
          for (const transports of [["websocket"], ["polling", "websocket"]])
            (await Client.ready(haproxy.url, { user: "newcomer", transports })).close();
          await start(green);
          await usesExactly(haproxy, [...blue, ...green]);
          publish(green);
          await resolvesAgain();
          assertNoneDisconnected(clients, "removing blue from the name");
          await fleet.terminate(blue);
          await fleet.hasVoters(green);
          await usesExactly(haproxy, green);
        },
      ),
    );

    await step("a new address takes over the slot of a killed node", () =>
      whileChatting(
        (text) => text.replace(/hold obsolete .*/, "hold obsolete 1s"),
        async ({ haproxy, clients }) => {
          const victim = fleet.running.find(({ name }) => name === clients.at(-1).last.node);
          const slot = await haproxy.serverAt(victim.host);
          await victim.kill9();
          publish(fleet.running);
          await eventually("the slot is free", async () => !(await haproxy.serverAt(victim.host)));

          const survivors = fleet.running;
          const successor = await createNode();
          publish([...survivors, successor]);
          await start([successor]);
          await usesExactly(haproxy, fleet.running);
          assert.equal(await haproxy.serverAt(successor.host), slot);
          await eventually("it serves a client", async () => {
            const client = await Client.ready(haproxy.url, { user: "newcomer" });
            client.close();
            return client.last.node === successor.name;
          });
        },
      ),
    );
  }),
);
