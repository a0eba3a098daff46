// Profiles that a backend sets, who may read them, and which token's `info` wins.
import test from "node:test";
import assert from "node:assert/strict";
import { createStore } from "../../../src/chat/moim-store.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { http } from "../harness/http.mjs";
import { whileAway, withTeam } from "../harness/team.mjs";
import { eventually } from "../harness/wait.mjs";

const room = "lobby";
const infosOf = async (client, request) =>
  Object.fromEntries((await client.ok("users", { room, ...request })).users.map(({ user, info }) => [user, info]));

test(
  "a backend's profiles need no user-info setting",
  withTeam({}, async ({ cluster, login, post, step }) => {
    const [node] = cluster.nodes;
    const [ada, bob] = [await login("ada"), await login("bob")];
    for (const client of [ada, bob]) await client.ok("join", room);
    const { id } = await bob.ok("message", { room, text: "hello" });
    const store = createStore((await login("ada")).socket, { authors: true });
    store.open(room);
    const storeShows = (info) => eventually(info, () => store.getHistory(room).authors.get("bob") === info);
    const rename = (user, info) => post(`/v1/users/${user}/profile`, { info });

    await step("a file sets many, also for users who never connected", async () => {
      await post("/v1/users/cy/join", { room });
      const input =
        '\ufeff{"user":"bob","info":"Bob"}\r\n{"user":"cy","info":{"name":"Cy"}}\n{"user":7,"info":"Seven"}\n';
      assert.match(await moim(["user", "import-profiles", "-", ...adminOf(node)], { input }), /3 profiles/);
      assert.deepEqual(await infosOf(ada), { ada: undefined, bob: "Bob", cy: { name: "Cy" } });
      assert.equal(await moim(["user", "profile", "7", ...adminOf(node)]), '"Seven"\n');
      await storeShows("Bob");
    });

    await step("one bad profile stores none", async () => {
      for (const info of [1, "x".repeat(2000)]) {
        const profiles = [
          { user: "bob", info: "Wrong" },
          { user: "cy", info },
        ];
        const { status, text } = await http(node.admin, "/v1/profiles", { method: "POST", body: { profiles } });
        assert.deepEqual([status, text.includes("profiles[1]")], [400, true]);
        const input = JSON.stringify(profiles, null, 2);
        await moim(["user", "import-profiles", "-", ...adminOf(node)], { input, code: 2 });
      }
      const input = JSON.stringify({ user: "bob", info: "Wrong", email: "bob@example.com" });
      assert.match(
        await moim(["user", "import-profiles", "-", ...adminOf(node)], { input, code: 2 }),
        /unknown field `email`/,
      );
      assert.equal((await infosOf(ada)).bob, "Bob");
    });

    await step("a change reaches the user's rooms, live or in a replay, and changes no presence", async () => {
      await whileAway(ada, () => Promise.all([rename("bob", "Robert"), rename("cy", null), rename("ada", "Ada")]));
      const replayed = ada.events("moim:profile").slice(2);
      assert.deepEqual(Object.fromEntries(replayed.map(([{ user, info }]) => [user, info])), {
        ada: "Ada",
        bob: "Robert",
        cy: null,
      });
      assert.deepEqual([...ada.events("online"), ...ada.events("offline")], []);
      await storeShows("Robert");
    });

    await step("a former member is named only to those who can read their message", async () => {
      await bob.ok("leave", room);
      assert.deepEqual((await ada.ok("users", { room, authorsOf: [id] })).users, [
        { user: "bob", online: false, info: "Robert" },
      ]);
      assert.deepEqual(await infosOf(ada, { names: ["bob", "7"] }), {});
      await ada.ok("join", "other");
      assert.deepEqual(await infosOf(ada, { room: "other", authorsOf: [id] }), {});
      await post(`/v1/rooms/${room}/settings`, { history: "joined" });
      const late = await login("late");
      await late.ok("join", room);
      assert.deepEqual(await infosOf(late, { authorsOf: [id] }), {});
    });

    await step("the store renames a member who returns, and forgets an author without messages", async () => {
      await rename("bob", "Bobby");
      await bob.ok("join", room);
      await storeShows("Bobby");
      await rename("bob", "Robert");
      await post(`/v1/rooms/${room}/messages/${id}`, undefined, "DELETE");
      await storeShows(undefined);
    });

    await step("a block hides the profile, and so does being a stranger", async () => {
      const stranger = await ada.ok("message", { to: "7", text: "hi" });
      assert.equal((await infosOf(ada, { room: stranger.room }))[7], undefined);
      const sent = await bob.ok("message", { to: "ada", text: "hi" });
      const request = { room: sent.room, authorsOf: [sent.id] };
      assert.deepEqual(await infosOf(ada, request), { bob: "Robert" });
      await bob.ok("block", { user: "ada" });
      assert.deepEqual(await infosOf(ada, request), { bob: undefined });
    });

    await step("erasure deletes a profile that is all there is of a user", async () => {
      await rename("ghost", "Ghost");
      assert.match(await moim(["user", "show", "ghost", ...adminOf(node)]), /Profile in \/: "Ghost"/);
      await post("/v1/users/ghost", undefined, "DELETE");
      assert.equal((await cluster.admin(node, "/v1/users/ghost/profile")).info, null);
    });
    store.close();
  }),
);

