// The API of socket.io in each supported version, with two workers and three nodes. The links to the nodes have different delays,
// which would show any output that is not kept in order.
import test from "node:test";
import assert from "node:assert/strict";
import { Proxy } from "../harness/proxy.mjs";
import { PATIENCE, within } from "../harness/wait.mjs";
import { range, withWorkers } from "./support/harness.mjs";
import { flush } from "./support/probes.mjs";

const LIBRARIES = { 4.6: "socket.io-4.6", 4.7: "socket.io-4.7", 4.8: "socket.io" };
const LINK_DELAYS_MS = [0, 2, 5];
/// With recovery, each round waits for two commits in a row.
const ROUNDS_PER_SENDER = 3;
const BINARY = { text: "안녕 \u0000", parts: [Buffer.from([0, 30, 255]), { nested: Buffer.alloc(70_000, 7) }] };

const ids = (clients) => clients.map(({ id }) => id).sort();

/// Makes the client's worker follow a path of `programs/api.mjs`, and returns the result.
async function call(client, ...path) {
  const { value, error } = await client.request("call", path);
  if (error) throw new Error(error);
  return value;
}

/// Two workers. The first has the clients of `own`, and the second those of `others`: one on each node.
async function setUp(app, config) {
  const workers = await Promise.all([app.start("api", config), app.start("api", config)]);
  const clients = await app.connectToAllNodes();
  const names = await Promise.all(clients.map((client) => client.request("worker")));
  const [own, others] = workers.map(({ name }) => clients.filter((_, index) => names[index] === name));
  assert.deepEqual([own.length, others.length], [3, 3]);
  for (const client of clients)
    client.socket.on("echo", (value, ack) => ack(value)).on("roll call", (ack) => ack(client.id));

  let broadcasts = 0;
  /// Checks that exactly these clients get an event that the first one of `own` emits to a path, and each of them once.
  async function reaches(expected, ...path) {
    const event = `broadcast ${++broadcasts}`;
    await call(own[0], ...path, ["emit", event]);
    // With recovery, the event of `flush` can overtake a volatile one.
    await Promise.all(expected.map((client) => client.received(event)));
    await flush(own[0], clients);
    assert.deepEqual(
      ids(clients.flatMap((client) => client.values(event).map(() => client))),
      ids(expected),
      JSON.stringify(path),
    );
  }
  return { app, config, workers, clients, own, others, reaches };
}

