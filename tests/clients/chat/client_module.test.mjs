// The client module against real nodes. `readme_client.test.mjs` takes it through the faults of a cluster.
import test from "node:test";
import assert from "node:assert/strict";
import { io } from "socket.io-client";
import { createSocket, send } from "../../../src/chat/moim-client.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { Proxy, firstBytes } from "../harness/proxy.mjs";
import { ALLOW, withBackend } from "../harness/signed_backend.mjs";
import { TokenRoute } from "../harness/token_route.mjs";
import { eventually } from "../harness/wait.mjs";
import { withWorkers } from "../workers/support/harness.mjs";

/** A socket with a record of its `ready` events, its disconnects, and each `connect_error` with the socket's `active` flag. */
function connect(cleanup, url, options) {
  const socket = createSocket(io, url, options);
  cleanup(() => socket.disconnect());
  const client = { socket, readies: [], errors: [], disconnects: 0 };
  socket.on("ready", (ready) => client.readies.push(ready));
  socket.on("disconnect", () => (client.disconnects += 1));
  socket.on("connect_error", ({ message }) => client.errors.push([message, socket.active]));
  client.ready = (count = 1) => eventually(`ready number ${count}`, () => client.readies[count - 1]);
  return client;
}

async function startProxy(cleanup, options) {
  const proxy = await Proxy.start(options);
  cleanup(() => proxy.close());
  return proxy;
}

async function storedTexts(cluster) {
  const { messages } = await cluster.admin(cluster.nodes[0], "/v1/rooms/lobby/messages?limit=1000");
  return messages.flatMap(({ text }) => text ?? []);
}

test(
  "connecting",
  withCluster({}, async ({ cluster, step, cleanup }) => {
    const [first, second] = cluster.nodes;

    for (const fault of ["cut", "hold"]) {
      await step(`polling follows a WebSocket on "${fault}", until an upgrade succeeds`, async () => {
        const isWebSocket = async (socket) =>
          (await firstBytes(socket, (bytes) => bytes.includes("\r\n"))).includes("=websocket");
        const proxy = await startProxy(cleanup, { target: first.client, classify: isWebSocket });
        proxy.link(true)[fault]();
        const client = connect(cleanup, proxy.url, { auth: { user: "ada" }, timeout: 2000 });
        await send(client.socket, "join", "lobby");
        assert.equal(client.socket.io.engine.transport.name, "polling");

        if (fault === "hold") {
          const webSockets = proxy.link(true).accepted;
          proxy.link(false).cut();
          await eventually(
            "polling has failed twice",
            () => client.errors.filter(([why]) => why !== "timeout").length > 1,
          );
          assert.ok(proxy.link(true).accepted <= webSockets + 1, "only the upgrade has tried a WebSocket");
          proxy.link(false).heal();
        }

        proxy.link(true).reset();
        proxy.link(true).heal();
        client.socket.disconnect().connect();
        await eventually("a WebSocket", () => client.socket.io.engine.transport.name === "websocket");
        await eventually("a WebSocket comes first", () => client.socket.io.opts.transports[0] === "websocket");
      });
    }

    await step("only a drain skips the reconnection delay, and only once", async () => {
      const proxy = await startProxy(cleanup, { target: first.client });
      const hour = 3_600_000;
      const options = { auth: { user: "bob" }, reconnectionDelay: hour, reconnectionDelayMax: hour };
      const [moved, closesItself] = [connect(cleanup, proxy.url, options), connect(cleanup, proxy.url, options)];
      closesItself.socket.on("moim:drain", () => closesItself.socket.io.engine.close());
      for (const client of [moved, closesItself]) await send(client.socket, "join", "lobby");
      proxy.target = second.client;
      await moim(["drain", first.name, ...adminOf(first)]);
      const { node, recovered } = await moved.ready(2);
      assert.deepEqual([node, recovered], [second.name, true]);

      proxy.link().reset();
      await eventually("the connection is lost", () => moved.disconnects === 2);
      await connect(cleanup, proxy.url, { auth: { user: "cy" } }).ready();
      assert.equal(proxy.link().accepted, 4, "neither has tried again");
    });
  }),
);

