// What clients see when workers are missing, slow, dead or revoked, the limits of recovery, and what reaches the nodes' disks.
import test from "node:test";
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { moim } from "../harness/cli.mjs";
import { filesWith } from "../harness/files.mjs";
import { http } from "../harness/http.mjs";
import { upgrade } from "../harness/in_place.mjs";
import { secret } from "../harness/secrets.mjs";
import { newSecret } from "../harness/tokens.mjs";
import { range, withWorkers } from "./support/harness.mjs";
import { flush } from "./support/probes.mjs";

const CHUNK = Buffer.alloc(500_000, "chunk");
const uploads = (count) => range(count).map((number) => `${number} ${CHUNK.length}`);

async function login(app, user, options) {
  const client = await app.connect("/", options);
  await client.request("login", { user });
  return client;
}

/// Sends chunks with the numbers from `first` on, and waits until the node has read them.
async function upload(app, client, first, count) {
  const before = (await app.status()).totals.events;
  for (const index of range(count)) client.socket.emit("upload", first + index, CHUNK);
  await app.reports("it has the events", ({ totals }) => totals.events === before + count);
}

test(
  "events wait for a worker, within bounds",
  withWorkers({ nodes: 1 }, async ({ app, cluster, scenario }) => {
    const [node] = cluster.nodes;
    function restartWith(env) {
      node.env = env;
      return cluster.restart(node);
    }

    await scenario("the next worker gets new clients, waiting events, and the departure of a client", async () => {
      const old = await app.start("chat");
      const [ada, bob] = [await login(app, "ada"), await login(app, "bob")];
      await old.term();
      const newcomer = app.client();
      const { ws } = bob.socket.io.engine.transport;
      bob.socket.emit("say", "one").emit("say", "two").close();
      await bob.until("the node has closed the connection", () => ws.readyState === ws.CLOSED);
      await app.reports("three clients wait", (status) => status.waiting_clients === 3);
      assert.deepEqual([newcomer.history, newcomer.errors, (await http(node.client, "/readyz")).status], [[], [], 200]);
      const next = await app.start("chat");
      await next.logged("left bob: client namespace disconnect");
      assert.deepEqual(await ada.received("said", 2), ["bob:one", "bob:two"]);
      assert.deepEqual([old.lines("left"), next.lines("left").length], [[], 1]);
      for (const client of [ada, newcomer]) await client.hasHistory("new");
    });

    await scenario("a waiting event survives an upgrade in place", async () => {
      const old = await app.start("chat");
      const ada = await login(app, "ada");
      await old.term();
      await upload(app, ada, 0, 1);
      await upgrade(node);
      const next = await app.start("chat");
      await ada.request("say", "hello");
      assert.deepEqual([next.lines("uploaded"), ada.values("said"), ada.history], [uploads(1), ["ada:hello"], ["new"]]);
    });

    await scenario("the events for a frozen worker wait on the node, and arrive in order", async () => {
      const worker = await app.start("chat");
      const ada = await login(app, "ada");
      worker.child.kill("SIGSTOP");
      let sent = 0;
      // The kernel's buffers fill first. One batch is less than the 8 MiB that may wait for a client.
      const batch = 14;
      for (; (await app.status()).backlog_bytes === 0; sent += batch) await upload(app, ada, sent, batch);
      worker.child.kill("SIGCONT");
      await flush(ada, [ada]);
      assert.deepEqual(
        [worker.lines("uploaded"), ada.history, (await app.status()).backlog_bytes],
        [uploads(sent), ["new"], 0],
      );
    });

    for (const [limit, env, fitting] of [
      ["8 MiB", undefined, 16],
      ["workers.backlog", { MOIM_WORKERS_BACKLOG: "2MiB" }, 4],
    ]) {
      await scenario(
        `only the client that sends beyond ${limit} reconnects, and its events are still handled`,
        async () => {
          if (env) await restartWith(env);
          const old = await app.start("chat");
          const [ada, bob] = [await login(app, "ada"), await login(app, "bob")];
          await old.term();
          await upload(app, ada, 0, fitting);
          assert.equal((await app.status()).totals.backlog_full, 0);
          await upload(app, ada, fitting, 1);
          await ada.hasHistory("new", "lost");
          await node.logged(/too many events are waiting for a worker/);
          const next = await app.start("chat");
          await Promise.all([next.logged("left ada"), ada.hasHistory("new", "lost", "new"), flush(bob, [bob])]);
          assert.deepEqual([next.lines("uploaded"), bob.history], [uploads(fitting + 1), ["new"]]);
        },
      );
    }

    await scenario("after workers.timeout a client reconnects, and its event gets no ack", async () => {
      await restartWith({ MOIM_WORKERS_TIMEOUT: "2s" });
      const old = await app.start("chat");
      const ada = await login(app, "ada");
      ada.socket.io.reconnection(false);
      await old.term();
      let isAcked = false;
      // On a busy machine the time may be over, and the client would keep the event for its next connection.
      if (ada.socket.connected) ada.socket.emit("say", "anybody?", () => (isAcked = true));
      await ada.hasHistory("new", "lost");
      await node.logged(/no worker is ready.*workers\.timeout/);
      const next = await app.start("chat");
      await flush(await ada.reconnect(), [ada]);
      assert.deepEqual([isAcked, next.lines("said")], [false, []]);
    });
  }),
);