const STEPS = {
  async "errors of middleware reach the client"({ app, own: [ada] }) {
    const banned = app.client("/", { auth: { banned: true } });
    const { message, data } = await banned.refused();
    assert.deepEqual([message, data, banned.socket.active, banned.history], ["banned", { days: 3 }, false, []]);
    ada.socket.emit("forbidden");
    await flush(ada, [ada]);
    assert.deepEqual(ada.values("failed"), ["not allowed"]);
  },

  async "acks and binary data pass in both directions"({ clients, own: [ada], config }) {
    await Promise.all(
      clients.map(async (client) => {
        for (const args of [[], [null, 1.5, "two", [3]], [BINARY, Buffer.alloc(0)]]) {
          const acked = new Promise((resolve) => client.socket.emit("echo", ...args, (...echoed) => resolve(echoed)));
          assert.deepEqual(await within(PATIENCE, "the echo", acked), args);
        }
        assert.deepEqual(await call(client, "socket", ["emitWithAck", "echo", BINARY]), BINARY);
      }),
    );
    await assert.rejects(call(ada, "socket", ["timeout", 1], ["emitWithAck", "ignored"]), /timed out/);
    await call(ada, "io", ["emit", "file", BINARY]);
    for (const client of clients) {
      assert.deepEqual(await client.received("file"), [BINARY]);
      assert.equal(client.events.at(-1).length, config.recovery ? 3 : 2, "only recovery adds an offset");
    }
  },

  async "broadcasts select by room, id and worker"({ clients, own, others, reaches }) {
    const [[ada, bob], [, , cy]] = [own, others];
    await Promise.all(
      [
        [ada, "red"],
        [bob, "blue"],
        [cy, ["red", "blue"]],
      ].map(([client, rooms]) => call(client, "socket", ["join", rooms])),
    );
    await reaches(clients, "io");
    await reaches([ada, cy], "io", ["to", "red"]);
    await reaches([ada, bob, cy], "io", ["to", ["red", "blue"]]);
    await reaches([ada], "io", ["to", "red"], ["except", "blue"]);
    await reaches([cy], "socket", ["to", "red"]);
    await reaches([cy], "io", ["to", cy.id]);
    await reaches([...own.slice(1), ...others], "socket", "broadcast");
    await reaches(own, "io", "local");
    await reaches([ada, cy], "io", ["to", "red"], "volatile");
    await reaches([], "io", ["to", "empty"]);
    await call(cy, "socket", ["leave", "red"]);
    await reaches([ada], "io", ["to", "red"]);
  },

  async "socketsJoin and socketsLeave change the sockets of both workers"({ own: [ada, bob], others: [cy], reaches }) {
    await call(ada, "io", ["in", [bob.id, cy.id]], ["socketsJoin", ["green", "grey"]]);
    await reaches([bob, cy], "io", ["to", "green"]);
    await call(ada, "io", ["in", "grey"], ["socketsLeave", "green"]);
    await reaches([], "io", ["to", "green"]);
    assert.deepEqual(await call(cy, "socket", "rooms"), [cy.id, "grey"]);
  },

  async "fetchSockets has the current data of another worker's socket"({
    clients,
    own: [ada],
    others: [, cy],
    reaches,
    config,
  }) {
    assert.deepEqual(ids(await ada.request("fetch", [])), ids(clients));
    assert.deepEqual((await call(ada, "io", ["allSockets"])).sort(), ids(clients));
    await cy.request("set by reference", { mood: "calm" });
    assert.deepEqual(await ada.request("fetch", cy.id), [
      { id: cy.id, rooms: [cy.id], data: { profile: { mood: "calm" } }, auth: {} },
    ]);
    cy.socket.emit("set in a timer", "glad");
    await cy.received("set");
    // With recovery, an event takes another way to the node than the data does. An ack follows both.
    await cy.request("worker");
    assert.deepEqual((await ada.request("fetch", cy.id))[0].data, { profile: { mood: "glad" } });
    await ada.request("call fetched", cy.id, [["join", "fetched"]]);
    await reaches([cy], "io", ["to", "fetched"]);
    const response = await ada.request("call fetched", cy.id, [
      ["timeout", PATIENCE],
      ["emitWithAck", "roll call"],
    ]);
    // socket.io 4.6.0 itself discards the value of this ack.
    assert.equal(response, config.library === LIBRARIES["4.6"] ? null : cy.id);
  },

  async "a broadcast collects the acks of all clients"({ clients, own: [ada] }) {
    assert.deepEqual((await call(ada, "io", ["timeout", PATIENCE], ["emitWithAck", "roll call"])).sort(), ids(clients));
    assert.deepEqual(await call(ada, "io", ["to", "empty"], ["timeout", PATIENCE], ["emitWithAck", "roll call"]), []);
    await assert.rejects(call(ada, "io", ["timeout", 20], ["emitWithAck", "ignored"]), /timed out/);
  },

  async "serverSideEmit reaches the other worker once"({ workers, own: [ada] }) {
    assert.equal(await call(ada, "io", "sockets", "adapter", ["serverCount"]), 2);
    await call(ada, "io", ["serverSideEmit", "notice", "hello"]);
    assert.deepEqual(await call(ada, "io", ["serverSideEmitWithAck", "census", BINARY]), [[workers[1].name, BINARY]]);
    assert.deepEqual(
      workers.map((worker) => worker.lines("notice")),
      [[], ["hello"]],
    );
  },

  async "the output of a worker keeps its order on every node"({ clients, own, config }) {
    const acks = own.flatMap((sender) =>
      range(ROUNDS_PER_SENDER).map(
        () =>
          new Promise((resolve) => {
            sender.socket.emit("round", ids(clients), (round) => resolve({ round, seen: sender.values("step") }));
          }),
      ),
    );
    for (const { round, seen } of await within(PATIENCE, "the acks of all rounds", Promise.all(acks))) {
      assert.ok(seen.includes(`${round} all`), "an ack does not overtake an earlier event");
      if (!config.recovery) assert.equal(seen.at(-1), `${round} all`, "a later event does not overtake an ack");
    }
    await flush(own[0], clients);
    const expected = range(acks.length).flatMap((round) =>
      ["room", "socket", "all", "last"].map((kind) => `${round} ${kind}`),
    );
    for (const client of clients) assert.deepEqual(client.values("step"), expected);
  },

  async "dynamic namespaces are separate, and an unknown one is refused"({ app }) {
    const first = await app.connectToAllNodes("/tenant-1");
    const groups = [
      first,
      [await app.connect("/tenant-2")],
      [await app.connect("/party/1", { auth: { invitation: "/party/1" } })],
    ];
    for (const group of groups) {
      group[0].socket.emit("shout", "hello");
      for (const client of group) assert.deepEqual(await client.received("shouted"), [`hello in ${client.socket.nsp}`]);
    }
    assert.equal((await app.client("/tenant-0").refused()).message, "closed");
    assert.equal((await app.client("/party/2").refused()).message, "Invalid namespace");
  },

  async "a process with emitOnly gets no clients, and its last event arrives"({
    app,
    config: { library },
    own,
    others,
  }) {
    const readers = [own[0], others[2]];
    const emitter = await app.spawn("emitter", { library, readers: ids(readers) });
    await app.inPhase(emitter, "emit_only");
    const newcomer = await app.connect();
    assert.match(await newcomer.request("worker"), /^api/);
    assert.equal(await call(newcomer, "io", "sockets", "adapter", ["serverCount"]), 2);
    app.setFlag(emitter.name);
    await emitter.exited();
    for (const reader of readers) assert.deepEqual(await reader.received("digest"), [Buffer.from("news")]);
    await flush(newcomer, [newcomer]);
    assert.deepEqual(newcomer.values("digest"), []);
  },

  async "both sides learn the reason of a disconnect"({ workers, own: [ada, bob], others: [cy, dan, eve] }) {
    await call(ada, "io", ["in", [bob.id, cy.id]], ["disconnectSockets"]);
    await call(ada, "io", ["in", dan.id], ["disconnectSockets", true]);
    for (const client of [bob, cy, dan]) await client.hasHistory("new", "io server disconnect");
    await workers[1].logged(`disconnecting ${cy.id} server namespace disconnect grey`);
    eve.socket.close();
    await workers[1].logged(`disconnecting ${eve.id} client namespace disconnect blue`);
    await ada.hasHistory("new");
  },
};

