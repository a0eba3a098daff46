// Crowded rooms: reactions are merged without a loss or a change of order, and `typing` is throttled.
import test from "node:test";
import assert from "node:assert/strict";
import { CAN_ALL } from "../harness/chat.mjs";
import { Client } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { stayed, upgrade } from "../harness/in_place.mjs";
import { eventually } from "../harness/wait.mjs";

const room = "hall";
const settings = { ...CAN_ALL, relay: "cursor", "presence.limit": 1 };
const reactionsTo = (client, id) =>
  client
    .events("moim:reacted")
    .map(([event]) => event)
    .filter((event) => event.id === id);
const countOf = (client, id) => reactionsTo(client, id).at(-1)?.reactions.x;

test(
  "a crowded room",
  withCluster({ settings }, async ({ cluster, step }) => {
    const node = await cluster.follower();
    const [second, third] = cluster.others(node);
    async function join({ url }, user, options) {
      const client = await Client.ready(url, { user, ...options });
      await client.ok("join", room);
      return client;
    }
    const joinMany = (length, to, name) => Promise.all(Array.from({ length }, (_, n) => join(to, `${name}-${n}`)));
    // The room is crowded only on `node`, once one more client has joined there.
    const [crowd, fans] = await Promise.all([joinMany(100, node, "member"), joinMany(20, second, "fan")]);
    const [[ada, bob, cy], [author]] = [crowd, fans];
    const say = async () => (await author.ok("message", { room, text: "hello" })).id;
    const react = (clients, id) => Promise.all(clients.map((client) => client.ok("react", { room, id, emoji: "x" })));
    const allCount = (id, count) =>
      eventually(`all count ${count}`, () => crowd.every((client) => countOf(client, id) === count));
    /// Returns a message whose reactions `node` has played and still holds: its first one was just flushed.
    async function withHeldReactions() {
      const id = await say();
      await react([author], id);
      await eventually("a flush", () => countOf(ada, id), { every: 1 });
      await react(fans, id);
      await react([cy], id);
      return id;
    }

    await step("100 connections get every reaction and every typing", async () => {
      const id = await say();
      await react(fans, id);
      await allCount(id, 20);
      assert.deepEqual(
        reactionsTo(ada, id)
          .map(({ user }) => user)
          .sort(),
        fans.map(({ user }) => user).sort(),
      );
      for (let sent = 1; sent <= 5; sent++) {
        await bob.ok("typing", room);
        await eventually("typing", () => ada.events("typing").length === sent, { every: 1 });
      }
    });

    const tab = await join(node, bob.user, { transports: ["polling"] });
    crowd.push(tab);

    await step("reactions of others are merged, and each tab gets those of its user", async () => {
      const [ids, begun] = [[await say(), await say()], performance.now()];
      await Promise.all(ids.map((id) => react(crowd.slice(1, 50), id)));
      for (const id of ids) {
        await allCount(id, 49);
        const events = reactionsTo(ada, id);
        assert.ok(events.length <= 1 + (performance.now() - begun) / 500, `${events.length} events`);
        for (const [n, { reactions, user, mine }] of events.entries()) {
          const isSingle = reactions.x - (events[n - 1]?.reactions.x ?? 0) === 1;
          assert.deepEqual([user !== undefined, mine], [isSingle, undefined]);
        }
        for (const client of [bob, tab])
          assert.deepEqual(
            reactionsTo(client, id).flatMap(({ mine = [] }) => mine),
            ["x"],
          );
      }
    });

    await step("no event or ack overtakes a held reaction", async () => {
      const id = await say();
      const next = (event) => ada.next(event, (data) => data.id === id);
      const actions = [
        ["ack", () => ada.ok("history", { room })],
        ["moim:edited", () => author.ok("edit", { room, id, text: "new" }).then(() => next("moim:edited"))],
        ["left", () => ada.ok("leave", room).then(() => ada.ok("join", room))],
        ["moim:deleted", () => author.ok("delete", { room, id }).then(() => next("moim:deleted"))],
      ];
      for (const [n, [name, act]] of actions.entries()) {
        await react([crowd[n + 1]], id);
        await act();
        const before = ada.log[ada.log.findLastIndex(({ event }) => event === name) - 1];
        assert.deepEqual([before.event, before.args[0].reactions], ["moim:reacted", { x: n + 1 }], name);
      }
    });

    await step("typing is throttled for a user on all nodes, and for the room", async () => {
      const devices = [bob, await join(second, bob.user), await join(third, bob.user)];
      for (const [typists, burst, perSecond] of [
        [Array(5).fill(devices).flat(), 2, 1],
        [[...fans, ...crowd.slice(2, 12)], 10, 5],
      ]) {
        const [before, begun] = [ada.events("typing").length, performance.now()];
        for (const [n, typist] of typists.entries()) {
          await typist.ok("typing", room);
          await typist.ok("cursor", { room, n, burst });
          await ada.next("cursor", (event) => event.n === n && event.burst === burst, { every: 1 });
        }
        const count = ada.events("typing").length - before;
        assert.ok(count <= burst + (perSecond * (performance.now() - begun)) / 1000, `${count} events`);
      }
      const before = ada.events("typing").length;
      await eventually(
        "typing passes again",
        () => (author.socket.emit("typing", room), ada.events("typing").length > before),
      );
    });

    for (const [name, fault] of [
      ["an upgrade in place", () => upgrade(node).then(() => crowd.forEach(stayed))],
      ["a lost connection", () => ada.dropTransport()],
      ...(process.env.MOIM_TEST_NIGHTLY ? [["a drain", () => cluster.restart(node)]] : []),
      ["kill -9", async () => (await node.kill9(), node.start())],
    ]) {
      await step(`held reactions survive ${name}`, async () => {
        const id = await withHeldReactions();
        await fault();
        await allCount(id, 21);
        await eventually("all are connected", () => crowd.every(({ socket }) => socket.connected));
      });
    }

    await step("the offsets of each client have never fallen", () => {
      for (const { log } of crowd) {
        const offsets = log.filter(({ event, args }) => event !== "ack" && args[1]).map(({ args }) => args[1]);
        assert.deepEqual(offsets, offsets.toSorted());
      }
    });
  }),
);
