// A worker stops as people run Node.js: its handlers finish, its clients move, and only then the program's own shutdown runs.
import test from "node:test";
import assert from "node:assert/strict";
import { once } from "node:events";
import { get } from "node:http";
import { fileURLToPath } from "node:url";
import { Authority } from "../deploy/support/certificates.mjs";
import { PATIENCE, within } from "../harness/wait.mjs";
import { withWorkers } from "./support/harness.mjs";

const path = (relative) => fileURLToPath(new URL(relative, import.meta.url));
const TSX = ["--require", path("support/programs/tsx_timeout.cjs"), path("../node_modules/tsx/dist/cli.mjs")];
/// What PM2 puts into the environment. `nightly/pm2` runs the real one.
const PM2 = { pm_id: "0" };
const NO_SIGNALS = { options: { signals: [] } };

/// Starts a worker with an idle client and one whose handler waits for the worker's flag.
async function startBusy(app, program, config) {
  const old = await app.start(program, config);
  const [idle, busy] = [await app.connect(), await app.connect()];
  busy.socket.emit("save");
  await busy.received("saving");
  return { old, idle, busy };
}

/// Checks that `begin` stops a worker: the idle client moves at once, and the busy one after its handler. Returns that worker.
async function checkStop(app, { program = "stopping", config, begin, meanwhile }) {
  const { old, idle, busy } = await startBusy(app, program, config);
  const next = await app.start("stopping");
  begin(old, idle);
  await app.inPhase(old, "stopping");
  await meanwhile?.(old);
  await idle.until("the idle client has moved", async () => (await idle.request("worker")) === next.name);
  assert.deepEqual(old.lines("order"), []);
  app.setFlag(old.name);
  assert.deepEqual(await busy.received("saved"), [old.name]);
  await app.reports(`${old.name} has ended`, ({ connected }) => connected.length === 1);
  assert.equal(await busy.request("worker"), next.name);
  for (const client of [idle, busy]) await client.hasHistory("new");
  assert.doesNotMatch(old.log(), /moim: /);
  return { old, idle };
}

const send = (action) => (_, client) => client.socket.emit("do", action);
const signal = (name) => (program) => program.child.kill(name);

test(
  "a launcher or a process manager stops a worker",
  withWorkers({ nodes: 1 }, async ({ app, scenario }) => {
    await scenario("tsx lets the stop finish, and the program's listener can still emit", async () => {
      const meanwhile = async (old) => {
        old.child.kill("SIGUSR2");
        await old.logged("the timeout of tsx is over");
      };
      const { old, idle } = await checkStop(app, {
        config: { launcher: TSX, ends: "SIGTERM" },
        begin: signal("SIGTERM"),
        meanwhile,
      });
      await old.exited(7);
      assert.deepEqual([old.lines("order"), await idle.received("goodbye")], [["saved", "ended"], [old.name]]);
    });

    for (const [name, config, order] of [
      ["worker.disconnect() of node:cluster", { method: "disconnect", ...NO_SIGNALS }, ["saved"]],
      ["worker.kill() of node:cluster", { method: "kill", ends: "SIGTERM" }, ["saved", "ended"]],
      ["the end of the primary of node:cluster", { method: "exit" }, ["saved"]],
      [
        "the shutdown message of PM2",
        {
          method: "message",
          ends: "message",
          env: { ...PM2, shutdown_with_message: "true", kill_timeout: `${2 * PATIENCE}` },
        },
        ["saved", "ended"],
      ],
    ]) {
      await scenario(name, async () => {
        const { old } = await checkStop(app, { program: "primary", config, begin: signal("SIGUSR2") });
        await old.exited();
        assert.deepEqual(old.lines("order"), order);
      });
    }

    await scenario("a stop fits into the kill_timeout of PM2, and the start says what to set", async () => {
      const { old, busy } = await startBusy(app, "stopping", {
        env: PM2,
        ends: "SIGINT",
        options: { stopTimeout: 2 * PATIENCE },
      });
      await old.logged(`a stop waits only 1200 ms for handlers and acks. Set kill_timeout to ${2 * PATIENCE + 2000}`);
      old.child.kill("SIGINT");
      await old.exited(7);
      await busy.hasHistory("new", "lost");
    });

    await scenario("the program's listener waits also where a signal bypasses process.emit", async () => {
      const { old } = await checkStop(app, { config: { lacks: "emit", ends: "SIGTERM" }, begin: signal("SIGTERM") });
      await old.exited(7);
      assert.deepEqual(old.lines("order"), ["saved", "ended"]);
    });

    await scenario("move is refused on a runtime without its hooks", async () => {
      for (const lacks of ["promiseHooks", "asyncHooks"]) {
        const refused = await app.spawn("stopping", { lacks });
        await refused.exited(1);
        assert.match(
          refused.log(),
          /the move option needs .* Run the program with Node\.js, or replace move with handover/,
        );
      }
    });

    await scenario("without move, such a runtime makes a moved client reconnect", async () => {
      const old = await app.start("stopping");
      const client = await app.connect();
      await old.term();
      await app.start("stopping", { lacks: "promiseHooks", options: { move: false } });
      await client.hasHistory("new", "lost", "new");
    });
  }),
);

