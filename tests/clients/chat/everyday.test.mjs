// Every event of an everyday chat, from JavaScript and from Python, through a rolling restart and a `kill -9` of the leader.
import test from "node:test";
import assert from "node:assert/strict";
import { CAN_ALL, detailsOf, followed, inShort, updated } from "../harness/chat.mjs";
import { Client, unique } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { Haproxy } from "../harness/haproxy.mjs";
import { during, restartEach } from "../harness/program.mjs";
import { PythonClient, missing } from "../harness/python.mjs";
import { eventually } from "../harness/wait.mjs";

const room = "team";
const settings = { ...CAN_ALL, "user-info": "user", "history.size": 100_000, "history.bytes": "100MiB" };

/// Repeats a request until it is answered, as an app does. All of them are safe to repeat.
const insist = (client, event, payload) => eventually(`${client.user}: ${event}`, () => client.ok(event, payload));

/// Sends each kind of change once, and notes in `expected` what others have to see afterwards.
async function round(client, n, expected) {
  const say = (to, text) => insist(client, "message", { ...to, text, mid: unique("mid") });
  const [{ id }, gone] = [await say({ room }, "draft"), await say({ room }, "oops")];
  await insist(client, "edit", { room, id, text: `${client.user} ${n}` });
  for (const [emoji, remove] of [
    ["👍", false],
    ["👀", false],
    ["👀", true],
  ])
    await insist(client, "react", { room, id, emoji, remove });
  await insist(client, "delete", { room, id: gone.id });
  await insist(client, "read", { room, id });
  expected.messages.push({ id, text: `${client.user} ${n}`, reactions: { "👍": 1 } });
  expected.direct.push((await say({ to: "reader" }, `${n}`)).id);
}

test(
  "edits, reactions, marks and direct messages are whole after restarts",
  { skip: missing() },
  withCluster({ settings }, async ({ cluster, cleanup }) => {
    const balancer = await Haproxy.start(cluster);
    cleanup(() => balancer.close());
    const python = await PythonClient.ready(balancer.url, { user: "python" });
    cleanup(() => python.close());
    const [reader, ada] = await Promise.all(["reader", "ada"].map((user) => Client.ready(balancer.url, { user })));
    for (const client of [reader, ada, python]) await client.ok("join", room);
    await reader.ok("block", { user: "mallory" });

    const troubles = (async () => {
      await restartEach({ cluster, balancer });
      const leader = await cluster.leader();
      await leader.kill9();
      leader.start();
      await cluster.ready(leader);
    })();
    const [expected, cache] = [{ messages: [], direct: [] }, { messages: new Map() }];
    const updateCache = () => eventually("the cache is right", () => updated(python, room, cache, 100));
    await Promise.all([
      during(troubles, (n) => round(ada, n, expected), 3),
      during(troubles, (n) => round(python, n, expected).then(updateCache), 3),
    ]);
    const messages = expected.messages.sort((a, b) => (a.id < b.id ? -1 : 1));

    const { id: end } = await insist(python, "message", { to: "reader", text: "the end", mid: "end" });
    await reader.next("message", ({ id }) => id === end);
    assert.ok(reader.readies.length > 1 && reader.readies.slice(1).every(({ recovered }) => recovered));
    assert.deepEqual(followed(reader, room), messages, "a client that recovers needs only the events");
    assert.deepEqual(inShort(await updateCache()), messages, "any other client needs one loop");
    const direct = new Set(
      reader
        .messagesAll()
        .filter((message) => message.room !== room)
        .map(({ id }) => id),
    );
    assert.deepEqual([...direct], [...expected.direct.sort(), end]);

    const { rooms } = await insist(reader, "rooms", { details: true });
    assert.deepEqual([rooms[0].with, rooms[0].info, rooms.length], ["python", "python", 3]);
    assert.equal((await detailsOf(reader, room)).unread, Math.min(100, messages.length));
    for (const client of [ada, python]) {
      const { id } = messages.at(-1);
      await insist(client, "read", { room, id });
      assert.deepEqual(await detailsOf(client, room).then(({ read, unread }) => [read, unread]), [id, 0]);
      assert.deepEqual(
        (await insist(client, "history", { room, around: id, limit: 1 })).messages.map((message) => message.id),
        [id],
      );
    }
    assert.deepEqual((await insist(reader, "blocks")).users, ["mallory"]);
    assert.ok(
      python.log.every(({ event, args }) => !event.startsWith("moim:") || args.length === 1),
      "Python gets no offsets",
    );
    await cluster.stateHashes();
  }),
);