test(
  "tokens",
  withCluster({ nodes: 1, start: false }, async ({ cluster, step, cleanup }) => {
    const [node] = cluster.nodes;
    const route = await TokenRoute.start(cluster, cleanup);
    const logIn = (user, options) => connect(cleanup, node.url, { token: () => route.fetch(user), ...options });

    await step("a token is accepted in each usual form, beside other `auth` fields", async () => {
      const token = route.tokenOf("ada");
      const bodies = [JSON.stringify({ token }), JSON.stringify(token), `Bearer ${token}`];
      const forms = [token, () => token, async () => ({ token }), ...bodies.map((body) => () => new Response(body))];
      for (const form of forms) assert.equal((await logIn("ada", { token: form }).ready()).user, "ada");
      for (const auth of [{ csr: false }, (give) => give({ csr: false })]) {
        const client = logIn("ada", { auth });
        await client.ready();
        client.socket.io.engine.close();
        assert.equal((await client.ready(2)).recovered, false);
      }
    });

    await step("a reconnect reuses the token, and a new login does not", async () => {
      let user = "bob";
      const client = logIn(user, { token: () => route.fetch(user) });
      await client.ready();
      client.socket.io.engine.close();
      await client.ready(2);
      assert.equal(route.requestsOf("bob"), 1);

      user = "cy";
      const queued = send(client.socket, "join", "bob's room");
      client.socket.disconnect().connect();
      const rooms = send(client.socket, "rooms");
      await assert.rejects(queued, /reconnected as another user/);
      assert.deepEqual([(await rooms).rooms, client.readies[2].user], [[], "cy"]);
    });

    await step("a token that the app sends itself is used for later reconnects", async () => {
      const client = logIn("hal", { token: () => route.tokenOf("hal", { rooms: [] }) });
      await assert.rejects(send(client.socket, "join", "lobby"), { code: "forbidden" });
      await send(client.socket, "moim:token", { token: route.tokenOf("hal") });
      for (const event of ["connect", "ready", "disconnect"]) client.socket.off(event);
      client.socket.io.engine.close();
      await send(client.socket, "join", "lobby");
    });

    await step("a failing route is retried with backoff", async () => {
      const failures = [
        [502, ""],
        [200, "<html>"],
        [200, ""],
      ];
      route.override = () => failures.shift();
      const began = performance.now();
      const client = logIn("dee");
      await client.ready();
      assert.deepEqual(client.errors, Array(3).fill(["no token", true]));
      assert.ok(performance.now() - began > 2500, "the delays are at least 375, 750 and 1500 ms");
    });

    await step("the refusal of a new token is final", async () => {
      const client = logIn("eve", { token: () => "no.valid.token" });
      await assert.rejects(send(client.socket, "join", "lobby"), { code: "unavailable" });
      assert.deepEqual(client.errors, [["unauthorized", false]]);
    });

    await step("a token is renewed on the open connection, until the login ends", async () => {
      route.lifetimeSeconds = 8;
      const client = logIn("fay");
      const expiries = [];
      client.socket.io.on("packet", ({ data }) => data?.at?.(-1)?.expires && expiries.push(data.at(-1).expires));
      await eventually("two renewals", () => expiries.length >= 2);
      assert.ok(expiries[1] > expiries[0]);
      assert.deepEqual([client.readies.length, client.disconnects], [1, 0]);

      route.override = () => [403, ""];
      await eventually("the end is reported", () => client.errors.length > 0);
      route.override = () => {};
      route.lifetimeSeconds = 3600;
      client.socket.connect();
      await client.ready(2);
      assert.deepEqual(client.errors, [["unauthorized", false]]);
    });

    await step("a token whose key was replaced is fetched again", async () => {
      const client = logIn("gus");
      await client.ready();
      route.replaceKey();
      await client.ready(2);
      assert.deepEqual([route.requestsOf("gus"), client.errors], [2, [["unauthorized", true]]]);
    });
  }),
);

