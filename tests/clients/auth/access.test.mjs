// Access, caches and receipts: one fixed case for each rule. `access_model.test.mjs` crosses them at random.
import test, { after } from "node:test";
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Backend } from "../harness/backend.mjs";
import { CAN_ALL, detailsOf, refusalOf } from "../harness/chat.mjs";
import { Client, unique } from "../harness/client.mjs";
import { BIN, withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { newSecret, token } from "../harness/tokens.mjs";

const folder = mkdtempSync(join(tmpdir(), "moim-access-"));
after(() => rmSync(folder, { recursive: true }));
const [key, keys] = [newSecret(), join(folder, "key")];
writeFileSync(keys, key);
const settings = {
  ...CAN_ALL,
  "jwt.keys": keys,
  "user-info": "info",
  "presence.limit": 2,
  "history.size": 200,
  relay: "cursor",
};

/// The events that a client gets while `act` runs, each as its name and its first argument. An ack follows all earlier events.
async function during(client, act) {
  await client.ok("blocks");
  const start = client.log.length;
  await act();
  await client.ok("blocks");
  return client.log
    .slice(start)
    .filter(({ event }) => !["ack", "ready", "moim:offset", "moim:expired"].includes(event))
    .map(({ event, args }) => [event, args[0]]);
}

/// True if a client that is away while `act` runs recovers afterwards.
async function recoversAfter(client, act) {
  client.manager.reconnection(false);
  await new Promise((resolve) => client.socket.once("disconnect", resolve).io.engine.close());
  await act();
  client.socket.connect();
  return (await client.waitReady(client.readies.length + 1)).recovered;
}

/// The replay of a client that is away while `act` runs.
const replayOf = (client, act) => during(client, async () => assert.equal(await recoversAfter(client, act), true));

const names = (events) => events.map(([name]) => name);

test(
  "access",
  withCluster({ nodes: 1, auth: "jwt", settings }, async ({ cluster, step }) => {
    const [node] = cluster.nodes;
    const connect = ({ user = unique("user"), ...claims } = {}) =>
      Client.ready(node.url, {
        user,
        auth: { token: token(key, { sub: user, exp: Date.now() / 1000 + 3600, ...claims }) },
      });
    const admin = (method, path, body) => http(node.admin, path, { method, body });
    async function backendEvents(type, where) {
      const { text } = await admin("GET", `/v1/events?follow=false&type=${type}`);
      return [...text.matchAll(/^event: (.*)\ndata: (.*)$/gm)]
        .map(([, name, data]) => [name, JSON.parse(data)])
        .filter(([, data]) => where(data));
    }
    async function pair() {
      const [ada, bob, room] = [await connect(), await connect(), unique("room")];
      for (const client of [ada, bob]) await client.ok("join", room);
      return { ada, bob, room };
    }

    await step("a token of `token create --read` writes nowhere", async () => {
      const [user, bob] = [unique("reader"), await connect()];
      const made = execFileSync(BIN, ["token", "create", "--key", keys, "--user", user, "--read", "news"], {
        encoding: "utf8",
      }).trim();
      const reader = await Client.ready(node.url, { user, auth: { token: made } });
      const { room: conversation, id } = await bob.ok("message", { to: user, text: "hello" });
      await admin("POST", `/v1/users/${user}/join`, { room: "granted" });
      await reader.ok("join", "news");
      const refused = [
        ["join", "other"],
        ["block", { user: bob.user }],
        ["message", { to: bob.user, text: "x" }],
      ];
      for (const room of ["news", "granted", conversation]) {
        await reader.ok("history", room);
        refused.push(
          ...["message", "edit", "delete", "react", "typing", "cursor"].map((event) => [
            event,
            { room, id, text: "x", emoji: "x" },
          ]),
        );
      }
      for (const request of refused) assert.equal(await refusalOf(reader, ...request), "forbidden");
    });

    await step("a stranger sees nothing until the answer, and a blocked user nothing after the block", async () => {
      const [ada, eve] = [await connect({ info: "Ada" }), await connect()];
      const { room, id } = await eve.ok("message", { to: ada.user, text: "hello" });
      const seen = async () => {
        const { online, info } = await detailsOf(eve, room);
        return [online, info, (await eve.ok("receipts", room)).receipts];
      };
      assert.deepEqual(await during(eve, () => Promise.all([ada.ok("read", { room, id }), ada.next("moim:read")])), []);
      assert.deepEqual(await seen(), [false, undefined, []]);
      assert.deepEqual(names(await replayOf(eve, () => ada.ok("message", { room, text: "hi" }))), [
        "moim:members",
        "message",
      ]);
      assert.deepEqual(await seen(), [true, "Ada", [{ user: ada.user, id }]]);
      await ada.ok("block", { user: eve.user });
      await ada.ok("join", { room, only: "session" });
      assert.deepEqual([await detailsOf(ada, room), (await ada.ok("history", room)).messages.length], [undefined, 2]);
      await ada.ok("join", room);
      assert.deepEqual(await seen(), [false, undefined, []]);
    });

    await step("nobody can open a conversation that has ended", async () => {
      const ada = await connect();
      const { room } = await ada.ok("message", { to: "seller", text: "hello" });
      assert.deepEqual(names(await replayOf(ada, () => admin("DELETE", `/v1/rooms/${room}`))), [
        "moim:conversation",
        "left",
      ]);
      for (const request of [room, { room, only: "session" }, "moim:mine"])
        assert.equal(await refusalOf(ada, "join", request), "forbidden");
      assert.equal((await admin("POST", `/v1/rooms/${room}/messages`, { text: "sold" })).status, 404);
    });

    for (const [when, watch] of [
      ["live", during],
      ["in a replay", replayOf],
    ]) {
      await step(`another device and the backend hear of each change, ${when}`, async () => {
        const [{ bob, room }, phone] = [await pair(), await connect({ rooms: [] })];
        const { user } = phone;
        const got = await watch(await connect({ user, rooms: [] }), async () => {
          for (const change of ["join", "leave"]) await admin("POST", `/v1/users/${user}/${change}`, { room });
          await bob.ok("message", { to: user, text: "hello" });
          await phone.ok("block", { user: bob.user });
        });
        assert.deepEqual(
          names(got).filter((name) => name !== "moim:members"),
          ["joined", "left", "moim:conversation", "message", "moim:blocked", "moim:conversation"],
        );
        assert.deepEqual(names(await backendEvents("joined,left,blocked", (data) => data.user === user)), [
          "joined",
          "left",
          "joined",
          "blocked",
          "left",
        ]);
      });
    }

    await step("a tab's join outlasts the membership in a conversation, but not in a granted room", async () => {
      const [bob, phone, granted] = [await connect(), await connect({ rooms: [] }), unique("moim:room")];
      const tab = await connect({ user: phone.user, rooms: [] });
      const { room: conversation } = await bob.ok("message", { to: tab.user, text: "hello" });
      for (const { user } of [bob, tab]) await admin("POST", `/v1/users/${user}/join`, { room: granted });
      for (const [room, expected] of [
        [conversation, ["moim:edited"]],
        [granted, []],
      ]) {
        const { id } = await bob.ok("message", { room, text: "draft" });
        await tab.ok("join", { room, only: "session" });
        await phone.ok("leave", room);
        assert.deepEqual(names(await during(tab, () => bob.ok("edit", { room, id, text: "edited" }))), expected);
      }
    });

    await step("a replay has nothing from after the end of a membership", async () => {
      const [ada, bob] = [await connect(), await connect()];
      const { room, id } = await bob.ok("message", { to: ada.user, text: "one" });
      await ada.ok("leave", room);
      const got = await replayOf(ada, async () => {
        await bob.ok("message", { room, text: "two" });
        await admin("POST", `/v1/users/${ada.user}/leave`, { room });
        await bob.ok("edit", { room, id, text: "edited" });
      });
      assert.deepEqual(names(got), ["moim:conversation", "message", "moim:conversation"]);
    });

    await step(
      "a replay has the deletions from before the end of a membership, also in a room without member events",
      async () => {
        const [{ ada, bob, room: large }, eve] = [await pair(), await connect()];
        await eve.ok("join", large);
        const { room: conversation } = await ada.ok("message", { to: bob.user, text: "hello" });
        for (const room of [conversation, large]) {
          const [early, late] = [
            await ada.ok("message", { room, text: "early" }),
            await ada.ok("message", { room, text: "late" }),
          ];
          const replay = await replayOf(bob, async () => {
            await ada.ok("delete", { room, id: early.id });
            await admin("POST", `/v1/users/${bob.user}/leave`, { room });
            await ada.ok("delete", { room, id: late.id });
          });
          assert.deepEqual(
            replay.filter(([name]) => name === "moim:deleted").map(([, event]) => [event.room, event.id]),
            [[room, early.id]],
          );
        }
      },
    );

    await step(
      "a recovery is refused only once the room has dropped the membership in which a message was missed",
      async () => {
        const kept = settings["history.size"];
        for (const [who, joinsAndLeaves, expected] of [
          ["bob", 2, true],
          ["bob", 3, false],
          ["eve", kept - 1, true],
          ["eve", kept, false],
        ]) {
          const { ada, bob, room } = await pair();
          const user = who === "bob" ? bob.user : unique(who);
          const recovered = await recoversAfter(bob, async () => {
            await ada.ok("message", { room, text: "missed" });
            await admin("POST", `/v1/users/${bob.user}/leave`, { room });
            for (let n = 0; n < joinsAndLeaves; n++)
              await admin("POST", `/v1/users/${user}/${n % 2 ? "leave" : "join"}`, { room });
          });
          assert.equal(recovered, expected, `after ${joinsAndLeaves} joins and leaves of ${who}`);
        }
      },
    );

    await step("a replay has the presence and the receipts of its gap, and no others", async () => {
      const { ada, bob, room } = await pair();
      const [{ id }, witness] = [await ada.ok("message", { room, text: "hello" }), await connect({ user: ada.user })];
      const missed = await replayOf(ada, async () => {
        await Promise.all([bob.ok("read", { room, id }), witness.next("moim:receipt")]);
        bob.close();
        await witness.next("offline");
      });
      assert.deepEqual(
        missed,
        ["moim:receipt", "offline"].map((name) => [name, witness.events(name)[0][0]]),
      );
      assert.deepEqual(await replayOf(ada, () => {}), []);
      assert.deepEqual(names(await during(ada, () => connect({ user: bob.user }))), ["online"]);
      assert.deepEqual(await replayOf(ada, () => {}), []);
      const erased = await replayOf(ada, () =>
        admin("DELETE", `/v1/users/${bob.user}`).then(() => witness.ok("message", { room, text: "x" })),
      );
      assert.deepEqual(
        names(erased),
        ["moim:members", "message"],
        "a client that is cut off after the message has the notice",
      );
    });

    await step("a page comes after all events up to its position, and before all others", async () => {
      const { ada, bob, room } = await pair();
      await Promise.all(Array.from({ length: 200 }, () => ada.ok("message", { room, text: "word ".repeat(60) })));
      let isDone = false;
      const writing = (async () => {
        while (!isDone) await ada.ok("delete", { room, id: (await ada.ok("message", { room, text: "oops" })).id });
      })();
      for (let page = 0; page < 60; page++) await bob.ok("history", { room, limit: 200, position: true });
      isDone = true;
      await writing;
      const order = bob.log.flatMap(
        ({ event, args }) => (event === "ack" ? args[2].position?.concat(" page") : args[1]?.split(".").at(-1)) ?? [],
      );
      assert.equal(order.filter((each) => each.endsWith("page")).length, 60);
      assert.deepEqual(order, order.toSorted());
    });

    await step("the deletion of a trimmed message reaches caches and the archive", async () => {
      const { ada, bob, room } = await pair();
      const { id: elsewhere } = await ada.ok("message", { to: bob.user, text: "x" });
      const [first, second] = (
        await Promise.all(Array.from({ length: 202 }, () => ada.ok("message", { room, text: "x" })))
      ).map(({ id }) => id);
      assert.equal(await refusalOf(bob, "delete", { room, id: first }), "not_found");
      const got = await during(bob, async () => {
        assert.equal((await admin("DELETE", `/v1/rooms/${room}/messages/${elsewhere}`)).status, 404);
        await ada.ok("delete", { room, id: first });
        for (const status of [200, 404])
          assert.equal((await admin("DELETE", `/v1/rooms/${room}/messages/${second}`)).status, status);
      });
      for (const events of [got, await backendEvents("deleted", (data) => data.room === room)])
        assert.deepEqual(
          events.map(([, { id }]) => id),
          [first, second],
        );
    });

    await step("members of a small room see who reacted, and an operator removes a reaction", async () => {
      const { ada, bob, room } = await pair();
      const { id } = await ada.ok("message", { room, text: "hello" });
      for (const [client, emoji] of [
        [ada, "👍"],
        [bob, "👍\ufe0f"],
        [bob, "spam"],
      ])
        await client.ok("react", { room, id, emoji });
      const path = `/v1/rooms/${room}/messages/${id}/reactions`;
      for (const query of ["emoji=", "user="]) assert.equal((await admin("DELETE", `${path}?${query}`)).status, 400);
      assert.deepEqual(await during(bob, () => admin("DELETE", `${path}?emoji=spam`)), [
        ["moim:reacted", { room, id, reactions: { "👍": 2 }, mine: ["👍"] }],
      ]);
      assert.deepEqual((await ada.ok("reactions", { room, id })).reactions, [
        { emoji: "👍", count: 2, users: [ada.user, bob.user].sort() },
      ]);
      await (await connect()).ok("join", room);
      for (const event of ["receipts", "reactions"])
        assert.equal(await refusalOf(ada, event, { room, id }), "too_large");
    });

    await step("no field of a client stands for one of the server", async () => {
      const { ada, bob, room } = await pair();
      const fields = { ns: "/other", NS: 1, User: "admin", uſer: "admin", Moim: {}, own: 1 };
      const { id, at } = await ada.ok("message", { room, text: "x", mid: "m", ...fields });
      const message = { room, user: ada.user, text: "x", id, at, mid: "m", own: 1 };
      assert.deepEqual((await bob.ok("history", room)).messages, [{ ...message, ns: "/other", NS: 1 }]);
      const edit = await ada.ok("edit", { room, id, text: "y", ...fields });
      const expected = [
        ["message", { ...message, ns: "/" }],
        ["edited", { ...message, ns: "/", text: "y", moim: { edited: edit.at } }],
      ];
      assert.deepEqual(await backendEvents("message,edited", (data) => data.id === id), expected);
      await ada.ok("cursor", { room, USER: "admin", x: 1 });
      assert.deepEqual(await bob.next("cursor"), [{ room, user: ada.user, x: 1 }]);
    });

    await step("a mark before the join leaves nothing unread", async () => {
      const [{ ada, room }, late] = [await pair(), await connect()];
      const [{ id }] = [await ada.ok("message", { room, text: "1" }), await ada.ok("message", { room, text: "2" })];
      await Promise.all([late.ok("join", room), late.ok("read", { room, id })]);
      assert.equal((await detailsOf(late, room)).unread, 0);
    });

    await step("a token without `info` keeps the profile, and `null` removes it", async () => {
      const {
        ada: { user },
        bob,
        room,
      } = await pair();
      for (const [info, expected] of [
        ["Ada", "Ada"],
        [undefined, "Ada"],
        [null, undefined],
      ]) {
        await connect({ user, info });
        assert.equal((await bob.ok("users", { room, names: [user] })).users[0].info, expected);
      }
    });

    await step("a direct message can be retried by its room, but not sent to a deleted user", async () => {
      const [ada, to] = [await connect(), unique("user")];
      const { room, id } = await ada.ok("message", { to, text: "x", mid: "m" });
      assert.equal((await ada.ok("message", { room, text: "x", mid: "m" })).id, id);
      await admin("DELETE", `/v1/users/${to}`);
      assert.equal(await refusalOf(ada, "message", { room, text: "y" }), "not_found");
    });

    await step("a removed member's replay has no later edit, and is complete in other rooms", async () => {
      const [{ ada, bob, room }, other] = [await pair(), unique("room")];
      for (const client of [ada, bob]) await client.ok("join", other);
      const replay = await replayOf(bob, async () => {
        const [kept, edited] = [
          await ada.ok("message", { room, text: "kept" }),
          await ada.ok("message", { room, text: "harmless" }),
        ];
        await admin("POST", `/v1/users/${bob.user}/leave`, { room });
        await ada.ok("edit", { room, id: edited.id, text: "harmless", code: 4711 });
        await ada.ok("react", { room, id: kept.id, emoji: "👍" });
        await ada.ok("message", { room: other, text: "elsewhere" });
      });
      assert.deepEqual(
        replay.map(([name, { text, moim }]) => [name, text, moim]),
        [
          ["message", "kept", undefined],
          ["left", undefined, undefined],
          ["message", "elsewhere", undefined],
        ],
      );
    });

    await step("a token that has lost a room can leave it, which ends its pushes", async () => {
      for (const claims of [{ rooms: [] }, { rooms: [], moim_readonly: true }]) {
        const { ada, bob: before, room } = await pair();
        const { user } = before;
        const after = await connect({ user, ...claims });
        await ada.ok("message", { room, text: "secret" });
        const unread = async () => (await admin("GET", `/v1/users/${user}/unread`)).text.includes("secret");
        assert.equal(await unread(), true);
        assert.deepEqual(await after.ok("leave", { room, only: "session" }), { ok: true, room });
        assert.deepEqual(await after.ok("leave", room), { ok: true, room });
        await before.next("left", (left) => left.room === room && left.user === user);
        assert.deepEqual([await unread(), await refusalOf(after, "join", room)], [false, "forbidden"]);
        assert.deepEqual(
          after.log.filter(({ event }) => !["ack", "ready", "moim:offset"].includes(event)),
          [],
        );
      }
    });

    await step("a read-only token can leave a granted room and a conversation, but not return", async () => {
      const [reader, bob, granted] = [
        await connect({ rooms: [], moim_readonly: true }),
        await connect(),
        unique("room"),
      ];
      const { room: conversation } = await bob.ok("message", { to: reader.user, text: "hello" });
      await admin("POST", `/v1/users/${reader.user}/join`, { room: granted });
      for (const room of [granted, conversation]) {
        const [, refusal] = await Promise.all([reader.ok("leave", room), refusalOf(reader, "join", room)]);
        assert.equal(refusal, "forbidden");
      }
      assert.deepEqual((await reader.ok("rooms", { details: true })).rooms, []);
    });

    await step("a pattern with `@` opens no ordinary room", async () => {
      const to = unique("support");
      const room = `@${to}`;
      for (const claims of [{ rooms: [room] }, { rooms: ["@*"] }, { rooms: [], read: [room] }]) {
        const customer = await connect(claims);
        for (const [event, payload] of [
          ["join", room],
          ["join", { room, only: "session" }],
          ["history", room],
        ]) {
          const { error } = await customer.request(event, payload);
          assert.match(`${error?.code} ${error?.message}`, /^forbidden .*"to"/);
        }
      }
      await (await connect({ rooms: [room] })).ok("message", { to, text: "help" });
      await node.logged(new RegExp(`refused an ordinary room.*${room}`));
    });

    await step("a pattern with `@` does not let a reader of that room write", async () => {
      const room = `@${unique("support")}`;
      const customer = await connect({ rooms: [room], read: ["*"] });
      await customer.ok("join", room);
      assert.equal(await refusalOf(customer, "message", { room, text: "hello" }), "forbidden");
      await admin("POST", `/v1/users/${customer.user}/join`, { room });
      await customer.ok("message", { room, text: "added" });
    });

    await step("members of a room with `@` stay until they leave, and the status names the room", async () => {
      const [room, staff] = [`@${unique("support")}`, await connect()];
      const warnings = async () => (await cluster.admin(node, "/v1/cluster")).nodes[0].warnings?.join() ?? "";
      const added = await connect({ rooms: [room] });
      await admin("POST", `/v1/users/${added.user}/join`, { room });
      await added.ok("message", { room, text: "added" });
      assert.ok(!(await warnings()).includes(room));

      await staff.ok("join", room);
      const member = await connect({ user: staff.user, rooms: [room] });
      assert.ok((await warnings()).includes(room));
      await node.logged(new RegExp(`ordinary room ${room}`));
      for (const request of [
        ["join", room],
        ["join", { room, only: "session" }],
        ["message", { room, text: "hello" }],
      ])
        await member.ok(...request);
      await staff.ok("leave", room);
      await member.ok("message", { room, text: "this session has joined alone" });
      assert.equal(await refusalOf(member, "join", room), "forbidden");
      await member.ok("leave", { room, only: "session" });
      assert.deepEqual(await during(member, () => added.ok("message", { room, text: "later" })), []);

      await staff.ok("join", room);
      const [, refusal] = await Promise.all([member.ok("leave", room), refusalOf(member, "join", room)]);
      assert.equal(refusal, "forbidden");
      await admin("DELETE", `/v1/rooms/${room}`);
      assert.ok(!(await warnings()).includes(room));
    });
  }),
);

test(
  "without direct messages, a pattern with `@` is like any other",
  withCluster({ nodes: 1, settings: { "rights.rooms": "@support" } }, async ({ cluster }) => {
    const client = await Client.ready(cluster.nodes[0].url, { user: "ada" });
    assert.equal((await client.ok("join", "@support")).count, 1);
  }),
);

test("a backend's response can be read-only, and receipts are off by default", async (t) => {
  const backend = await Backend.start();
  t.after(() => backend.close());
  await withCluster({ nodes: 1, auth: "hook", settings: { "hook.url": backend.url } }, async ({ cluster }) => {
    async function member(body) {
      backend.answer = () => ({ status: 200, body });
      const client = await Client.ready(cluster.nodes[0].url, {});
      await client.ok("join", "lobby");
      return client;
    }
    const [ada, bob] = [await member({ user: "ada" }), await member({ user: "bob", moim_readonly: true })];
    const { id } = await ada.ok("message", { room: "lobby", text: "hello" });
    await Promise.all([bob.ok("read", { room: "lobby", id }), bob.next("moim:read")]);
    for (const client of [ada, bob]) client.dropTransport();
    await Promise.all([ada.waitReady(2), bob.waitReady(2)]);
    assert.equal(await refusalOf(bob, "message", { room: "lobby", text: "x" }), "forbidden");
    assert.deepEqual([await refusalOf(ada, "receipts", "lobby"), ada.events("moim:receipt")], ["unknown_event", []]);
  })(t);
});
