// The session layer: recovery, a drain and an upgrade in place behave the same, whoever owns the namespace.
import test from "node:test";
import assert from "node:assert/strict";
import { http } from "../harness/http.mjs";
import { upgrade } from "../harness/in_place.mjs";
import { BUILT, during } from "../harness/program.mjs";
import { Raw } from "../harness/raw.mjs";
import { eventually } from "../harness/wait.mjs";
import { range, withWorkers } from "../workers/support/harness.mjs";

const OWNERS = ["/chat", "/handlers", "/workers"];
const TRANSPORTS = ["websocket", "polling"];
const REPLAY_LIMIT = 1000;
const settings = {
  namespaces: "/chat",
  "text-type": "any",
  "workers.namespaces": "/workers",
  "replay.limit": REPLAY_LIMIT,
  "history.size": 2 * REPLAY_LIMIT,
  "limits.events": 100_000,
  "drain.deadline": "10m",
};

let names = 0;
const newName = (prefix) => `${prefix}${++names}`;

/// A new room with a writer, whose messages are the numbers from 0.
class Room {
  name = newName("room");
  sent = 0;

  static async open(app, ns, server) {
    const room = Object.assign(new Room(), { app, ns });
    room.writer = await room.reader(server);
    return room;
  }

  async reader(server, options) {
    return this.join(await this.app.connect(this.ns, { server, auth: { user: newName("user") }, ...options }));
  }

  async join(client) {
    assert.equal((await client.request("join", { room: this.name })).ok, true);
    client.drainNotices = [];
    client.socket.on("moim:drain", (...args) => client.drainNotices.push(args));
    return client;
  }

  /// A member that polls only when the test says so.
  async manualPoller(server) {
    const handshake = `${server.url}/socket.io/?EIO=4&transport=polling`;
    const request = async (url, body) => (await fetch(url, { method: body ? "POST" : "GET", body })).text();
    const session = `${handshake}&sid=${JSON.parse((await request(handshake)).slice(1)).sid}`;
    const emit = (id, ...event) => request(session, `42${this.ns},${id}${JSON.stringify(event)}`);
    const pollUntil = (text, beforeEachPoll) =>
      eventually(
        text,
        async () => {
          await beforeEachPoll?.();
          return (await request(session)).includes(text);
        },
        { every: 0 },
      );
    await request(session, `40${this.ns},`);
    await pollUntil(`40${this.ns},`);
    await emit(1, "join", { room: this.name });
    await pollUntil(`43${this.ns},1`);
    return { emit, pollUntil };
  }

  async write(count = 1) {
    const send = () => this.writer.request("message", { room: this.name, text: this.sent++ });
    for (const ack of await Promise.all(range(count).map(send))) assert.equal(ack.ok, true);
  }

  /// Writes one more message, and asserts that each client has every message once and in order.
  async reaches(...clients) {
    await this.write();
    for (const client of clients) {
      const texts = () => client.values("message").map(({ text }) => text);
      await client.until(`the last message in ${this.ns}`, () => texts().includes(this.sent - 1));
      assert.deepEqual(texts(), range(this.sent));
    }
  }
}

/// Makes a client's next connection go to this node, as a load balancer would.
function redirect(client, node) {
  client.socket.io.uri = node.url;
}

async function metric(node, name) {
  const lines = (await http(node.admin, "/metrics")).text.split("\n");
  return Number(lines.find((line) => line.startsWith(`${name} `)).split(" ")[1]);
}