test(
  "sending",
  withCluster({ nodes: 1 }, async ({ cluster, step, cleanup }) => {
    const [node] = cluster.nodes;
    const proxy = await startProxy(cleanup, { target: node.client });
    const { socket } = connect(cleanup, proxy.url, { auth: { user: "ada" } });
    const say = (text, options) => send(socket, "message", { room: "lobby", text }, options);
    const stored = () => storedTexts(cluster);
    await send(socket, "join", "lobby");

    await step("a message whose ack is lost is stored once, before later ones", async () => {
      proxy.link().drop("down");
      const sends = ["one", "two"].map((text) => say(text, { timeout: Infinity }));
      await eventually("the first is stored", async () => (await stored()).length > 0);
      proxy.link().heal();
      await Promise.all(sends);
      assert.deepEqual(await stored(), ["one", "two"]);
    });

    await step("a message that is sent before the first connect gets a mid too", async () => {
      const early = connect(cleanup, node.url, { auth: { user: "ada" } });
      const emitted = new Promise((resolve) => early.socket.onAnyOutgoing((_event, payload) => resolve(payload)));
      await assert.rejects(send(early.socket, "message", { room: "elsewhere", text: "" }), { code: "not_member" });
      assert.equal(typeof (await emitted).mid, "string");
    });

    await step("a request that cannot succeed rejects, and holds up no other", async () => {
      await assert.rejects(send(socket, "message", { room: "elsewhere", text: "" }), {
        code: "not_member",
        retry: false,
      });
      await assert.rejects(say(1n), TypeError);
      await assert.rejects(say("x".repeat(2_000_000)), { code: "unavailable" });
      await assert.rejects(send(io({ autoConnect: false }), "rooms"), /createSocket/);
      assert.deepEqual(await send(socket, "rooms"), { ok: true, rooms: ["lobby"] });
    });

    await step("a request rejects at its timeout, or when the socket is closed, and is not sent later", async () => {
      proxy.link().cut();
      await eventually("the connection is lost", () => !socket.connected);
      await assert.rejects(say("late", { timeout: 100 }), /timed out/);
      const abandoned = say("abandoned");
      await assert.rejects(say("late in the queue", { timeout: 100 }), /timed out/);
      socket.disconnect();
      await assert.rejects(abandoned, /is closed/);
      proxy.link().heal();
      socket.connect();
      await say("three");
      assert.deepEqual(await stored(), ["one", "two", "three"]);
    });
  }),
);

test(
  "after a retryable refusal, a message is repeated before any later one, and a backend's event is not",
  withBackend(
    { nodes: 1, settings: { "backend.check": "message,edit,react", "backend.forward": "pay" } },
    async ({ cluster, backend, cleanup }) => {
      const { socket } = connect(cleanup, cluster.nodes[0].url, { auth: { user: "ada" } });
      const emitted = [];
      socket.onAnyOutgoing((event, payload) => emitted.push(payload.text ?? event));
      await send(socket, "join", "lobby");
      const failure = [503, {}];
      const responses = [failure, failure];
      backend.check = () => responses.shift() ?? ALLOW;
      await Promise.all(["one", "two"].map((text) => send(socket, "message", { room: "lobby", text })));
      assert.deepEqual(await storedTexts(cluster), ["one", "two"]);

      backend.forward = () => failure;
      await assert.rejects(send(socket, "pay", { amount: 1 }), { code: "unavailable", retry: true });
      assert.deepEqual(emitted, ["join", "one", "one", "one", "two", "pay"]);
    },
  ),
);

test(
  "a worker's events are sent once",
  withWorkers({ nodes: 1 }, async ({ app, cluster, cleanup }) => {
    const worker = await app.start("chat");
    const client = connect(cleanup, cluster.nodes[0].url);
    const emitted = [];
    client.socket.onAnyOutgoing((...args) => emitted.push(args));
    await send(client.socket, "login", { user: "ada" });

    // The chat would get this event again. The worker has no handler for it, which holds up no later event.
    const unacknowledged = send(client.socket, "message", { text: "hello" });
    assert.equal(await send(client.socket, "say", "one"), worker.name);
    client.socket.io.engine.close();
    await assert.rejects(unacknowledged, /no ack arrived/);
    await send(client.socket, "say", "two");
    assert.deepEqual(emitted, [
      ["login", { user: "ada" }],
      ["message", { text: "hello" }],
      ["say", "one"],
      ["say", "two"],
    ]);
  }),
);
