// Presence beyond the player's budget is merged into `moim:members`, and no client keeps a wrong list of members.
import test from "node:test";
import assert from "node:assert/strict";
import { Client } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { stayed, upgrade } from "../harness/in_place.mjs";
import { eventually } from "../harness/wait.mjs";

// A change in this many rooms, each with this many seats on a node, exceeds the budget on its own.
const ROOMS = Array.from({ length: 1650 }, (_, nth) => `room-${nth}`);
const TABS = 31;
const [room] = ROOMS;

const presenceOf = (client, user) =>
  ["online", "offline"].flatMap((event) => client.events(event, (change) => change.user === user));
const announcedRooms = (client) => new Set(client.events("moim:members").map(([event]) => event.room));

test(
  "a wave of presence changes",
  withCluster({ settings: { "limits.rooms-per-user": 2000 } }, async ({ cluster, step }) => {
    const node = await cluster.follower();
    const [other] = cluster.others(node);
    async function join(user, rooms) {
      const client = await Client.ready(other.url, { user });
      await Promise.all(rooms.map((name) => client.ok("join", name)));
      return client;
    }
    const [writer, neighbour] = [await join("writer", [room]), await join("neighbour", [room])];
    const [ada, bob] = [await join("ada", [...ROOMS, "ada's room"]), await join("bob", ROOMS)];
    (await join("watcher", [...ROOMS, "ada's room"])).close();
    const tabs = await Promise.all(Array.from({ length: TABS }, () => Client.ready(node.url, { user: "watcher" })));
    const [watcher] = tabs;
    // Only the first tab keeps a record.
    for (const { socket } of tabs.slice(1)) socket.offAny();

    /// Takes a user offline or online, and returns the offset of a later message to the watcher.
    async function toggle(client) {
      const wasOnline = client.socket.connected;
      if (wasOnline) client.socket.disconnect();
      else client.socket.connect();
      const users = () => writer.ok("users", { room, names: [client.user] });
      await eventually("the change is applied", async () => (await users()).users[0].online !== wasOnline);
      if (!wasOnline) await eventually("it has connected", () => client.socket.connected);
      const { id } = await writer.ok("message", { room, text: "hello" });
      const [, offset] = await watcher.next("message", (message) => message.id === id);
      return offset;
    }
    /// Continues a tab's session on another node, as if it had received nothing after this offset.
    async function recover(tab, offset) {
      tab.manager.reconnection(false);
      const client = await Client.ready(other.url, { auth: { user: "watcher", pid: tab.socket._pid, offset } });
      assert.equal(client.last.recovered, true);
      await client.ok("history", room);
      tabs.push(await Client.ready(node.url, { user: "watcher" }));
      tabs.at(-1).socket.offAny();
      return client;
    }
    const markEnds = () => eventually("the offset loses its mark", () => watcher.socket._lastOffset.startsWith("m1."));

    let offsetBeforeWave;
    await step("a change within the budget is sent as it happens", async () => {
      offsetBeforeWave = await toggle(neighbour);
      assert.equal(presenceOf(watcher, "neighbour").length, 1);
      assert.equal(announcedRooms(watcher).size, 0);
    });

    await step("a larger one becomes one moim:members for each room", async () => {
      await toggle(bob);
      await eventually("all rooms are announced", () => announcedRooms(watcher).size === ROOMS.length);
      assert.deepEqual(
        watcher.events("moim:members", (event) => event.room === room),
        [[{ room, count: 5 }]],
      );
      assert.deepEqual(presenceOf(watcher, "bob"), []);
      await markEnds();
    });

    await step("so does a replay of too many changes", async () => {
      const client = await recover(tabs[1], offsetBeforeWave);
      assert.deepEqual(presenceOf(client, "bob"), []);
      assert.ok(ROOMS.every(Set.prototype.has, announcedRooms(client)));
    });

    await step(
      "a client that leaves between a later message and the announcement is told by its next node",
      async () => {
        const markedOffset = await eventually("a message overtakes an announcement", async () => {
          const offset = await toggle(bob);
          return offset.startsWith("p1.") && offset;
        });
        const client = await recover(tabs[2], markedOffset);
        assert.ok(ROOMS.every(Set.prototype.has, announcedRooms(client)));
      },
    );

    await step("an upgrade in place announces what is deferred", async () => {
      await markEnds();
      await toggle(ada);
      // Bob's changes postpone the announcement of Ada's.
      let isUpgraded = false;
      const wave = eventually("the upgrade ends", async () => (await toggle(bob)) && isUpgraded);
      // An upgrade closes clients whose events are not written in time, so leave little to write.
      for (const tab of tabs.slice(1)) tab.close();
      const metrics = async () => (await http(node.admin, "/metrics")).text;
      await eventually("one tab is left", async () => /^moim_sockets 1$/m.test(await metrics()));
      await upgrade(node).finally(() => (isUpgraded = true));
      await wave;
      await watcher.next("moim:members", (event) => event.room === "ada's room");
      stayed(watcher);
    });
  }),
);