test(
  "all owners of a namespace share one session layer",
  withWorkers({ program: `${BUILT}/owners`, settings }, async ({ app, cluster, step }) => {
    const [first, second, stable] = cluster.nodes;
    const worker = await app.start("owner", { recovery: {} });
    const opened = [];

    async function openRoom(ns) {
      const room = await Room.open(app, ns, stable);
      const readers = await Promise.all(TRANSPORTS.map((transport) => room.reader(first, { transports: [transport] })));
      opened.push(room.writer, ...readers);
      await room.reaches(...readers);
      return { room, readers };
    }

    /// One connection to the first node that is in a room of each owner.
    async function openRoomsOnOneConnection() {
      const rooms = await Promise.all(OWNERS.map((ns) => Room.open(app, ns, stable)));
      const readers = [await rooms[0].reader(first)];
      for (const room of rooms.slice(1)) readers.push(await room.join(await app.connectBeside(readers[0], room.ns)));
      opened.push(...rooms.map(({ writer }) => writer), ...readers);
      return { rooms, readers };
    }

    /// A step that begins with all nodes running, and without clients on the first node.
    const scenario = (name, body) =>
      step(name, async () => {
        for (const { socket } of opened.splice(0)) socket.close();
        if (!first.running) first.start();
        await cluster.allReady();
        await app.inPhase(worker, "ready");
        await eventually("the first node has no sockets", async () => (await metric(first, "moim_sockets")) === 0);
        await body();
      });

    for (const ns of OWNERS) {
      await scenario(
        `${ns}: a client recovers on another node, with its id, its room and the missed events`,
        async () => {
          const { room, readers } = await openRoom(ns);
          const ids = readers.map(({ id }) => id);
          await Promise.all(readers.map((reader) => reader.drop()));
          await room.write(5);
          for (const reader of readers) redirect(reader, second);
          await during(Promise.all(readers.map((reader) => reader.reconnect())), () => room.write(), 1);
          await room.reaches(...readers);
          assert.deepEqual(
            readers.map(({ id }) => id),
            ids,
          );
          for (const reader of readers) await reader.hasHistory("new", "lost", "recovered");
        },
      );

      await scenario(`${ns}: a client recovers from the death of its node`, async () => {
        const { room, readers } = await openRoom(ns);
        for (const { socket } of readers) socket.io.reconnection(false);
        await first.kill9();
        await eventually("a live leader", async () => (await cluster.leaderNow(stable))?.running);
        await room.write(5);
        for (const reader of readers) {
          await reader.hasHistory("new", "lost");
          redirect(reader, second);
          await reader.reconnect();
        }
        await room.reaches(...readers);
        for (const reader of readers) await reader.hasHistory("new", "lost", "recovered");
      });

      await scenario(`${ns}: a replay that would be incomplete is refused and counted`, async () => {
        const {
          room,
          readers: [foreign, late],
        } = await openRoom(ns);
        const refusals = () =>
          Promise.all(
            ["foreign", "too_long"].map((why) => metric(first, `moim_replays_refused_total{cause="${why}"}`)),
          );
        const before = await refusals();
        await Promise.all([foreign.drop(), late.drop()]);
        foreign.socket._lastOffset = "of another cluster";
        await room.write(REPLAY_LIMIT + 1);
        for (const reader of [foreign, late]) {
          const { id } = reader;
          await reader.reconnect();
          await reader.hasHistory("new", "lost", "new");
          await room.join(reader);
          assert.notEqual(reader.id, id);
          assert.equal(reader.values("message").length, 1);
        }
        assert.deepEqual(
          await refusals(),
          before.map((count) => count + 1),
        );
      });

      await scenario(
        `${ns}: two connections that keep taking over one session are parted, and that is counted`,
        async () => {
          const {
            readers: [reader],
          } = await openRoom(ns);
          const contests = () => metric(first, 'moim_replays_refused_total{cause="contested"}');
          const before = await contests();
          const copy = app.client(ns, { auth: reader.socket.auth });
          Object.assign(copy.socket, { _pid: reader.socket._pid, _lastOffset: reader.socket._lastOffset });
          opened.push(copy);
          await eventually(
            "each has its own session",
            () => reader.socket.connected && copy.socket.connected && reader.id !== copy.id,
          );
          assert.equal(await contests(), before + 1);
        },
      );

      await scenario(`${ns}: a session outlives two connections that resume it at once on one node`, async () => {
        const {
          room,
          readers: [reader],
        } = await openRoom(ns);
        await reader.drop();
        const auth = { ...reader.socket.auth, pid: reader.socket._pid, offset: reader.socket._lastOffset };
        const rivals = await Promise.all(range(2).map(() => Raw.open(first.client)));
        // Both CONNECTs wait in the kernel, so that the node reads them before it has committed either.
        await first.freeze();
        for (const rival of rivals) rival.send(`40${ns},${JSON.stringify(auth)}`);
        first.cont();
        const hasOutcome = (rival) => rival.closed || rival.packets.some((packet) => packet.startsWith("40"));
        await eventually("each is connected or cut", () => rivals.every(hasOutcome));
        for (const rival of rivals) rival.destroy();
        await reader.reconnect();
        await reader.hasHistory("new", "lost", "recovered");
        await room.reaches(reader);
      });

      await scenario(`${ns}: a drain announces itself, and its clients recover`, async () => {
        const { room, readers } = await openRoom(ns);
        for (const reader of readers) redirect(reader, second);
        // The notice is the last event before the close. So the recovery shows that it leaves the client's offset alone.
        assert.deepEqual(await first.term(), { code: 0, signal: null });
        await room.reaches(...readers);
        for (const reader of readers) {
          await reader.hasHistory("new", "lost", "recovered");
          assert.deepEqual(reader.drainNotices, [[{ within: 500 }]]);
        }
      });

      await scenario(`${ns}: a WebSocket is served after the drain notice`, async () => {
        const room = await Room.open(app, ns, stable);
        // The node waits only for a moment. So several clients try it, one after another, and one ack is enough.
        const clients = await Promise.all(range(10).map(() => room.reader(first, { reconnection: false })));
        opened.push(room.writer, ...clients);
        // The second request follows a round trip after the notice, so it cannot have slipped in before the close.
        const sendTwice = async ({ socket }) => {
          await new Promise((resolve) => socket.once("moim:drain", resolve));
          for (const text of range(2)) await socket.timeout(5000).emitWithAck("message", { room: room.name, text });
        };
        const served = Promise.any(clients.map(sendTwice));
        await first.term();
        await served;
      });

      await scenario(`${ns}: a polling client is served between the drain notice and its next poll`, async () => {
        const { room } = await openRoom(ns);
        const poller = await room.manualPoller(first);
        const stopped = first.term();
        await poller.pollUntil("moim:drain");
        await poller.emit(2, "message", { room: room.name, text: room.sent++ });
        await poller.pollUntil(`43${ns},2`);
        await stopped;
        await room.reaches(room.writer);
      });

      await scenario(`${ns}: a client whose polls never wait gets the drain notice too`, async () => {
        const { room } = await openRoom(ns);
        const poller = await room.manualPoller(first);
        const stopped = first.term();
        await poller.pollUntil("moim:drain", () => room.write(2));
        await stopped;
      });

      await scenario(`${ns}: an upgrade in place keeps its clients`, async () => {
        const { room, readers } = await openRoom(ns);
        // A client that misses more than the limit is not kept, so the writer only idles after that many.
        await during(upgrade(first), () => (room.sent < REPLAY_LIMIT ? room.write() : room.join(room.writer)), 1);
        await room.reaches(...readers);
        for (const reader of readers) assert.deepEqual([reader.history, reader.drainNotices], [["new"], []]);
      });

      await scenario(`${ns}: an operator sees the transport of a session`, async () => {
        const { readers } = await openRoom(ns);
        const sessions = await Promise.all(readers.map(({ id }) => cluster.admin(second, `/v1/sids/${id}`)));
        assert.deepEqual(
          sessions.map(({ transport }) => transport),
          TRANSPORTS,
        );
      });
    }

    await scenario(
      "one connection with all owners is kept in an upgrade, and a drain waits for the work of each",
      async () => {
        const { rooms, readers } = await openRoomsOnOneConnection();
        const eachRoomReachesItsReader = () => Promise.all(rooms.map((room, nth) => room.reaches(readers[nth])));
        assert.equal((await upgrade(first))[0], 1);
        await eachRoomReachesItsReader();
        assert.equal(await metric(first, "moim_sockets"), OWNERS.length);

        const idle = await app.connect("/chat", { reconnection: false });
        const acked = readers.at(-1).request("work", "order");
        await worker.logged("order begins");
        redirect(readers[0], second);
        const stopped = first.term();
        await idle.hasHistory("new", "lost");
        app.setFlag("order");
        assert.equal(await acked, "order");
        await stopped;
        await eachRoomReachesItsReader();
        for (const reader of readers) {
          await reader.hasHistory("new", "lost", "recovered");
          assert.equal(reader.drainNotices.length, 1);
        }
      },
    );
  }),
);

test(
  "a client of a worker without recovery gets the drain notice, and stays out of the log",
  withWorkers({ nodes: 1, auth: null }, async ({ app, cluster }) => {
    const [node] = cluster.nodes;
    await app.start("owner");
    const room = await Room.open(app, "/workers", node);
    await room.reaches(room.writer);
    assert.deepEqual(await upgrade(node), [1, 0]);
    await room.reaches(room.writer);
    assert.deepEqual(await cluster.list(node, "/v1/sids", "sids"), []);
    await cluster.restart(node);
    await room.writer.hasHistory("new", "lost", "new");
    assert.deepEqual(room.writer.drainNotices, [[{ within: 500 }]]);
  }),
);
