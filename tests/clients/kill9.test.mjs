// A node that is killed, and all nodes stopped at once, while clients chat over each transport.
import test from "node:test";
import assert from "node:assert/strict";
import { withCluster } from "./harness/cluster.mjs";
import { Haproxy } from "./harness/haproxy.mjs";
import { http } from "./harness/http.mjs";
import { overEachTransport } from "./harness/load.mjs";
import { eventually } from "./harness/wait.mjs";

/// Sessions, rooms and members, each list in its order.
async function state(cluster) {
  const { sids, rooms, members } = await cluster.admin(cluster.nodes[1], "/v1/state?consistency=linearizable");
  const sorted = (map) => Object.fromEntries(Object.keys(map).sort().map((key) => [key, [...map[key]].sort()]));
  return [sids, rooms, members].map(sorted);
}

test("killed and stopped nodes cost no message", withCluster({}, async ({ cluster, step, cleanup }) => {
  const haproxy = await Haproxy.start(cluster);
  cleanup(() => haproxy.close());

  /// Nothing is lost, doubled or out of order while `trouble` happens to nodes. It returns their names.
  const harmless = (name, trouble) => step(name, async (t) => {
    const loads = await overEachTransport(haproxy.url, 15);
    const goOn = () => Promise.all([...loads.values()].map((load) => load.goesOn(5)));
    await goOn();
    const clients = [...loads.values()].flatMap(({ members }) => members.map(({ client }) => client));
    const places = clients.map(({ last }) => last.node);
    const names = await trouble({ goOn });
    await eventually("their clients are back", () => clients.every(({ readies }, i) => readies.length > 1 || !names.includes(places[i])));
    await goOn();
    for (const [name, load] of loads) {
      const wrong = await load.finish();
      t.diagnostic(`${name}: ${load.ledger.report()}`);
      assert.deepEqual(wrong, [], name);
      load.close();
    }
    await cluster.stateHashes();
  });

  for (const role of ["follower", "leader"]) {
    await harmless(`kill -9 of a ${role}`, async ({ goOn }) => {
      const victim = await cluster[role]();
      await victim.kill9();
      await goOn();
      victim.start();
      await cluster.ready(victim);
      await haproxy.sees(victim);
      return [victim.name];
    });
  }

  for (const how of ["term", "kill9"]) {
    await harmless(`a stop of all nodes (${how}): sessions, rooms and members are the same`, async () => {
      const before = await state(cluster);
      const exits = await Promise.all(cluster.nodes.map((node) => node[how]()));
      if (how === "term") {
        for (const exit of exits) assert.deepEqual(exit, { code: 0, signal: null }, "a signal is never refused");
        for (const node of cluster.nodes) assert.doesNotMatch(node.log(), /longer than drain.deadline/);
      }
      const [first, ...others] = cluster.nodes;
      first.start();
      const missing = await eventually("a node alone says who is missing", async () =>
        (await http(first.admin, "/readyz?verbose")).text.match(/2 of 3 voters must be running, and these do not answer: (.*); start them too/)?.[1]);
      assert.deepEqual(missing.split(", ").sort(), others.map((node) => `${node.name}@127.0.0.1:${node.peer}`));
      for (const node of others) node.start();
      await cluster.allReady();
      assert.deepEqual(await state(cluster), before);
      return cluster.nodes.map(({ name }) => name);
    });
  }
}));
