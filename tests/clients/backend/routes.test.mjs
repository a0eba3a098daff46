// The routes of the admin port that an application's backend uses.
import test from "node:test";
import assert from "node:assert/strict";
import { join } from "node:path";
import { CAN_ALL, detailsOf } from "../harness/chat.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";

test(
  "routes of a backend",
  withCluster({ nodes: 1, settings: { ...CAN_ALL, "text-type": "any" } }, async ({ cluster, step }) => {
    const [node] = cluster.nodes;
    const [post, get] = [
      (path, body) => http(node.admin, path, { method: "POST", body }),
      (path) => cluster.admin(node, path),
    ];
    const [ada, bob] = await Promise.all(
      ["ada", "bob"].map((user) => Client.ready(node.url, { user, reconnection: false })),
    );
    const between = ["ada", "bob"];

    await step("a direct message begins the conversation once, as the server or as a user", async () => {
      const { json: first } = await post("/v1/direct", { between, text: "accepted", mid: "m" });
      assert.deepEqual((await post("/v1/direct", { between: ["bob", "ada"], text: "accepted", mid: "m" })).json, first);
      await post("/v1/direct", { between, user: "bob", text: "thanks" });
      const { room, messages } = await ada.ok("history", { to: "bob" });
      assert.deepEqual(
        [room, messages.map(({ user, text }) => [user, text])],
        [
          first.room,
          [
            [null, "accepted"],
            ["bob", "thanks"],
          ],
        ],
      );
      assert.deepEqual(ada.messages(room), messages);
      for (const [body, status] of [
        [{ between: ["ada", "ada "] }, 400],
        [{ between, user: "eve" }, 400],
        [{ between: ["cy", "bob"], mid: "m" }, 409],
      ]) {
        assert.equal((await post("/v1/direct", { text: "accepted", ...body })).status, status);
      }
    });

    await step("a user's rooms, unread messages and blocks", async () => {
      for (const client of [ada, bob]) await client.ok("join", "a");
      const sent = [];
      for (const address of [{ room: "a" }, { room: "a" }, { to: "bob" }, { room: "a" }])
        sent.push(await ada.ok("message", { ...address, text: sent.length }));
      await bob.ok("read", { room: "a", id: sent[0].id });
      await bob.next("moim:read");
      const page = await get("/v1/users/bob/rooms?limit=1");
      assert.deepEqual(
        [...page.rooms, ...(await get(`/v1/users/bob/rooms?after=${page.next}`)).rooms],
        [
          { room: "a", last: sent[3].id, read: sent[0].id, unread: 2 },
          { room: sent[2].room, direct: between, last: sent[2].id, read: null, unread: 2 },
        ],
      );
      const first = await get("/v1/users/bob/unread?limit=2");
      const pages = [
        first,
        await get(`/v1/users/bob/unread?after=${first.next}`),
        await get(`/v1/users/bob/unread?after=${sent[1].id}&before=${sent[3].id}`),
      ];
      assert.deepEqual(
        pages.map(({ messages }) => messages.map(({ text }) => text)),
        [["accepted", 1], [2, 3], [2]],
      );
      await bob.ok("block", { user: "ada" });
      assert.deepEqual(
        [(await get("/v1/users/bob/blocks")).users, (await post("/v1/direct", { between, text: 1 })).status],
        [["ada"], 409],
      );
    });

    await step("members get a room's data at a join, in their list, live and in a replay", async () => {
      const [room, set] = ["titled", (data) => post("/v1/rooms/titled/data", { data })];
      await set({ title: "one" });
      for (const [client, only] of [[ada], [bob, "session"]])
        assert.deepEqual((await client.ok("join", { room, only })).data, { title: "one" });
      assert.deepEqual((await detailsOf(ada, room)).data, { title: "one" });
      const stranger = await Client.ready(node.url, { user: "eve" });
      await new Promise((resolve) => (ada.socket.once("disconnect", resolve), ada.dropTransport()));
      for (const data of ["two", null]) await set(data);
      ada.socket.connect();
      assert.equal((await ada.waitReady(2)).recovered, true);
      const seen = async (client) => (
        await client.ok("rooms"),
        client.log.filter(({ event }) => event === "moim:room").map(({ args }) => args[0].data)
      );
      assert.deepEqual(await Promise.all([ada, bob, stranger].map(seen)), [[null], ["two", null], []]);
      assert.deepEqual([(await set("x".repeat(4095))).status, (await set(undefined)).status], [413, 400]);
    });

    await step("a backup has the data of an empty room", async () => {
      await post("/v1/rooms/empty/data", { data: 7 });
      const file = join(cluster.folder, "backup");
      await moim(["backup", file, ...adminOf(node)]);
      await node.term();
      node.data += "-restored";
      await moim(["restore", file, "--data", node.data]);
      node.start();
      await cluster.ready(node);
      assert.equal((await get("/v1/rooms/empty")).data, 7);
    });
  }),
);
