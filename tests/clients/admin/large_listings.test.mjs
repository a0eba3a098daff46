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

test(
  "the counts of a large namespace follow its rooms and sessions",
  withCluster({ nodes: 1 }, async ({ cluster }) => {
    const [node] = cluster.nodes;
    const counts = async () => (await cluster.admin(node, "/v1/namespaces")).namespaces;
    const clients = [];
    for (let n = 0; n < 120; n++) {
      clients.push(await Client.ready(node.url, { user: `user${n}` }));
      await clients[n].ok("join", `room${n}`);
    }
    assert.deepEqual(await counts(), [{ ns: "/", rooms: 120, users: 120, sids: 120, sockets: 120 }]);

    const secondTab = await Client.ready(node.url, { user: "user0" });
    await secondTab.ok("join", "annex");
    for (const room of ["room1", "room2", "room3"]) await http(node.admin, `/v1/rooms/${room}`, { method: "DELETE" });
    for (const user of ["user1", "user2"]) await http(node.admin, `/v1/users/${user}`, { method: "DELETE" });
    assert.deepEqual(await counts(), [{ ns: "/", rooms: 118, users: 118, sids: 119, sockets: 119 }]);
  }),
);

test(
  "a page of offline recipients covers a thousand members",
  withCluster({ nodes: 1 }, async ({ cluster }) => {
    const [node] = cluster.nodes;
    const post = (path, body) => http(node.admin, path, { method: "POST", body });
    const members = Array.from({ length: 1050 }, (_, n) => `member${n}`).sort();
    for (let start = 0; start < members.length; start += 50) {
      await Promise.all(
        members.slice(start, start + 50).map((user) => post(`/v1/users/${user}/join`, { room: "hall" })),
      );
    }
    const { id } = (await post("/v1/rooms/hall/messages", { text: "news" })).json;

    const first = await cluster.admin(node, `/v1/rooms/hall/messages/${id}/offline`);
    assert.deepEqual(first.users, members.slice(0, 1000));
    const second = await cluster.admin(node, `/v1/rooms/hall/messages/${id}/offline?after=${first.next}`);
    assert.deepEqual([second.users, second.next], [members.slice(1000), undefined]);
  }),
);