test(
  "a recovery is complete or refused",
  withWorkers({ nodes: 1 }, async ({ app, step }) => {
    const config = { recovery: {}, options: { move: false } };
    let worker = await app.start("chat", config);
    const [ada, bob] = [await login(app, "ada"), await login(app, "bob", { transports: ["polling"] })];
    const history = ["new"];
    async function bothRecover() {
      history.push("lost", "recovered");
      for (const client of [ada, bob]) await client.hasHistory(...history);
      await ada.request("say", worker.name);
      await flush(ada, [bob]);
      assert.equal(bob.values("said").at(-1), `ada:${worker.name}`, "the data and the rooms are back");
    }

    await step("clients recover from a deploy without move, also before their first event", async () => {
      worker = await app.deploy(worker);
      await bothRecover();
    });

    await step("an event that is unfinished at a crash fails, and reaches no other worker", async () => {
      const failed = assert.rejects(ada.request("hang"), /disconnected/);
      const [next] = await Promise.all([app.start("chat", config), worker.logged("hangs ada")]);
      await Promise.all([worker.kill9(), failed]);
      worker = next;
      await bothRecover();
      assert.deepEqual(next.lines("hangs"), []);
    });

    const [small, large] = [900_000, 1_200_000];
    const sizes = (client) =>
      client.values("file").map((file) => file.equals(Buffer.alloc(file.length, "file")) && file.length);
    async function download(size, receivers) {
      const counts = receivers.map((client) => client.values("file").length);
      ada.socket.emit("download", size);
      await Promise.all(receivers.map((client, index) => client.received("file", counts[index] + 1)));
    }

    await step("an event of more than 1 MB reaches connected clients, which can still recover", async () => {
      await download(large, [ada, bob]);
      await bob.drop();
      await download(small, [ada]);
      await flush(await bob.reconnect(), [bob]);
      assert.deepEqual([bob.history.at(-1), sizes(bob)], ["recovered", [large, small]]);
    });

    await step("a client that has missed such an event does not recover", async () => {
      await bob.drop();
      const {
        id,
        events: { length },
      } = bob;
      await ada.request("say", "before");
      await download(large, [ada]);
      await flush(await bob.reconnect(), [bob]);
      assert.deepEqual(
        [bob.history.at(-1), bob.id === id, bob.events.slice(length).map(([name]) => name)],
        ["new", false, ["flushed"]],
      );
      await ada.hasHistory(...history);
    });
  }),
);

async function newToken(role, name) {
  const [token, line] = (await moim(["token", "admin", "--role", role, "--name", name])).split("\n");
  return { token: secret(token), line };
}

test(
  "a worker needs a valid token of its role",
  withWorkers({ nodes: 1, start: false }, async ({ app, cluster, step }) => {
    const [node] = cluster.nodes;
    const [reader, first, second] = await Promise.all([
      newToken("read", "reader"),
      newToken("worker", "first"),
      newToken("worker", "second"),
    ]);
    node.env.MOIM_ADMIN_TOKENS_FILE = join(cluster.folder, "tokens");
    const allow = (...tokens) =>
      writeFileSync(node.env.MOIM_ADMIN_TOKENS_FILE, tokens.map(({ line }) => line).join("\n"));
    allow(reader, first, second);
    app.readToken = reader.token;
    node.start();
    await cluster.ready(node);

    await step("moim() rejects without one, and says how to get it", async () => {
      await Promise.all(
        [
          [undefined, 401],
          [newSecret(), 401],
          [reader.token, 403],
        ].map(async ([token, status]) => {
          const worker = await app.spawn("chat", { token });
          await worker.exited(1);
          assert.match(worker.log(), new RegExp(`status ${status}.*moim token admin --role worker`));
          if (token) assert.ok(!worker.log().includes(token));
        }),
      );
    });

    await step("a worker whose token is revoked loses its clients to another one", async () => {
      const revoked = await app.start("chat", { token: first.token });
      const ada = await login(app, "ada");
      const other = await app.start("chat", { token: second.token });
      allow(reader, second);
      await ada.hasHistory("new", "lost", "new");
      assert.equal(await ada.request("say", "hello"), other.name);
      await Promise.all([
        node.logged(/its token is no longer valid/),
        revoked.logged("left ada"),
        revoked.logged("status 401"),
      ]);
      assert.deepEqual(
        (await app.status()).connected.map(({ name }) => name),
        [other.name],
      );
    });
  }),
);

test(
  "the secrets of a handshake and of a recorded event are in no file",
  withWorkers({ trace: true }, async ({ app, cluster }) => {
    const secrets = Object.fromEntries(
      ["auth", "query", "cookie", "authorization", "password"].map((name) => [name, newSecret()]),
    );
    const { auth, query, cookie, authorization, password } = secrets;
    const old = await app.start("chat", { recovery: {} });
    const options = { auth: { auth }, query: { query }, extraHeaders: { cookie, authorization } };
    const clients = await Promise.all(
      ["websocket", "polling"].map((transport) => app.connect("/", { ...options, transports: [transport] })),
    );
    for (const client of clients) await client.request("login", { user: "a name that is stored", password });

    // The node holds the state of the released clients while it is upgraded.
    await old.term();
    await upgrade(cluster.nodes[0]);
    await app.start("chat", old.config);
    for (const client of clients) {
      const handshakes = JSON.stringify(await client.request("handshakes"));
      for (const text of [auth, query, cookie, authorization]) assert.ok(handshakes.includes(text));
      await client.drop();
      await client.reconnect();
      assert.ok(client.socket.recovered);
    }

    await cluster.stateHashes();
    for (const node of cluster.nodes)
      assert.notDeepEqual(filesWith(node.data, "a name that is stored"), [], "the search finds what is stored");
    for (const [name, text] of Object.entries(secrets)) assert.deepEqual(filesWith(cluster.folder, text), [], name);
  }),
);
