// Edits, reactions and deletions by clients, the ways to read them, and read marks with unread counts.
import test from "node:test";
import assert from "node:assert/strict";
import { CAN_ALL, detailsOf, followed, inShort, refusalOf, updated } from "../harness/chat.mjs";
import { Client, unique } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { eventually } from "../harness/wait.mjs";

const settings = { ...CAN_ALL, "history.size": 120, "replay.limit": 20 };

test(
  "changes of messages, and read marks",
  withCluster({ settings }, async ({ cluster, step }) => {
    const [one, two, three] = cluster.nodes;
    /// A new room with two members on two nodes.
    async function pair() {
      const room = unique("room");
      const [ada, bob] = await Promise.all(
        [one, two].map((node) => Client.ready(node.url, { user: unique("user"), reconnection: false })),
      );
      for (const client of [ada, bob]) await client.ok("join", room);
      const say = async (text, by = ada) => (await by.ok("message", { room, text })).id;
      const sayMany = (count, by) => Promise.all(Array.from({ length: count }, (_, n) => say(`${n}`, by)));
      return { room, ada, bob, say, sayMany };
    }
    /// Cuts a client off, does something, and lets the client return.
    async function away(client, meanwhile) {
      const readies = client.readies.length;
      client.dropTransport();
      await eventually("it is gone", () => client.socket.disconnected);
      await meanwhile();
      client.socket.connect();
      assert.equal((await client.waitReady(readies + 1)).recovered, true);
      await client.ok("rooms");
    }

    await step("an edit replaces text and fields, and nothing that the server adds can be forged", async () => {
      const { room, ada, bob } = await pair();
      const sent = await ada.ok("message", {
        room,
        text: "old",
        type: "note",
        edited: "own",
        mid: "m",
        moim: { edited: 1 },
      });
      const [message] = await bob.next("message");
      assert.equal(message.moim, undefined);
      const { type, ...copy } = message;
      const { at } = await ada.ok("edit", { ...copy, text: `new ${type}` });
      const expected = { ...copy, text: "new note", moim: { edited: at } };
      assert.deepEqual((await bob.next("moim:edited"))[0], expected);
      assert.deepEqual(await ada.ok("edit", expected), { ok: true, id: sent.id, at }, "the same edit again");
      assert.deepEqual((await ada.ok("history", { room })).messages, [expected]);
      assert.equal(ada.events("moim:edited").length, 1);
    });

    await step("each wrong request is refused with its code", async () => {
      const { room, ada, bob, say } = await pair();
      const [id, gone] = [await say("mine"), await say("gone")];
      await ada.ok("delete", { room, id: gone });
      const { json: posted } = await http(one.admin, `/v1/rooms/${room}/messages`, {
        method: "POST",
        body: { text: "notice" },
      });
      for (const [client, event, payload, code] of [
        [bob, "edit", { room, id, text: "x" }, "forbidden"],
        [bob, "delete", { room, id }, "forbidden"],
        [ada, "delete", { room, id: posted.id }, "forbidden"],
        [ada, "edit", { room, id: gone, text: "x" }, "not_found"],
        [ada, "react", { room, id: gone, emoji: "x" }, "not_found"],
        [ada, "edit", { room, id, text: "x".repeat(70_000) }, "too_large"],
        ...["edit", "delete", "react", "read"].map((event) => [
          ada,
          event,
          { room: "other", id, text: "x", emoji: "x" },
          "not_member",
        ]),
        ...["edit", "delete", "react", "read"].flatMap((event) =>
          [{ room }, { room, id: 7 }, null].map((wrong) => [ada, event, wrong, "bad_request"]),
        ),
        ...["", "x".repeat(65), "a\nb", 7].map((emoji) => [ada, "react", { room, id, emoji }, "bad_request"]),
        [ada, "react", { room, id, emoji: "x", remove: "true" }, "bad_request"],
        [ada, "history", { room, id, since: id }, "bad_request"],
      ]) {
        assert.equal(
          await refusalOf(client, event, payload),
          code,
          `${event} ${JSON.stringify(payload)?.slice(0, 80)}`,
        );
      }
      assert.deepEqual(await ada.ok("delete", { room, id: gone }), { ok: true, id: gone });
    });

    await step("each user sees its own reactions, and a client's events keep their order", async () => {
      const { room, ada, bob, say } = await pair();
      const id = await say("the plan");
      const burst = [["👍"], ["__proto__"], ["👍"], ['"', true], ["🎉"], ["🎉", true]].map(([emoji, remove]) =>
        bob.ok("react", { room, id, emoji, remove }),
      );
      const reactions = JSON.parse('{"👍":1,"__proto__":1}');
      assert.deepEqual((await Promise.all(burst)).at(-1), { ok: true, id, reactions });
      const [others] = await ada.next("moim:reacted", ({ removed }) => removed);
      assert.deepEqual(others, { room, id, reactions, user: bob.user, emoji: "🎉", removed: true });
      assert.deepEqual(
        bob.events("moim:reacted").map(([{ mine }]) => mine.length),
        [1, 2, 3, 2],
      );
      const added = async (client) => (await client.ok("history", { room, id })).messages[0].moim;
      assert.deepEqual(
        [await added(ada), await added(bob)],
        [
          { reactions, mine: [] },
          { reactions, mine: ["👍", "__proto__"] },
        ],
      );

      assert.deepEqual((await cluster.admin(two, `/v1/rooms/${room}/messages/${id}`)).reactions, reactions);
      assert.equal((await http(three.admin, `/v1/users/${bob.user}`, { method: "DELETE" })).status, 200);
      await ada.next("moim:reacted", (event) => Object.keys(event.reactions).length === 0);
      assert.equal(await added(ada), undefined, "a deleted user leaves no reaction");
    });

    await step("a recovery has the changes and marks, or names the room", async () => {
      const { room, ada, bob, sayMany } = await pair();
      const ids = await sayMany(30);
      await bob.next("message", ({ id }) => id === ids[29]);
      const laptop = await Client.ready(three.url, { user: bob.user });
      await away(bob, async () => {
        for (let n = 0; n < 50; n++) await ada.ok("edit", { room, id: ids[0], text: `edit ${n}` });
        for (const client of [ada, laptop]) await client.ok("react", { room, id: ids[1], emoji: "👍" });
        await ada.ok("delete", { room, id: ids[2] });
        await laptop.ok("read", { room, id: ids[9] });
        await laptop.next("moim:read");
      });
      assert.deepEqual(followed(bob, room), inShort((await bob.ok("history", { room })).messages));
      assert.deepEqual(
        ["moim:edited", "moim:missed"].map((event) => bob.events(event).length),
        [1, 0],
      );
      assert.deepEqual(
        bob.events("moim:reacted").map(([event]) => event),
        [{ room, id: ids[1], reactions: { "👍": 2 }, mine: ["👍"] }],
      );
      assert.deepEqual(
        bob.events("moim:read").map(([event]) => [event.room, event.id, event.unread, event.last.id]),
        [[room, ids[9], 20, ids[29]]],
      );
      await away(bob, () =>
        Promise.all(ids.slice(3).map((id) => ada.ok("edit", { room, id, text: "more than a replay takes" }))),
      );
      assert.deepEqual(bob.events("moim:missed"), [[{ room }]]);
    });

    await step("the manual's loop makes a cache right", async () => {
      const { room, ada, say, sayMany } = await pair();
      const cache = { messages: new Map() };
      const isRight = async (limit) =>
        assert.deepEqual(await updated(ada, room, cache), (await ada.ok("history", { room, limit })).messages);
      const ids = await sayMany(10);
      await isRight();
      await ada.ok("edit", { room, id: ids[0], text: "edited" });
      await ada.ok("react", { room, id: await say("new"), emoji: "👍" });
      await ada.ok("delete", { room, id: ids[1] });
      await http(two.admin, `/v1/rooms/${room}/messages/${ids[2]}`, { method: "DELETE" });
      await ada.next("moim:deleted", ({ id }) => id === ids[2]);
      await isRight();
      await sayMany(130);
      await isRight(3);
    });

    await step("a page around a message is filled from both sides", async () => {
      const { room, ada, sayMany } = await pair();
      const ids = await sayMany(9);
      for (const [nth, limit, expected] of [
        [4, 3, [[3, 4, 5], true, true]],
        [0, 3, [[0, 1, 2], false, true]],
        [8, 4, [[5, 6, 7, 8], true, false]],
        [2, 9, [[...ids.keys()], false, false]],
      ]) {
        const { messages, more, newer } = await ada.ok("history", { room, around: ids[nth], limit });
        assert.deepEqual([messages.map(({ text }) => Number(text)), more, newer], expected);
      }
    });

    await step("unread messages are counted above the mark, up to 100", async () => {
      const { room, ada, bob, say, sayMany } = await pair();
      const ids = await sayMany(105);
      const own = await say("x".repeat(2000), bob);
      const { last, ...first } = await detailsOf(bob, room);
      assert.deepEqual([first, last.id, "text" in last], [{ room, read: null, unread: 100 }, own, false]);
      for (const id of [ids[50], ids[99], ids[70]]) bob.socket.emit("read", { room, id });
      assert.deepEqual(await detailsOf(bob, room), { room, last, read: ids[99], unread: 5 });
      await bob.ok("read", { room, id: "zzzzzzzzzzz" });
      await bob.next("message", ({ id }) => id === own).then(() => say("later"));
      await bob.next("message", ({ text }) => text === "later");
      assert.deepEqual(await detailsOf(bob, room).then(({ read, unread }) => [read, unread]), [own, 1]);
      assert.deepEqual(ada.events("moim:read"), []);
    });

    await step("1000 rooms come in one answer, newest first, and in pages", async () => {
      const client = await Client.ready(one.url, { user: unique("user") });
      const rooms = Array.from({ length: 1000 }, (_, n) => `many ${(n * 7) % 1000}`);
      await Promise.all(rooms.toSorted().map((room) => client.ok("join", room)));
      await Promise.all(rooms.slice(1).map((room) => client.ok("message", { room, text: room })));
      await client.ok("leave", { room: rooms[5], only: "session" });
      const names = (page) => page.rooms.map(({ room }) => room);
      const all = await client.ok("rooms", { details: true });
      assert.deepEqual([names(all), all.next, all.rooms[999].last], [rooms.toReversed(), undefined, null]);
      const first = await client.ok("rooms", { details: true, limit: 600 });
      assert.deepEqual(
        [...names(first), ...names(await client.ok("rooms", { details: true, before: first.next }))],
        names(all),
      );
    });

    await step("a stop of a node loses no mark", async () => {
      const { room, ada, bob, sayMany } = await pair();
      const ids = await sayMany(5, bob);
      await ada.next("message", ({ id }) => id === ids[4]);
      for (const id of ids) await ada.ok("read", { room, id });
      await cluster.restart(one);
      assert.equal((await detailsOf(await Client.ready(one.url, { user: ada.user }), room)).read, ids[4]);
    });
    await cluster.stateHashes();
  }),
);

