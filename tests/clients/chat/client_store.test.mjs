// The client store, and the events that it relies on. `auth/access_model.test.mjs` compares it with the oracle after single steps. Here,
// many changes overlap.
import test from "node:test";
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { createStore } from "../../../src/chat/moim-store.mjs";
import { Backend } from "../harness/backend.mjs";
import { CAN_ALL, follow, updated } from "../harness/chat.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client, unique } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { rng } from "../harness/rng.mjs";
import { newWebhookSecret } from "../harness/signed_backend.mjs";
import { PATIENCE, eventually, within } from "../harness/wait.mjs";

const range = (length) => [...Array(length).keys()];
const plain = (value) => JSON.parse(JSON.stringify(value));
const settled = (store) => within(PATIENCE, "the store is settled", store.settled());
const textsOf = (store, target) => store.getHistory(target).messages.map(({ text }) => text);
const sent = ({ rawSent }, event) => rawSent.filter((packet) => packet.includes(`["${event}"`));
const wholeLists = (client) => sent(client, "rooms").filter((packet) => !packet.includes('"names"')).length;

/// A client with a store that has these rooms open.
async function device(url, rooms, { pageSize = 5, ...options } = {}) {
  const client = new Client(url, { user: unique("user"), ...options });
  const store = createStore(client.socket, { pageSize });
  for (const room of rooms) {
    store.request("join", room);
    store.open(room);
  }
  await settled(store);
  return Object.assign(client, { store });
}

/// Runs `meanwhile` while the client has no connection.
async function away(client, meanwhile) {
  const readies = client.readies.length;
  client.manager.reconnection(false);
  client.dropTransport();
  await eventually("it is away", () => !client.store.getSnapshot().connected);
  await meanwhile();
  client.socket.connect();
  await client.waitReady(readies + 1);
  await settled(client.store);
}

test(
  "stores agree with the server after overlapping changes, lost connections and a killed node",
  withCluster({ settings: { ...CAN_ALL, "history.size": 12, "replay.limit": 15 } }, async ({ cluster, t }) => {
    const [random, rooms, users] = [rng(1, "store"), ["a", "b", "c"], ["ada", "bob", "cy"]];
    const devices = await Promise.all(
      range(6).map((n) =>
        device(cluster.nodes[n % 3].url, rooms, { user: users[n >> 1], transports: [n % 2 ? "polling" : "websocket"] }),
      ),
    );
    const targetsOf = ({ user }) => [...rooms, ...users.filter((other) => other !== user).map((to) => ({ to }))];
    const addressOf = (target) => (target.to ? target : { room: target });
    for (const client of devices) for (const target of targetsOf(client)) client.store.open(target);

    function act(client) {
      const [{ store }, target] = [client, random.pick(targetsOf(client))];
      const { room = "a", id = "00000000001" } = random.pick(store.getHistory(target).messages) ?? {};
      const actions = {
        send: () => store.send({ ...addressOf(target), text: unique("text") }),
        edit: () => store.request("edit", { room, id, text: unique("edit") }),
        react: () =>
          store.request("react", { room, id, emoji: random.pick(["👍", "❤", "❤️"]), remove: random.chance(0.3) }),
        delete: () => store.request("delete", { room, id }),
        read: () => store.markRead(target, random.chance(0.5) && room !== "a" ? id : undefined),
        older: () => store.loadOlder(target),
        join: () => store.request("join", random.pick(rooms)),
        leave: () => store.request("leave", room),
        drop: () => client.socket.connected && client.dropTransport(),
      };
      return actions[
        random.weighed({ send: 10, edit: 3, react: 4, delete: 5, read: 3, older: 1, join: 3, leave: 1, drop: 0.7 })
      ]();
    }

    async function assertAgrees(client, witness) {
      const { rooms: list } = await witness.ok("rooms", { details: true, session: true });
      assert.deepEqual(plain(client.store.getSnapshot().rooms), list);
      for (const target of targetsOf(client)) {
        const { messages, pending, hasOlder, receipts } = client.store.getHistory(target);
        const { messages: all = [], room = target } = await witness.request("history", addressOf(target));
        if (!list.some((entry) => entry.room === room)) continue;
        assert.deepEqual([messages, pending], [hasOlder ? all.slice(-messages.length) : all, []]);
        assert.deepEqual(
          receipts.toSorted((a, b) => a.user.localeCompare(b.user)),
          (await witness.ok("receipts", room)).receipts,
        );
      }
      return true;
    }

    const witnesses = await Promise.all(users.map((user) => Client.ready(cluster.nodes[0].url, { user })));
    for (const round of range(6)) {
      const acting = Promise.all(
        devices.map(async (client) => {
          for (let left = 15; left > 0; left--) await Promise.all([act(client), act(client), act(client)]);
        }),
      );
      if (round === 3) {
        await cluster.nodes[1].kill9();
        cluster.nodes[1].start();
      }
      await within(PATIENCE, "all acks", acting);
      for (const [n, client] of devices.entries())
        await eventually(`device ${n} in round ${round}`, () => assertAgrees(client, witnesses[n >> 1]), {
          every: 100,
        });
    }
    // A list whose ack was lost or outdated is requested again.
    const total = (count) => devices.reduce((sum, client) => sum + count(client), 0);
    const sessions = total(({ readies }) => readies.filter(({ recovered }) => !recovered).length);
    t.diagnostic(
      `${total(wholeLists)} whole lists for ${sessions} sessions and ${total(({ readies }) => readies.length)} connections`,
    );
    assert.ok(total(wholeLists) <= 3 * sessions);
  }),
);