test(
  "an older token never restores an old name",
  withTeam({ settings: { "user-info": "info" } }, async ({ login, post, step, tokenOf }) => {
    const now = Math.floor(Date.now() / 1000);
    const reader = await login("reader");
    await reader.ok("join", room);
    const nameOf = async (user) => (await infosOf(reader, { names: [user] }))[user];

    for (const [user, older, newer] of [
      ["by iat", { iat: now - 600, exp: now + 9000 }, { iat: now - 10 }],
      ["by exp", { exp: now + 3000 }, { exp: now + 3600 }],
    ]) {
      await step(`ordered ${user}: in a recovery, a new session or a renewal`, async () => {
        const phone = await login(user, { ...older, info: "Old" });
        await phone.ok("join", room);
        await login(user, { ...newer, info: "New" });
        await reader.next("moim:profile", (event) => event.user === user && event.info === "New");
        await whileAway(phone, () => {});
        await login(user, { ...older, info: "Old" });
        await phone.ok("moim:token", { token: tokenOf(user, { ...older, info: "Old" }) });
        assert.equal(await nameOf(user), "New");
        await phone.ok("moim:token", { token: tokenOf(user, { iat: now, exp: now + 4000, info: "Newest" }) });
        assert.equal(await nameOf(user), "Newest");
      });
    }

    await step("without iat, a token with a shorter lifetime can still set a new name", async () => {
      const phone = await login("mixed", { exp: now + 9000, info: "Old" });
      await phone.ok("join", room);
      await login("mixed", { exp: now + 600, info: "New" });
      await whileAway(phone, () => {});
      assert.equal(await nameOf("mixed"), "New");
    });

    await step("the backend's profile overrides every token, until it is deleted", async () => {
      await post("/v1/users/ada/profile", { info: "Backend" });
      await (await login("ada", { info: "Token" })).ok("join", room);
      assert.equal(await nameOf("ada"), "Backend");
      await post("/v1/users/ada/profile", { info: null });
      assert.equal(await nameOf("ada"), "Token");
    });
  }),
);

test(
  "without user-info, nothing that users presented earlier reaches others",
  withTeam({ settings: { "user-info": "info", "presence.grace": "100ms" } }, async ({ cluster, login, post }) => {
    const [node] = cluster.nodes;
    const ada = await login("ada", { info: "Private" });
    await ada.ok("join", room);
    ada.close();
    await post("/v1/users/ada/profile", { info: "Backend" });
    delete cluster.settings["user-info"];
    await cluster.restart(node);

    const [live, away] = [await login("bob"), await login("cy")];
    for (const client of [live, away]) await client.ok("join", room);
    await whileAway(away, () => post("/v1/users/ada/profile", { info: null }));
    for (const client of [live, away]) {
      const [{ user, info = null }] = await client.next("moim:profile");
      assert.deepEqual([user, info], ["ada", null]);
      assert.equal((await infosOf(client)).ada, undefined);
      assert.doesNotMatch(client.raw.join(), /Private|"seen"/);
    }
  }),
);