test(
  "released programs keep their names and their rules",
  withCluster(
    { nodes: 1, settings: { relay: "read,edit" } },
    async ({
      cluster: {
        nodes: [node],
      },
    }) => {
      const [ada, bob] = await Promise.all(
        ["ada", "bob"].map((user) => Client.ready(node.url, { user, auth: { user, info: { mail: "private" } } })),
      );
      assert.deepEqual(ada.last.can, ["react"]);
      for (const client of [ada, bob]) await client.ok("join", "lobby");
      const { id } = await ada.ok("message", { room: "lobby", to: "bob", text: "hello" });
      assert.equal((await bob.next("message"))[0].to, "bob");
      for (const event of ["read", "edit"]) {
        await ada.ok(event, { room: "lobby", id, text: "relayed" });
        await bob.next(event);
      }
      for (const [event, payload] of [
        ["delete", { room: "lobby", id }],
        ["message", { to: "bob", text: "hi" }],
        ["block", { user: "bob" }],
      ]) {
        assert.match(
          (await ada.request(event, payload)).error.message,
          /switched off; the server's operator can add (delete|direct) to the setting "can"/,
        );
      }
      bob.close();
      assert.deepEqual(await ada.next("offline"), [{ room: "lobby", user: "bob" }]);
      assert.deepEqual((await ada.ok("users", "lobby")).users, [
        { user: "ada", online: true },
        { user: "bob", online: false },
      ]);
    },
  ),
);

test(
  "a room with a member keeps its newest message",
  withCluster(
    { nodes: 1, settings: { "history.ttl": "1s" } },
    async ({
      cluster: {
        nodes: [node],
      },
    }) => {
      const ada = await Client.ready(node.url, { user: "ada" });
      for (const room of ["quiz", "busy"]) await ada.ok("join", room);
      for (const text of ["round 1", "round 2"]) await ada.ok("message", { room: "quiz", text });
      await http(node.admin, "/v1/rooms/empty/messages", { method: "POST", body: { text: "younger than both" } });
      await eventually("a sweep has deleted the room without members", async () => {
        await ada.ok("message", { room: "busy", text: "the cluster's time goes on" });
        return (await http(node.admin, "/v1/rooms/empty")).status === 404;
      });
      assert.deepEqual(
        (await ada.ok("history", "quiz")).messages.map(({ text }) => text),
        ["round 2"],
      );
    },
  ),
);