test(
  "the store on one node",
  withCluster(
    { nodes: 1, settings: { ...CAN_ALL, "text-type": "any" } },
    async ({
      cluster: {
        nodes: [node],
      },
      step,
    }) => {
      await step("it is served as a module, also to a page of another origin", async () => {
        const { headers, text } = await http(node.client, "/socket.io/moim-store.mjs", {
          headers: { origin: "http://localhost:5173" },
        });
        assert.match(headers["content-type"], /^text\/javascript/);
        assert.ok(headers["access-control-allow-origin"]);
        assert.deepEqual(Object.keys(await import(`data:text/javascript,${encodeURIComponent(text)}`)), [
          "createStore",
        ]);
      });

      await step(
        "paging back reaches every message after an old one has changed, also in the manual's cache",
        async () => {
          const room = unique("room");
          const writer = await device(node.url, [room]);
          const [{ id }] = await Promise.all(range(300).map((text) => writer.ok("message", { room, text })));
          const reader = await device(node.url, [room], { pageSize: 50 });
          const { messages, position } = await writer.ok("history", { room, limit: 50, position: true });
          await away(reader, () => writer.ok("react", { room, id, emoji: "+1" }));
          assert.deepEqual(
            await updated(writer, room, {
              messages: new Map(messages.map((each) => [each.id, each])),
              since: position,
            }),
            messages,
          );
          for (const length of [100, 150, 200, 250, 300]) {
            reader.store.loadOlder(room);
            await settled(reader.store);
            assert.deepEqual(textsOf(reader.store, room), range(300).slice(-length));
          }
          reader.store.trim(room, 10);
          reader.store.loadOlder(room);
          await settled(reader.store);
          assert.deepEqual(textsOf(reader.store, room), range(300).slice(-60));
        },
      );

      await step("reads and deletions cost no request, and leave other snapshots as they are", async () => {
        const [room, quiet] = [unique("room"), unique("quiet")];
        const [writer, reader] = [await device(node.url, [room]), await device(node.url, [quiet, room])];
        const { store } = reader;
        const others = () => [sent(reader, "rooms").length, store.getHistory(quiet), store.getSnapshot().rooms[1]];
        const before = others();
        const ids = await Promise.all(range(4).map(async (text) => (await writer.store.send({ room, text })).id));
        await reader.ok("read", { room, id: ids[0] });
        assert.equal((await reader.next("moim:read"))[0].unread, 3);
        await writer.ok("delete", { room, id: ids[3] });
        await reader.next("moim:deleted");
        await settled(store);
        const [{ unread, last }] = store.getSnapshot().rooms;
        assert.deepEqual([unread, last.text], [2, 2]);
        others().forEach((value, nth) => assert.equal(value, before[nth]));

        await http(node.admin, `/v1/users/${writer.user}`, { method: "DELETE" });
        await reader.next("moim:deleted", ({ id }) => id === ids[2]);
        assert.deepEqual(
          reader.events("moim:deleted").map(([event]) => event.unread),
          [2, undefined, undefined, 0],
          "the last of a series has the count",
        );
      });

      await step("a queued read mark moves back if its message is deleted, as it does on the server", async () => {
        const room = unique("room");
        const [writer, reader] = [await device(node.url, [room]), await device(node.url, [room])];
        const kept = await writer.ok("message", { room, text: "kept" });
        const deleted = await writer.ok("message", { room, text: "deleted" });
        await reader.next("message", ({ id }) => id === deleted.id);
        await away(reader, async () => {
          reader.store.markRead(room);
          await writer.ok("delete", { room, id: deleted.id });
          // The node pauses after it has stored a mark, so the next message overtakes the reader's.
          await writer.ok("read", { room, id: kept.id });
          await writer.next("moim:read");
        });
        const later = await writer.ok("message", { room, text: "later" });
        await Promise.all([reader.next("moim:read"), reader.next("message", ({ id }) => id === later.id)]);
        await settled(reader.store);
        const [{ read, unread }] = reader.store.getSnapshot().rooms;
        assert.deepEqual([read, unread], [kept.id, 1]);
      });

      await step("a queued message that the history has already is not sent again", async () => {
        const room = unique("room");
        const ada = await device(node.url, [room]);
        let ack;
        await away(ada, async () => {
          ack = ada.store.send({ room, text: "once", mid: "lost" });
          await http(node.admin, `/v1/rooms/${room}/messages`, {
            method: "POST",
            body: { user: ada.user, text: "once", mid: "lost" },
          });
        });
        assert.deepEqual([(await ack).ok, sent(ada, "message"), textsOf(ada.store, room)], [true, [], ["once"]]);
      });

      await step(
        "a first direct message is in each snapshot, and a conversation that was left keeps no text",
        async () => {
          const [{ store }, { user: to }] = [await device(node.url, []), await device(node.url, [])];
          store.open({ to });
          await settled(store);
          const counts = new Set();
          const unsubscribe = store.subscribe(() =>
            counts.add(store.getHistory({ to }).pending.length + textsOf(store, { to }).length),
          );
          const { room } = await store.send({ to, text: "first", mid: "one" });
          await settled(store);
          unsubscribe();
          assert.deepEqual([...counts], [1]);
          assert.equal((await store.send({ to, text: "first", picture: 2, mid: "one" })).error.code, "mid_reused");

          store.request("leave", room);
          await settled(store);
          assert.deepEqual([textsOf(store, { to }), store.getHistory({ to }).error.code], [[], "not_member"]);
          store.send({ to, text: "second" });
          await settled(store);
          assert.deepEqual(textsOf(store, { to }), ["first", "second"]);
        },
      );

      await step("a recovery keeps unchanged objects, and sends before it updates other rooms", async () => {
        const rooms = range(5).map(() => unique("room"));
        const [writer, reader] = [await device(node.url, [rooms[0]]), await device(node.url, rooms)];
        await writer.ok("message", { room: rooms[0], text: "unread" });
        await reader.next("message");
        const objects = () => [
          reader.store.getHistory(rooms[0]),
          reader.store.getSnapshot().rooms.find(({ unread }) => unread),
        ];
        const [before, start] = [objects(), reader.rawSent.length];
        await away(reader, () => {
          reader.store.open("glanced at", { preview: true })();
          reader.store.send({ room: rooms[4], text: "" });
        });
        objects().forEach((value, nth) => assert.equal(value, before[nth]));
        const events = reader.rawSent.slice(start).flatMap((packet) => /\["(\w+)"/.exec(packet)?.[1] ?? []);
        assert.deepEqual(events.slice(0, 3), ["rooms", "history", "message"]);
      });

      await step("a ban is the store's error", async () => {
        const { store, user } = await device(node.url, []);
        await http(node.admin, `/v1/users/${user}/ban`, { method: "POST", body: {} });
        await eventually("the error", () => store.getSnapshot().error?.retry === false);
      });

      await step("another user gets neither the messages nor the outbox", async () => {
        const room = unique("room");
        const { store, socket } = await device(node.url, [room]);
        await store.send({ room, text: "private" });
        socket.disconnect();
        const ack = store.send({ to: "bob", text: "not from the next user" });
        Object.assign(socket, { auth: { user: unique("next") } }).connect();
        assert.match((await ack).error.message, /another user/);
        await settled(store);
        assert.deepEqual(
          [store.getSnapshot().rooms, textsOf(store, room), store.getHistory(room).error.code],
          [[], [], "not_member"],
        );
      });

      await step("a preview is joined again in a new session and after a leave, under its canonical name", async () => {
        const [writer, { store, socket }] = [await device(node.url, ["café"]), await device(node.url, [])];
        const close = store.open("cafe\u0301 ", { preview: true });
        await settled(store);
        socket.disconnect().connect();
        await settled(store);
        await writer.store.send({ room: "café", text: "hello" });
        await eventually("the message", () => textsOf(store, "cafe\u0301 ").includes("hello"));
        for (const event of ["join", "leave"]) store.request(event, "café");
        await settled(store);
        assert.deepEqual(
          store.getSnapshot().rooms.map(({ only, unread }) => [only, unread]),
          [["session", 0]],
        );
        socket.disconnect();
        const queued = store.send({ room: "café", text: "from a closed preview" });
        close();
        socket.connect();
        await settled(store);
        assert.ok((await queued).ok);
        assert.deepEqual(store.getSnapshot().rooms, []);
        store.close();
        assert.deepEqual([(await store.send({ room: "café", text: "" })).ok, socket.listeners("message")], [false, []]);
      });
    },
  ),
);

test(
  "a request that a backend cannot check holds up only its room, and can be cancelled",
  withCluster(
    { nodes: 1, settings: { ...CAN_ALL }, start: false },
    async ({
      cluster,
      cluster: {
        nodes: [node],
      },
      cleanup,
    }) => {
      const [backend, secret] = [await Backend.start(), join(cluster.folder, "secret")];
      cleanup(() => backend.close());
      backend.answer = (check) => ({ status: JSON.stringify(check).includes("stuck") ? 500 : 200, body: { ok: true } });
      writeFileSync(secret, newWebhookSecret());
      Object.assign(cluster.settings, {
        "backend.url": backend.url,
        "backend.check": "message,edit,react",
        "backend.secret-file": secret,
      });
      node.start();
      await cluster.allReady();

      const { store } = await device(node.url, ["a", "b"]);
      const acks = [
        ["a", "stuck"],
        ["a", "later"],
        ["b", "elsewhere"],
      ].map(([room, text]) => store.send({ room, text }));
      await within(PATIENCE, "the other room", acks[2]);
      assert.deepEqual([textsOf(store, "a"), store.getSnapshot().error.code], [[], "unavailable"]);
      store.cancel(store.getSnapshot().outbox[0]);
      assert.deepEqual(
        [(await Promise.all(acks)).map(({ ok }) => ok), store.getSnapshot().error],
        [[false, true, true], null],
      );

      const [room, { id }] = ["b", await acks[2]];
      store.request("edit", { room, id, text: "stuck" });
      store.request("leave", room);
      store.send({ to: "bob", text: "stuck" });
      const overtaking = [store.request("delete", { room, id }), store.request("block", { user: "bob" })];
      assert.deepEqual(
        (await within(PATIENCE, "the deletion and the block", Promise.all(overtaking))).map(({ ok }) => ok),
        [true, true],
        "the leave waits",
      );
      store.close();
    },
  ),
);

test(
  "messages that expire in an idle room leave a store and a cache",
  withCluster(
    { nodes: 1, settings: { "history.ttl": "3s", "text-type": "any" } },
    async ({
      cluster: {
        nodes: [node],
      },
    }) => {
      const room = "idle";
      const [writer, present, absent] = await Promise.all(range(3).map(() => device(node.url, [room])));
      const acks = await Promise.all(range(3).map((text) => writer.ok("message", { room, text })));
      await absent.next("message", ({ text }) => text === 2);
      const cache = { messages: new Map(absent.messages(room).map((each) => [each.id, each])), since: acks[2].id };
      await away(absent, () => present.next("moim:expired", ({ id }) => id === acks[1].id));
      for (const { store } of [present, absent])
        assert.deepEqual([textsOf(store, room), store.getSnapshot().rooms[0].unread], [[2], 1]);
      assert.deepEqual(
        (await updated(writer, room, cache)).map(({ text }) => text),
        [2],
      );
    },
  ),
);

test(
  "after a restore, an open history and the manual's cache show what the server has, as far back as before",
  withCluster(
    { nodes: 1, settings: { ...CAN_ALL, "text-type": "any" } },
    async ({
      cluster,
      cluster: {
        nodes: [node],
      },
    }) => {
      const room = "restored";
      const ada = await device(node.url, [room]);
      const cache = { messages: new Map() };
      follow(ada.socket, room, cache);
      await updated(ada, room, cache);
      const acks = await Promise.all(range(20).map((text) => ada.store.send({ room, text })));
      ada.store.trim(room, 12);
      const before = ada.store.getHistory(room).messages;
      await ada.ok("delete", { room, id: acks[0].id });
      for (const remove of [false, true]) await ada.ok("react", { room, id: acks[1].id, emoji: "👍", remove });
      const cached = await updated(ada, room, cache);
      assert.equal(
        sent(ada, "history").filter((packet) => packet.includes('"since":null')).length,
        1,
        "live changes alone cause no reload",
      );
      const backup = join(cluster.folder, "backup");
      await moim(["backup", backup, ...adminOf(node)]);
      await ada.ok("edit", { room, id: acks[8].id, text: "undone" });
      await ada.ok("react", { room, id: acks[17].id, emoji: "👍" });
      await ada.ok("delete", { room, id: acks[18].id });
      await ada.next("moim:deleted", ({ id }) => id === acks[18].id);
      await away(ada, async () => {
        await node.kill9();
        node.data += "-restored";
        await moim(["restore", backup, "--data", node.data]);
        node.start();
        await cluster.ready(node);
      });
      const { messages, hasOlder } = ada.store.getHistory(room);
      assert.deepEqual([messages, hasOlder], [before, true]);
      assert.equal(messages[1], before[1], "an unchanged message keeps its identity");
      assert.deepEqual(await updated(ada, room, cache), cached);

      ada.socket.disconnect();
      const bob = await device(node.url, [room]);
      await Promise.all(
        range(40)
          .slice(20)
          .map((text) => bob.store.send({ room, text })),
      );
      ada.socket.connect();
      await settled(ada.store);
      assert.deepEqual(textsOf(ada.store, room), range(40).slice(8));
    },
  ),
);

test(
  "refresh finds imported messages, which have no event",
  withCluster(
    { nodes: 1 },
    async ({
      cluster: {
        nodes: [node],
      },
    }) => {
      const room = "archive";
      const { store } = await device(node.url, [room]);
      await moim(["import", "-", ...adminOf(node)], {
        input: JSON.stringify({ room, user: "ada", text: "old", at: Date.now() - 60_000 }),
      });
      store.refresh();
      await settled(store);
      assert.deepEqual(textsOf(store, room), ["old"]);
    },
  ),
);
