// `/v1/events` belongs to the cluster, not to one process.
import test from "node:test";
import assert from "node:assert/strict";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { upgrade } from "../harness/in_place.mjs";
import { withBackend } from "../harness/signed_backend.mjs";
import { PATIENCE, eventually, within } from "../harness/wait.mjs";

/// The kept events of a node, once it has all that are acknowledged.
function eventsOf(node, query) {
  return eventually(`the events of ${node.name}`, async () => {
    await node.cluster.admin(node, "/v1/bans?consistency=linearizable");
    const { status, text } = await http(node.admin, `/v1/events?follow=false&${query}`);
    return (
      status === 200 &&
      [...text.matchAll(/^event: (.*)\ndata: (.*)/gm)].map(([, type, data]) => ({ type, data: JSON.parse(data) }))
    );
  });
}

/// Posts messages, and checks that a node has all after the first, without a gap.
function ledger() {
  const ids = [];
  return {
    async post(node) {
      const body = { text: "x".repeat(60_000), mid: `${ids.length}` };
      ids.push(
        await eventually(
          "a message",
          async () => (await http(node.admin, "/v1/rooms/lobby/messages", { method: "POST", body })).json.id,
        ),
      );
    },
    check: async (node) =>
      assert.deepEqual(
        (await eventsOf(node, `type=message&after=${ids[0]}`)).map(({ data }) => data.id),
        ids.slice(1),
      ),
  };
}

test(
  "three nodes",
  withCluster({ links: true }, async ({ cluster, step }) => {
    const { post, check } = ledger();
    for (let n = 0; n < 25; n++) await post(cluster.nodes[0]);

    await step("the events survive a restart and a kill of each node", async () => {
      for (const end of ["term", "kill9"]) {
        for (const node of cluster.nodes) {
          await node[end]();
          await post(cluster.others(node)[0]);
          node.start();
          await cluster.ready(node);
          await check(node);
        }
      }
    });

    await step("a node that is cut off ends its streams, and has all events again after a snapshot", async () => {
      const [node, leader] = [await cluster.follower(), await cluster.leader()];
      const stream = await fetch(`http://127.0.0.1:${node.admin}/v1/events`);
      cluster.linksOf(node).forEach((link) => link.cut());
      assert.match(await within(PATIENCE, "the end of the stream", stream.text()), /^retry/);
      assert.equal((await http(node.admin, "/v1/events")).status, 503);
      await post(leader);
      await moim(["compact", ...adminOf(leader)], { code: 1 });
      cluster.linksOf(node).forEach((link) => link.heal());
      await node.logged(/a snapshot replaced this node's state/);
      await check(node);
    });

    await step("nodes that have lost the events get them when the only node that has them returns", async () => {
      const [keeper, ...others] = cluster.nodes;
      await moim(["compact", ...adminOf(keeper)]);
      await keeper.term();
      await Promise.all(others.map((node) => node.kill9()));
      others.forEach((node) => node.start());
      for (const node of others) assert.equal((await eventsOf(node, "after=00000000001"))[0].type, "gap");
      keeper.start();
      for (const node of others) await eventually("the events are back", () => check(node).then(() => true));
    });
  }),
);

test(
  "one node",
  withBackend({ nodes: 1 }, async ({ cluster, backend, step }) => {
    const [node] = cluster.nodes;

    await step("presence, marks and deletions are events, and those of a conversation name its users", async () => {
      const [ada, bob] = [await Client.ready(node.url, { user: "ada" }), await Client.ready(node.url, { user: "bob" })];
      const { room, id } = await ada.ok("message", { to: "bob", text: "1", moim: { direct: ["eve"] } });
      await bob.ok("react", { room, id, emoji: "👍" });
      await ada.ok("read", { room, id });
      await eventually("the first mark", () => backend.dataOf("read").length);
      await bob.ok("read", { room, id });
      bob.close();
      await eventually("bob is offline", () => backend.dataOf("offline").length);
      for (const path of [`/v1/rooms/${room}`, "/v1/users/ada"]) await http(node.admin, path, { method: "DELETE" });
      await eventually("the last event", () => backend.dataOf("user_deleted").length);
      const events = backend.delivered.map(({ type, data }) => ({ type, data }));
      assert.deepEqual(
        events.map(({ type, data }) => `${type} ${data.user ?? data.room}`),
        [
          "online ada",
          "online bob",
          "joined ada",
          "joined bob",
          "message ada",
          "reacted bob",
          "read ada",
          "read bob",
          "offline bob",
          "left ada",
          "left bob",
          `room_deleted ${room}`,
          "offline ada",
          "user_deleted ada",
        ],
      );
      for (const { data } of events) assert.deepEqual(data.moim?.direct, data.room && ["ada", "bob"]);
      assert.deepEqual(await eventsOf(node, `type=${events.map(({ type }) => type)}`), events);
    });

    await step("the events survive an upgrade in place and a restart, and a crash is a gap", async () => {
      const { post, check } = ledger();
      await post(node);
      for (const act of [upgrade, (node) => cluster.restart(node)]) {
        await post(node);
        await act(node);
        await check(node);
      }
      await node.kill9();
      node.start();
      assert.equal((await eventsOf(node, "after=00000000001"))[0].type, "gap");
    });
  }),
);