test(
  "a program stops its worker",
  withWorkers({ nodes: 1 }, async ({ app, cluster, scenario }) => {
    for (const [name, config] of [
      ["the callback of server.close() runs after the stop", {}],
      ["a server that is attached after moim() stops the worker too", { framework: "late", ...NO_SIGNALS }],
      ["app.close() of fastify resolves after the stop", { framework: "fastify" }],
    ]) {
      await scenario(name, async () => {
        const { old } = await checkStop(app, { config, begin: send("close") });
        await old.exited(7);
        assert.deepEqual(old.lines("order"), ["saved", "ended"]);
      });
    }

    await scenario("an open HTTP response does not delay the stop", async () => {
      const old = await app.start("stopping");
      const client = await app.connect();
      const [response] = await within(
        PATIENCE,
        "a response begins",
        once(get(`${old.url}/stream`, { agent: false }), "response"),
      );
      client.socket.emit("do", "close");
      await app.inPhase(old, "stopping");
      response.destroy();
      await old.exited(7);
    });

    await scenario(
      "a server that listens again gets clients and events of other workers, and loses no emit",
      async () => {
        const worker = await app.start("stopping");
        const first = await app.connect();
        const other = await app.start("stopping");
        first.socket.emit("do", "reopen");
        await first.received("reopened");
        await app.inPhase(worker, "ready");
        const second = await app.connect();
        assert.deepEqual([await first.request("worker"), await second.request("worker")], [other.name, worker.name]);
        assert.deepEqual(await first.request("peers"), [worker.name]);
        await worker.term();
        assert.equal(await second.request("worker"), other.name);
        for (const client of [first, second]) await client.hasHistory("new");
      },
    );

    await scenario("a close after a failed listen does not stop the worker", async () => {
      const worker = await app.start("stopping", { busyPort: cluster.nodes[0].admin });
      assert.equal(await (await app.connect()).request("worker"), worker.name);
    });

    await scenario("stop(io) leaves the HTTP server open, can be called twice, and io.close() can follow", async () => {
      const { old } = await checkStop(app, { config: NO_SIGNALS, begin: send("stop") });
      await old.exited(7);
      assert.deepEqual(old.lines("order"), ["saved", "stopped true", "ended"]);
    });

    await scenario(
      "a worker that is stopped during its start takes no clients, although its server listens later",
      async () => {
        const stopped = await app.spawn("stopping", { stopsAtOnce: true });
        await stopped.logged("listening");
        const next = await app.start("stopping");
        await app.inPhase(stopped, "stopping");
        assert.equal(await (await app.connect()).request("worker"), next.name);
      },
    );

    await scenario("the log explains why a handler must not await the stop", async () => {
      const old = await app.start("stopping", { options: { stopTimeout: 1000 } });
      (await app.connect()).socket.emit("await stop");
      await old.exited(7);
      assert.match(old.log(), /A handler must not await stop\(io\)/);
    });
  }),
);

