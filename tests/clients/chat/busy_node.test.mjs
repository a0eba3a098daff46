// Work that clients cause gets a bounded share of a node: heavy senders and long room lists wait, and other users do not.
import test from "node:test";
import assert from "node:assert/strict";
import { Client } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { eventually } from "../harness/wait.mjs";

const times = (length, make) => Promise.all(Array.from({ length }, (_, nth) => make(nth)));
const positionOf = ({ id }) => parseInt(id, 36);

test(
  "heavy senders take turns with a quiet one, and keep their order",
  withCluster({ nodes: 1 }, async ({ cluster }) => {
    const [SENDERS, MESSAGES, SAMPLES] = [60, 1200, 200];
    async function connect(user) {
      const client = await Client.ready(cluster.nodes[0].url, { user });
      await client.ok("join", user);
      client.socket.offAny();
      return client;
    }
    const send = ({ socket, user }) => socket.emitWithAck("message", { room: user, text: "hello" });
    const [quiet, heavy] = [await connect("quiet"), await times(SENDERS, (nth) => connect(`heavy-${nth}`))];

    // The node finds everything waiting, so the speed of this process does not matter.
    await cluster.nodes[0].freeze();
    const floods = heavy.map((client) => times(MESSAGES, () => send(client)));
    // A query waits for the previous ack. So each message is proposed just after the last one was played, and their positions
    // differ by the number of commands that it had to wait for.
    const samples = times(SAMPLES + 1, async () => (await Promise.all([send(quiet), quiet.ok("users", "quiet")]))[0]);
    await eventually("everything is sent", () =>
      [quiet, ...heavy].every(({ manager }) => manager.engine.writeBuffer.length === 0),
    );
    cluster.nodes[0].cont();

    const positions = (await samples).map(positionOf);
    const waits = positions.slice(1).map((position, nth) => position - positions[nth]);
    // The node's window is about 2,000 commands. Without it, each sender has 512 in flight.
    const inLongWaits = waits.filter((wait) => wait > 12_000).reduce((sum, wait) => sum + wait, 0);
    assert.ok(inLongWaits < (SENDERS * MESSAGES) / 2, `the quiet user waited for ${waits} commands`);
    for (const acks of await Promise.all(floods))
      assert.ok(acks.every((ack, nth) => ack.ok && (nth === 0 || acks[nth - 1].id < ack.id)));
  }),
);

test(
  "long room lists wait in a queue, which a history page and a message pass",
  withCluster({ nodes: 1 }, async ({ cluster }) => {
    const [USERS, ROOMS] = [60, 200];
    const [node] = cluster.nodes;
    const clients = await times(USERS, async (nth) => {
      const client = await Client.ready(node.url, { user: `user-${nth}` });
      client.socket.offAny();
      return client;
    });
    // Session-only joins notify nobody.
    for (const client of clients)
      await times(ROOMS, (nth) => client.ok("join", { room: `room-${nth}`, only: "session" }));
    const bystander = await Client.ready(node.url, { user: "bystander" });
    await bystander.ok("join", "quiet");

    const queueAge = async () =>
      Number((await http(node.admin, "/metrics")).text.match(/^moim_queue_age_seconds{queue="reads"} (.*)$/m)[1]);
    let isWaveOver = false;
    const wave = clients.map(async (client) => {
      while (!isWaveOver) {
        assert.equal((await client.ok("rooms", { details: true })).rooms.length, ROOMS);
        client.log.length = client.raw.length = 0;
      }
    });
    try {
      await eventually("lists wait", async () => (await queueAge()) > 0);
      assert.equal((await bystander.request("message", { room: "quiet", text: "hello" })).ok, true);
      assert.equal((await bystander.request("history", "quiet")).messages.length, 1);
    } finally {
      isWaveOver = true;
    }
    await Promise.all(wave);
    assert.equal(await queueAge(), 0);
  }),
);
