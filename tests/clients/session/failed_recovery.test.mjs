// A failed recovery stays failed until the client has received its `ready`.
import test from "node:test";
import assert from "node:assert/strict";
import { Client, unique } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { eventually } from "../harness/wait.mjs";

const HISTORY_SIZE = 5;
/// The last release that sends no offset after `ready`.
const WITHOUT_FIRST_OFFSET = "3a81429";

/// Drops the client's next connections between the CONNECT reply and `ready`. Each retry goes to another node.
function loseReadies(client, nodes, count) {
  const { socket } = client;
  let lost = 0;
  let isDeaf = false;
  const { onevent } = socket;
  socket.onevent = (packet) => isDeaf || onevent.call(socket, packet);
  socket.on("connect", () => {
    isDeaf = lost < count;
    if (!isDeaf) return;
    client.manager.uri = nodes[++lost % nodes.length].url;
    client.dropTransport();
  });
}

async function recoversInQuietRooms(client, node) {
  const { sid } = client.last;
  client.manager.uri = node.url;
  client.dropTransport();
  const ready = await client.waitReady(client.readies.length + 1);
  assert.deepEqual([ready.recovered, ready.sid], [true, sid]);
}

test(
  "a failed recovery stays failed until the client has received `ready`",
  withCluster({ settings: { "history.size": HISTORY_SIZE } }, async ({ cluster: { nodes }, step }) => {
    const ada = await Client.ready(nodes[0].url, { user: "ada" });
    await ada.ok("join", "live");

    /// Each makes the recovery of a disconnected client fail.
    const CAUSES = {
      async "trimmed history"() {
        for (let n = 0; n < 3 * HISTORY_SIZE; n++) await ada.ok("message", { room: "live", text: `${n}` });
      },
      "a foreign offset": (socket) => (socket._lastOffset = "of another cluster"),
      "an unknown session": (socket) => (socket._pid = "x".repeat(32)),
    };

    async function assertNewSessionThatRecovers(client, readyCount) {
      const ready = await client.waitReady(readyCount);
      assert.deepEqual([ready.recovered, ready.socketRecovered], [false, false]);
      await client.ok("rooms"); // Its ack follows the offset.
      await recoversInQuietRooms(client, nodes[1]);
    }

    for (const transport of ["websocket", "polling"]) {
      for (const [cause, spoilRecovery] of Object.entries(CAUSES)) {
        await step(`${transport}: after ${cause}`, async () => {
          const bob = await Client.ready(nodes[0].url, { user: unique("bob"), transports: [transport] });
          await bob.ok("join", "live");
          bob.manager.reconnection(false);
          bob.dropTransport();
          await eventually("Bob is away", () => !bob.socket.connected);
          await spoilRecovery(bob.socket);
          loseReadies(bob, nodes, 3);
          bob.manager.reconnection(true);
          bob.socket.connect();
          await assertNewSessionThatRecovers(bob, 2);
        });
      }
    }
  }),
);

test(
  "after a failed recovery, sessions in quiet rooms recover between an older node and this version",
  { skip: skipWithoutRelease(WITHOUT_FIRST_OFFSET) },
  withCluster({ start: false }, async ({ cluster }) => {
    const [old, current] = cluster.nodes;
    old.bin = unpack(WITHOUT_FIRST_OFFSET, cluster.folder);
    for (const node of cluster.nodes) node.start();
    await Promise.all(cluster.nodes.map((node) => cluster.ready(node)));
    for (const [from, to] of [
      [old, current],
      [current, old],
    ]) {
      const client = await Client.ready(from.url, { auth: { user: unique("user"), pid: "x".repeat(32) } });
      delete client.socket.auth.pid;
      await client.ok("rooms");
      assert.equal(client.socket._lastOffset === undefined, from === old);
      for (const node of [to, from, to]) await recoversInQuietRooms(client, node);
    }
  }),
);