test(
  "the API of socket.io works across workers and nodes",
  withWorkers({ start: false }, async ({ app, cluster, step, scenario, cleanup }) => {
    const links = [];
    for (const [index, node] of cluster.nodes.entries()) {
      const proxy = await Proxy.start({ target: node.admin });
      cleanup(() => proxy.close());
      proxy.link().delay(LINK_DELAYS_MS[index]);
      links.push(proxy.link());
      node.env.MOIM_ADVERTISE_ADMIN = `127.0.0.1:${proxy.port}`;
      node.start();
    }
    await cluster.allReady();

    for (const [version, library] of Object.entries(LIBRARIES)) {
      for (const recovery of [undefined, { skipMiddlewares: false }]) {
        await app.reset();
        const context = await setUp(app, { library, recovery });
        for (const [name, run] of Object.entries(STEPS))
          await step(`${version}${recovery ? " with recovery" : ""}: ${name}`, () => run(context));
      }
    }

    await scenario("a socket moves from each version to the next", async () => {
      const [oldest, ...newer] = Object.values(LIBRARIES);
      let worker = await app.start("chat", { library: oldest });
      const ada = await app.connect();
      await ada.request("login", { user: "ada" });
      for (const library of [...newer, oldest]) {
        worker = await app.deploy(worker, { library });
        assert.equal(await ada.request("say", library), worker.name);
        assert.equal(ada.values("said").at(-1), `ada:${library}`);
      }
      await ada.hasHistory("new");
    });

    await scenario(
      "a broken link reconnects only that node's clients, and the worker runs their disconnect handlers",
      async () => {
        const worker = await app.start("chat");
        const clients = await Promise.all(cluster.nodes.map((server) => app.connect("/", { server })));
        await Promise.all(clients.map((client, user) => client.request("login", { user })));
        links[0].reset();
        await clients[0].hasHistory("new", "lost", "new");
        await flush(clients[0], clients);
        assert.deepEqual(
          [worker.lines("left"), clients[1].history, clients[2].history],
          [["0: transport close"], ["new"], ["new"]],
        );
      },
    );
  }),
);
