// Lists of the admin port that are read in batches: their counts are exact.
import test from "node:test";
import assert from "node:assert/strict";
import { Client } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";

test(
  "a large room counts the sessions of its few connected members",
  withCluster({ nodes: 1 }, async ({ cluster }) => {
    const [node] = cluster.nodes;
    for (let n = 0; n < 120; n++)
      await http(node.admin, `/v1/users/member${n}/join`, { method: "POST", body: { room: "hall" } });
    const users = ["member0", "member0", "member0", "member99", "visitor", "stranger"];
    const [muted, , , , visitor] = await Promise.all(users.map((user) => Client.ready(node.url, { user })));
    await muted.ok("leave", { room: "hall", only: "session" });
    await visitor.ok("join", { room: "hall", only: "session" });
    const [{ members, sids }] = (await cluster.admin(node, "/v1/rooms")).rooms;
    assert.deepEqual({ members, sids }, { members: 120, sids: 4 });
  }),
);