test(
  "a stop waits for the hooks of NestJS",
  withWorkers({ nodes: 1 }, async ({ app, scenario }) => {
    for (const [name, config, begin, order] of [
      [
        "handleDisconnect finishes before the shutdown hooks",
        {},
        "SIGTERM",
        ["disconnected", "destroyed", "shut down"],
      ],
      ["app.close() waits for handleDisconnect", {}, "SIGUSR2", ["destroyed", "disconnected", "shut down"]],
      [
        "adapter.stop() lets handleDisconnect finish before the modules are destroyed",
        { stopsFirst: true },
        "SIGUSR2",
        ["disconnected", "destroyed", "shut down"],
      ],
    ]) {
      await scenario(name, async () => {
        const old = await app.start("nest_hooks", config);
        await (await app.connect("/nest")).received("welcome");
        old.child.kill(begin);
        await within(PATIENCE, "the program exits", old.child.exit);
        assert.deepEqual(old.lines("order"), order);
      });
    }

    await scenario("a client moves after its handleConnection", async () => {
      const old = await app.start("nest_hooks", { options: { move: true } });
      const client = await app.connect("/nest", { auth: { isSlow: true } });
      old.child.kill("SIGTERM");
      await app.inPhase(old, "stopping");
      app.setFlag(old.name);
      await within(PATIENCE, "the program exits", old.child.exit);
      assert.deepEqual([await client.received("welcome"), client.history], [[old.name], ["new"]]);
    });

    await scenario("an adapter that cannot find the gateways warns", async () => {
      await (await app.start("nest_hooks", { hidesApp: true })).logged("Pass the application to new MoimIoAdapter()");
    });
  }),
);

test(
  "an emit just before process.exit() reaches the clients",
  withWorkers({ nodes: 1 }, async ({ app, scenario }) => {
    await scenario("those of the worker itself, over both transports", async () => {
      const old = await app.start("stopping");
      const clients = await app.connectToAllNodes();
      clients[0].socket.emit("do", "exit");
      for (const client of clients) assert.deepEqual(await client.received("goodbye"), [old.name]);
      assert.doesNotMatch(old.log(), /moim: /);
    });

    await scenario("from a listener for the exit", async () => {
      const old = await app.start("stopping");
      const client = await app.connect();
      client.socket.emit("do", "exit and emit");
      assert.deepEqual(await client.received("goodbye"), [old.name]);
    });

    await scenario(
      "or the log says that a listener for a signal comes too late for clients that do not move",
      async () => {
        const old = await app.start("stopping", { ends: "SIGTERM", options: { move: false } });
        await app.connect();
        old.child.kill("SIGTERM");
        await old.exited(7);
        assert.match(old.log(), /a signal handler emitted an event after this worker's clients were disconnected/);
      },
    );

    await scenario("those that recover", async () => {
      const old = await app.start("stopping", { recovery: {} });
      const client = await app.connect();
      await app.start("stopping", { recovery: {} });
      client.socket.emit("do", "exit");
      await client.hasHistory("new", "lost", "recovered");
      assert.deepEqual(await client.received("goodbye"), [old.name]);
    });

    for (const recovery of [undefined, {}]) {
      await scenario(`from an emitter, ${recovery ? "with" : "without"} recovery`, async () => {
        await app.start("stopping", { recovery });
        const client = await app.connect();
        const emitter = await app.spawn("stopping", { options: { emitOnly: true } });
        app.setFlag(emitter.name);
        assert.deepEqual(await client.received("goodbye"), [emitter.name]);
      });
    }

    await scenario("or the log says that output is left", async () => {
      const old = await app.start("stopping");
      (await app.connect()).socket.emit("do", "flood");
      await old.logged("its last events may be lost. Call await io.close() first");
    });
  }),
);

test(
  "an emit just before process.exit() reaches the clients over TLS",
  withWorkers({ nodes: 1, start: false }, async ({ app, cluster }) => {
    const [node] = cluster.nodes;
    const authority = new Authority(cluster.folder, "authority");
    Object.assign(cluster.settings, authority.issue(node, "admin-tls"));
    node.start();
    await cluster.ready(node);
    const old = await app.spawn("stopping", {
      env: { MOIM_NODES: `https://127.0.0.1:${node.admin}`, MOIM_ADMIN_CA: authority.cert },
    });
    const client = await app.connect();
    client.socket.emit("do", "exit between writes");
    await old.exited(7);
    assert.doesNotMatch(old.log(), /moim: /);
    assert.deepEqual(await client.received("goodbye"), [old.name]);
  }),
);
