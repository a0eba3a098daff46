// A room hides earlier messages from new members, on every path that leads to a message.
import test from "node:test";
import assert from "node:assert/strict";
import { createStore } from "../../../src/chat/moim-store.mjs";
import { detailsOf, refusalOf } from "../harness/chat.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { whileAway, withTeam } from "../harness/team.mjs";
import { eventually } from "../harness/wait.mjs";

const room = "hr";
const textsOf = async (client, range) =>
  (await client.ok("history", { room, ...range })).messages.map(({ text }) => text);

test(
  "a hidden history",
  withTeam({}, async ({ cluster, login, post, step }) => {
    const setHistory = (value) => moim(["room", "set", room, "--history", value, ...adminOf(cluster.nodes[0])]);
    const [ada, member, previewer, away] = await Promise.all(["ada", "bob", "cy", "dee"].map((user) => login(user)));
    const newcomers = [member, previewer, away];
    await ada.ok("join", room);
    const secrets = [];
    for (const number of [1, 2, 3]) secrets.push((await ada.ok("message", { room, text: `secret ${number}` })).id);
    const [first, second, third] = secrets;
    await setHistory("joined");
    await post("/v1/users/bob/join", { room });
    await previewer.ok("join", { room, only: "session" });
    await away.ok("join", room);

    await step("no event about an earlier message reaches a newcomer, live or in a replay", async () => {
      await whileAway(away, async () => {
        await ada.ok("edit", { room, id: first, text: "secret edit" });
        await ada.ok("react", { room, id: first, emoji: "secret" });
        await ada.ok("react", { room, id: second, emoji: "x" });
        await post(`/v1/rooms/${room}/messages/${second}/reactions`, undefined, "DELETE");
        await ada.ok("read", { room, id: second });
        await ada.next("moim:read");
        await ada.ok("delete", { room, id: third });
        // Deleting the only visible message makes a hidden one the room's last.
        await ada.ok("delete", { room, id: (await ada.ok("message", { room, text: "oops" })).id });
      });
      for (const client of newcomers) {
        assert.equal((await client.next("moim:deleted"))[0].last, null);
        assert.equal((await detailsOf(client, room)).last, null);
        await client.ok("read", { room, id: "zzzzzzzzzzz" });
        assert.deepEqual((await client.ok("receipts", room)).receipts, []);
        await client.ok("rooms", { details: true });
        assert.doesNotMatch(JSON.stringify(client.log), new RegExp(["secret", ...secrets].join("|")), client.user);
      }
      assert.equal((await detailsOf(ada, room)).last.text, "secret 2");
    });

    await step("no request finds one", async () => {
      const { id } = await ada.ok("message", { room, text: "a" });
      await ada.ok("message", { room, text: "b" });
      for (const client of newcomers) {
        for (const range of [
          {},
          { after: first },
          { around: first },
          { around: id },
          { since: null },
          { since: first },
        ]) {
          const page = await client.ok("history", { room, ...range });
          assert.deepEqual(
            [page.messages.map(({ text }) => text), page.more],
            [["a", "b"], false],
            JSON.stringify(range),
          );
          assert.ok(!page.deleted?.includes(third));
        }
        for (const range of [{ id: first }, { before: id }]) assert.deepEqual(await textsOf(client, range), []);
        const hasMore = async (limit) => (await client.ok("history", { room, limit })).more;
        assert.deepEqual([await hasMore(1), await hasMore(2)], [true, false]);
        for (const event of ["react", "reactions", "edit"])
          assert.equal(await refusalOf(client, event, { room, id: first, emoji: "x", text: "x" }), "not_found");
        await client.ok("delete", { room, id: first });
      }
      assert.deepEqual(await textsOf(ada), ["secret edit", "secret 2", "a", "b"]);
    });

    await step("changes to a later message arrive", async () => {
      const { id } = await ada.ok("message", { room, text: "c" });
      await whileAway(away, () => ada.ok("edit", { room, id, text: "c!" }));
      for (const client of newcomers) await client.next("moim:edited", ({ text }) => text === "c!");
    });

    await step("a rejoin starts over, and repeating the setting changes nothing", async () => {
      await away.ok("leave", room);
      await away.ok("join", room);
      await setHistory("joined");
      assert.deepEqual([await textsOf(away), await textsOf(member)], [[], ["a", "b", "c!"]]);
    });

    await step("a client that was a member only while it was away learns of no deletion", async () => {
      const visitor = await login("visitor");
      await whileAway(visitor, async () => {
        await post("/v1/users/visitor/join", { room });
        await ada.ok("delete", { room, id: second });
        await post("/v1/users/visitor/leave", { room });
      });
      assert.deepEqual(visitor.events("moim:deleted"), []);
    });

    await step("a mistyped room gets a warning", async () => {
      assert.match((await post("/v1/rooms/HR/settings", { history: "joined" })).warning, /did not exist/);
      assert.doesNotMatch(await setHistory("joined"), /did not exist/);
    });

    await step("the store loads the earlier messages once the room shows them", async () => {
      const store = createStore(member.socket);
      store.open(room);
      await store.settled();
      assert.deepEqual([store.getHistory(room).messages.length, store.getSnapshot().rooms[0].history], [3, "joined"]);
      await setHistory("all");
      await eventually("the whole history", () => store.getHistory(room).messages.length === 4);
      store.close();
    });
  }),
);
