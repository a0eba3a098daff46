// Direct messages, blocks, private rooms and profiles, for clients whose tokens have narrow rights.
import test, { after } from "node:test";
import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Backend } from "../harness/backend.mjs";
import { CAN_ALL, detailsOf, refusalOf } from "../harness/chat.mjs";
import { Client, unique } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { newSecret, token } from "../harness/tokens.mjs";

const folder = mkdtempSync(join(tmpdir(), "moim-direct-"));
after(() => rmSync(folder, { recursive: true }));
const [key, keys] = [newSecret(), join(folder, "key")];
writeFileSync(keys, key);
const settings = { ...CAN_ALL, "jwt.keys": keys, "user-info": "profile", "limits.rooms-per-user": 2 };
const signed = (sub, claims) => token(key, { sub, exp: Date.now() / 1000 + 3600, ...claims });

test(
  "direct messages and private rooms",
  withCluster({ auth: "jwt", settings }, async ({ cluster, step }) => {
    let turn = 0;
    const connect = (rooms, { user = unique("user"), ...claims } = {}) =>
      Client.ready(cluster.nodes[turn++ % 3].url, { user, auth: { token: signed(user, { rooms, ...claims }) } });
    const admin = (method, path, body) => http(cluster.nodes[0].admin, path, { method, body });

    await step("a narrow token begins no conversation, but takes part in one", async () => {
      const [desk, customer, other] = [
        await connect([], { user: "desk" }),
        await connect(["@desk"]),
        await connect(["*"]),
      ];
      assert.equal(await refusalOf(desk, "message", { to: customer.user, text: "offer" }), "forbidden");
      assert.equal(await refusalOf(customer, "message", { to: other.user, text: "hi" }), "forbidden");
      assert.equal(await refusalOf(customer, "message", { to: customer.user, text: "hi" }), "bad_request");
      assert.deepEqual(await customer.ok("history", { to: "desk" }), {
        ok: true,
        room: null,
        messages: [],
        more: false,
      });
      const { room, id, at } = await customer.ok("message", { to: "desk", text: "help", mid: "m", topic: 7 });
      assert.deepEqual((await desk.next("message"))[0], {
        room,
        user: customer.user,
        text: "help",
        id,
        at,
        mid: "m",
        topic: 7,
      });
      assert.equal((await desk.ok("message", { to: customer.user, text: "yes?" })).room, room);
      for (const event of ["message", "react", "read", "typing", "users", "history"])
        await desk.ok(event, { room, id, text: "x", emoji: "👍" });
      await customer.next("typing");
      assert.deepEqual(
        (await customer.ok("history", { to: "desk" })).messages.map(({ text }) => text),
        ["help", "yes?", "x"],
      );
      assert.deepEqual(
        [(await desk.ok("rooms")).rooms, (await connect([], { user: "desk" })).last.rooms, desk.events("joined")],
        [[], [], []],
      );

      for (const request of [room, { room, only: "session" }])
        assert.equal(await refusalOf(other, "join", request), "forbidden");
      assert.equal(await refusalOf(other, "history", room), "not_member");
      assert.equal((await admin("POST", `/v1/users/${other.user}/join`, { room })).status, 409);
      assert.deepEqual((await admin("GET", "/v1/rooms?prefix=moim:")).json.rooms[0].direct, ["desk", customer.user]);
    });

    await step("140 customers reach a desk that may be in two rooms", async () => {
      const customers = await Promise.all(Array.from({ length: 140 }, () => connect(["@support"])));
      await Promise.all(customers.map((customer) => customer.ok("message", { to: "support", text: "help" })));
      const { rooms } = await (await connect([], { user: "support" })).ok("rooms", { details: true });
      assert.deepEqual(
        rooms.map((room) => [room.with, room.unread]).sort(),
        customers.map(({ user }) => [user, 1]).sort(),
      );
      customers.forEach((customer) => customer.close());
    });

    await step("two users who write first at once get one room", async () => {
      const [ada, bob] = [await connect(["@*"]), await connect(["@*"])];
      const [first, second] = await Promise.all([
        ada.ok("message", { to: bob.user, text: "1" }),
        bob.ok("message", { to: ada.user, text: "2" }),
      ]);
      assert.equal(first.room, second.room);
    });

    await step("a leave hides a conversation, and a block stops it", async () => {
      const [ada, eve] = [await connect([]), await connect(["*"])];
      const { room, id } = await eve.ok("message", { to: ada.user, text: "hello" });
      await ada.next("message");
      await ada.ok("leave", room);
      assert.equal(await detailsOf(ada, room), undefined);
      await eve.ok("message", { room, text: "again" });
      await ada.next("message", ({ text }) => text === "again");
      await ada.ok("block", { user: eve.user });
      for (const event of ["message", "edit", "react", "typing"])
        assert.equal(await refusalOf(eve, event, { room, id, text: "x", emoji: "x" }), "blocked");
      assert.equal(await refusalOf(eve, "message", { to: ada.user, text: "x" }), "blocked");
      assert.equal((await detailsOf(eve, room)).online, false);
      assert.equal((await ada.ok("history", { to: eve.user })).messages.length, 2);
      await ada.ok("block", { user: eve.user, remove: true });
      await ada.ok("join", room);
      assert.deepEqual([(await ada.ok("blocks")).users, (await detailsOf(ada, room)).with], [[], eve.user]);

      await admin("DELETE", `/v1/users/${eve.user}`);
      await ada.next("moim:deleted");
      assert.equal((await detailsOf(ada, room)).with, null);
      assert.equal((await (await connect(["*"], { user: eve.user })).ok("history", { to: ada.user })).room, null);
    });

    await step(
      "a client that leaves a private room may return, also on another node, until the backend takes it out",
      async () => {
        const [ada, room] = [await connect([]), unique("private")];
        await admin("POST", `/v1/users/${ada.user}/join`, { room });
        await ada.next("joined");
        const events = ["join", "leave", "leave", "join", "leave", "join"];
        await Promise.all([...events.map((event) => ada.ok(event, room)), ada.ok("message", { room, text: "back" })]);
        await ada.next("message");
        await ada.ok("leave", room);
        assert.equal(await refusalOf(await connect([], { user: ada.user }), "join", room), "forbidden");
        ada.manager.uri = cluster.nodes.find(({ name }) => name !== ada.last.node).url;
        ada.dropTransport();
        assert.equal((await ada.waitReady(2)).recovered, true);
        await ada.ok("join", room);
        await ada.ok("leave", room);
        assert.equal((await admin("POST", `/v1/users/${ada.user}/leave`, { room })).status, 200);
        assert.equal(await refusalOf(ada, "join", room), "forbidden");
      },
    );

    await step("members see the claim that the setting names, and when a user was last seen", async () => {
      const room = unique("room");
      const profiles = [{ name: "Ada" }, "Bob", 7, { picture: "x".repeat(1024) }];
      const [ada, ...others] = await Promise.all(
        profiles.map((profile) => connect(["*"], { profile, mail: "private" })),
      );
      for (const client of [ada, ...others]) await client.ok("join", room);
      const member = async ({ user }) => (await others[0].ok("users", { room, names: [user, "nobody"] })).users;
      await others[0].next("joined", ({ user }) => user === others[2].user);
      assert.deepEqual(
        (await Promise.all([ada, ...others].map(member))).map(([{ info }]) => info),
        [{ name: "Ada" }, "Bob", undefined, undefined],
      );
      await ada.ok("moim:token", { token: signed(ada.user, { profile: { name: "Lady Ada" } }) });
      const { at } = await ada.ok("message", { room, text: "bye" });
      ada.close();
      const [{ seen }] = await others[0].next("offline");
      assert.ok(seen >= at);
      assert.deepEqual(await member(ada), [{ user: ada.user, online: false, info: { name: "Lady Ada" }, seen }]);
    });
    await cluster.stateHashes();
  }),
);

test("a backend's answer has a profile too", async (t) => {
  const backend = await Backend.start();
  t.after(() => backend.close());
  backend.answer = () => ({ status: 200, body: { user: "ada", card: { name: "Ada" }, mail: "private" } });
  await withCluster(
    { nodes: 1, auth: "hook", settings: { "hook.url": backend.url, "user-info": "card" } },
    async ({ cluster }) => {
      const ada = await Client.ready(cluster.nodes[0].url, {});
      await ada.ok("join", "lobby");
      ada.dropTransport();
      await ada.waitReady(2);
      assert.deepEqual((await ada.ok("users", "lobby")).users, [{ user: "ada", online: true, info: { name: "Ada" } }]);
      assert.equal(backend.questions.length, 1, "the answer that was kept has the profile");
    },
  )(t);
});
