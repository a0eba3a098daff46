// A backend makes a user read-only in a room.
import test from "node:test";
import assert from "node:assert/strict";
import { createStore } from "../../../src/chat/moim-store.mjs";
import { detailsOf, refusalOf } from "../harness/chat.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { http } from "../harness/http.mjs";
import { whileAway, withTeam } from "../harness/team.mjs";
import { eventually } from "../harness/wait.mjs";

test(
  "mutes",
  withTeam({ nodes: 3 }, async ({ cluster, login, post, step }) => {
    const [node] = cluster.nodes;
    const room = "lobby";
    const [ada, eve, widget] = [await login("ada"), await login("eve"), await login("eve", { rooms: ["other"] })];
    for (const client of [ada, eve]) await client.ok("join", room);
    const { id } = await eve.ok("message", { room, text: "before", mid: "first" });
    const mutesOf = (client) => client.events("moim:muted").map(([event]) => event.muted);
    const store = createStore(await login("eve").then(({ socket }) => socket));
    const mutedInStore = () => store.getSnapshot().rooms.find((entry) => entry.room === room)?.muted;

    await step("every write fails at once on another node, and reads still work", async () => {
      assert.match(await moim(["user", "mute", "eve", room, ...adminOf(node)]), /eve is muted in lobby until/);
      const writes = { typing: {}, cursor: {}, message: {}, edit: { id }, react: { id, emoji: "x" }, delete: { id } };
      for (const [event, fields] of Object.entries(writes))
        assert.equal(await refusalOf(eve, event, { room, text: "after", ...fields }), "muted", event);
      await eve.ok("read", { room, id });
      assert.equal((await eve.ok("history", room)).messages.length, 1);
      assert.equal((await eve.ok("message", { room, text: "before", mid: "first" })).id, id, "a retry");
      await eve.ok("message", { to: "ada", text: "elsewhere" });
    });

    await step("only the user's clients that may read the room are told", async () => {
      assert.deepEqual((await detailsOf(eve, room)).muted, { until: null });
      await Promise.all([ada, widget].map((client) => client.ok("rooms")));
      assert.deepEqual([eve, ada, widget].map(mutesOf), [[{ until: null }], [], []]);
      await eventually("the store has the mute", mutedInStore);
    });

    await step("it survives leaving, rejoining and a session-only join", async () => {
      await eve.ok("leave", room);
      for (const only of ["session", undefined]) {
        assert.deepEqual((await eve.ok("join", { room, only })).muted, { until: null });
        assert.equal(await refusalOf(eve, "message", { room, text: "again" }), "muted");
      }
      assert.match(await moim(["room", "mutes", room, ...adminOf(node)]), /eve +further notice/);
    });

    await step("a client that was away learns that it is lifted", async () => {
      await whileAway(eve, () => moim(["user", "unmute", "eve", room, ...adminOf(node)]));
      assert.equal(mutesOf(eve).at(-1), null);
      await eve.ok("message", { room, text: "back" });
      await eventually("the store has no mute", () => !mutedInStore());
    });

    await step("a timed mute ends by itself, and the feed reports each change", async () => {
      const { until } = await post("/v1/users/eve/mute", { room, for: "1s" });
      await eventually("the mute has ended", () => mutesOf(eve).length === 4);
      assert.deepEqual(mutesOf(eve).slice(2), [{ until }, null]);
      assert.ok((await eve.ok("message", { room, text: "free" })).at >= until);
      const { text } = await http(cluster.nodes.at(-1).admin, "/v1/events?type=muted&follow=false&after=00000000000");
      assert.deepEqual(
        [...text.matchAll(/^data: (.*"muted".*)/gm)].map(([, json]) => JSON.parse(json).muted),
        [{ until: null }, null, { until }, null],
      );
      assert.match(node.log(), /mute.*room: .*lobby.*for: 1s/);
    });

    await step("a muted join makes an announcement room, whose reader can leave and return", async () => {
      await moim(["user", "join", "eve", "news", "--muted", ...adminOf(node)]);
      await widget.next("joined", ({ room }) => room === "news");
      await widget.ok("leave", "news");
      await widget.ok("join", "news");
      await post("/v1/users/eve/join", { room: "news" });
      assert.equal(await refusalOf(widget, "message", { room: "news", text: "hi" }), "muted");
      const { until, warning } = await post("/v1/users/eve/mute", { room: "news", for: "1s" });
      assert.deepEqual([until, /already muted/.test(warning)], [null, true], "a timed mute does not end it");
      assert.match(await moim(["user", "show", "eve", ...adminOf(node)]), /Muted in \/: news/);
    });

    await step("a conversation is refused, and a name that is no member gets a warning", async () => {
      const conversation = (await eve.ok("history", { to: "ada" })).room;
      const mute = (body) => http(node.admin, "/v1/users/eve/mute", { method: "POST", body });
      assert.equal((await mute({ room: conversation })).status, 409);
      assert.equal((await mute({ room, for: "0s" })).status, 400);
      assert.match((await mute({ room: "typo" })).json.warning, /not a member/);
      await post("/v1/users/eve/unmute", { room: "typo" });
      assert.equal((await http(node.admin, "/v1/rooms/typo")).status, 404);
    });

    await step("deleting the room or the user deletes the mute", async () => {
      for (const user of ["ada", "nobody"]) await post(`/v1/users/${user}/mute`, { room, for: "1h" });
      await post("/v1/users/nobody", undefined, "DELETE");
      const listed = async () => (await cluster.admin(node, `/v1/rooms/${room}/mutes`)).mutes.map(({ user }) => user);
      assert.deepEqual(await listed(), ["ada"]);
      await post(`/v1/rooms/${room}`, undefined, "DELETE");
      assert.deepEqual(await listed(), []);
    });
    store.close();
  }),
);
