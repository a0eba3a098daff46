// A cluster goes on without one node; stops, and says so, without two.
import test from "node:test";
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client, unique } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { Fleet } from "../harness/fleet.mjs";
import { http } from "../harness/http.mjs";
import { eventually } from "../harness/wait.mjs";

const isReady = async (node) => (await http(node.client, "/readyz")).status === 200;

test(
  "one dead goes on; two dead refuse and come back by themselves",
  withCluster({}, async ({ cluster, step }) => {
    const leader = await cluster.leader();
    const [last, second] = cluster.others(leader);
    const room = unique("room");
    const client = await Client.ready(last.url, { user: unique("user") });
    await client.ok("join", room);

    await step("one dead (the leader): writes go on after one election", async () => {
      await leader.kill9();
      await eventually(
        "a write",
        async () => (await client.request("message", { room, text: "1" }, { timeout: 1000 })).ok,
      );
      assert.equal(client.outages.length, 0, "the clients of the other nodes stay");
    });

    const mid = randomUUID();
    await step("two dead: requests are refused with retry, and never half carried out", async () => {
      const { messages: before } = await client.ok("history", { room, limit: 100 });
      await second.kill9();
      const answer = await eventually("an answer", () => client.request("message", { room, text: "minority", mid }));
      assert.equal(answer.ok, false);
      assert.equal(answer.error.code, "unavailable");
      assert.equal(answer.error.retry, true);
      assert.equal(
        client.messages(room).some(({ text }) => text === "minority"),
        false,
      );
      assert.ok(before.length > 0);
      const read = await http(last.admin, "/v1/state?consistency=linearizable");
      assert.equal(read.status, 503);
      assert.equal((await http(last.admin, "/v1/state")).status, 200, "a local read goes on, and says how old it is");
    });

    await step("a node without a quorum is not ready and lets its clients go, without a final word", async () => {
      await eventually("not ready", async () => !(await isReady(last)));
      await eventually("closed", () => client.outages.length > 0);
      assert.deepEqual(client.finals, []);
    });

    await step("one more node back: it serves by itself, and the client recovers", async () => {
      second.start();
      await cluster.ready(second);
      await cluster.ready(last);
      const ready = await client.waitReady(2);
      assert.equal(ready.recovered, true);
      await eventually(
        "the retry",
        async () => (await client.request("message", { room, text: "minority", mid }, { timeout: 2000 })).ok,
      );
      assert.equal(client.messages(room).filter(({ text }) => text === "minority").length, 1);
      leader.start();
      await cluster.ready(leader);
      await cluster.stateHashes();
    });
  }),
);

for (const role of ["leader", "follower"]) {
  test(
    `a spare and the surviving ${role} give the same diagnosis of a lost quorum`,
    withCluster({}, async ({ cluster }) => {
      const [spare] = await new Fleet(cluster).launch(1);
      const leader = await cluster.leader();
      const survivor = role === "leader" ? leader : cluster.others(leader).find((node) => node !== spare);
      await Promise.all(cluster.others(survivor).map((node) => node !== spare && node.kill9()));
      // A leader without a quorum pauses its heartbeats for only 2 s at a time.
      await eventually("the spare has not taken a heartbeat for a quorum", async () => {
        const { text } = await http(spare.admin, "/readyz?verbose");
        return Number(text.match(/^isolated: .* for (\d+) ms/m)?.[1]) > 5000;
      });
      for (const via of [spare, survivor]) {
        const status = await moim(["status", ...adminOf(via)], { code: 1 });
        assert.match(status, /no leader with a quorum now.*moim node recover/);
        assert.doesNotMatch(status, /\*|firewall|heard from|is not a voter/);
        assert.match(await moim(["node", "list", ...adminOf(via)]), /no leader with a quorum now/);
        const { leader, nodes } = await cluster.admin(via, "/v1/cluster");
        assert.deepEqual([leader, ...nodes.map(({ stall }) => stall)], Array(5).fill(null));
      }
    }),
  );
}

test(
  "a transfer of leadership to a dead node is refused",
  withCluster({}, async ({ cluster }) => {
    const leader = await cluster.leader();
    const [dead] = cluster.others(leader);
    await dead.kill9();
    const request = {
      method: "POST",
      headers: { "content-type": "application/json" },
      body: JSON.stringify({ node: dead.name }),
    };
    const response = await fetch(`http://127.0.0.1:${leader.admin}/v1/cluster/leader`, request);
    assert.equal(response.ok, false, await response.text());
  }),
);

test(
  "a node warns only if its stop ends the quorum",
  withCluster({}, async ({ cluster }) => {
    const leader = await cluster.leader();
    const [first, second] = cluster.others(leader);
    await first.term();
    await second.logged(new RegExp(`${first.name} is gone`));
    await second.term();
    assert.doesNotMatch(first.log(), /loses the quorum/);
    assert.match(second.log(), new RegExp(`WARN.*loses the quorum.*${first.name}`));
  }),
);
