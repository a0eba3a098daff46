// Several workers, of which one is late: it is blocked, its node hangs, it leaves, or it comes during an upgrade in place.
import test from "node:test";
import assert from "node:assert/strict";
import { readFileSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import { BIN } from "../harness/cluster.mjs";
import { holdSuccessor } from "../harness/held_program.mjs";
import { http } from "../harness/http.mjs";
import { ask, logOf } from "../harness/in_place.mjs";
import { eventually } from "../harness/wait.mjs";
import { range, withWorkers } from "./support/harness.mjs";

const TOO_LATE = "socket.leave or socket.disconnect may have had no effect";

/// Two workers. Each of the two clients is the only one of its worker.
async function startPair(app, config) {
  const started = [];
  for (let count = 0; count < 2; count++) {
    const worker = await app.start("peers", config);
    const client = await app.connect();
    assert.deepEqual(await client.received("welcome"), [worker.name]);
    started.push({ worker, client });
  }
  return started;
}

/// The socket's data and rooms on its worker, and the rooms whose events the node sends to it.
async function look(client) {
  client.events.length = 0;
  return [await client.request("look"), client.values("heard")];
}

test(
  "late events and calls keep a session right",
  withWorkers({}, async ({ app, cluster, scenario }) => {
    /// Runs `delay` for the first connection, recovers on another node and worker, leaves the room, and then runs `resume`.
    async function replace(delay, resume) {
      const first = await cluster.follower();
      const [second] = cluster.others(first);
      const worker = await app.start("peers", { recovery: {} });
      const [client, helper] = [await app.connect("/", { server: first }), await app.connect("/", { server: second })];
      await app.start("peers", { recovery: {} });
      await delay({ client, helper, worker, node: first });
      client.socket.io.uri = second.url;
      await client.drop();
      await client.reconnect();
      await client.request("exit");
      resume({ node: first });
      await worker.logged(`left ${client.id}`);
      // This ack follows all that the first worker has proposed so far, and the first node has forwarded.
      await (await app.connect("/", { server: first })).request("look");
      await helper.request("look");
      assert.deepEqual(await look(client), [["out"], []]);
      await client.drop();
      await client.reconnect();
      assert.deepEqual([await look(client), client.history.at(-1)], [[["out"], []], "recovered"]);
      return worker.lines("ran");
    }

    await scenario("an event that a hanging node forwards late is dropped", async () => {
      const delay = async ({ client, node }) => {
        await node.freeze();
        client.socket.emit("enter");
      };
      assert.ok(!(await replace(delay, ({ node }) => node.cont())).includes("enter"));
    });

    await scenario("an event that waits for a blocked worker is dropped", async () => {
      const delay = async ({ client, helper, worker, node }) => {
        helper.socket.emit("block", "waiting");
        await worker.logged("blocked waiting");
        const before = (await app.status(node)).totals.events;
        client.socket.emit("enter");
        await eventually("the node has the event", async () => (await app.status(node)).totals.events > before);
      };
      assert.ok(!(await replace(delay, () => app.setFlag("waiting"))).includes("enter"));
    });

    await scenario("the changes of a handler that has begun already are refused", async () => {
      const delay = ({ client, worker }) => {
        client.socket.emit("enter late", "begun");
        return worker.logged("blocked begun");
      };
      await replace(delay, () => app.setFlag("begun"));
    });

    await scenario("so are those on the same worker, with a warning", async () => {
      const worker = await app.start("peers", { recovery: {} });
      const client = await app.connect();
      client.socket.emit("leave late", "same worker");
      await worker.logged("waiting same worker");
      await client.drop();
      await client.reconnect();
      client.socket.emit("enter");
      await look(client);
      app.setFlag("same worker");
      await worker.logged(TOO_LATE);
      assert.deepEqual(await look(client), [["in", "staff"], ["staff"]]);
    });

    const hasLeft = async (client) => assert.deepEqual(await look(client), [["in"], []]);
    for (const [method, outcome, check] of [
      ["socketsLeave", "holds for the new connection", hasLeft],
      ["local socketsLeave", "holds for the new connection", hasLeft],
      [
        "disconnectSockets",
        "holds for the new connection",
        (client) => client.hasHistory("new", "lost", "recovered", "io server disconnect"),
      ],
      ["leave", "comes too late, with a warning", (_, worker) => worker.logged(TOO_LATE)],
    ]) {
      await scenario(`another client's ${method} ${outcome}`, async () => {
        const worker = await app.start("peers", { recovery: {} });
        const [client, admin] = [await app.connect(), await app.connect()];
        client.socket.emit("enter");
        await look(client);
        await app.start("peers", { recovery: {} });
        const kicked = admin.request("kick late", method, method);
        await worker.logged(`blocked ${method}`);
        await client.drop();
        await client.reconnect();
        app.setFlag(method);
        await kicked;
        await check(client, worker);
        assert.equal(worker.log().includes(TOO_LATE), method === "leave");
      });
    }

    await scenario("a selection comes before the caller's next event, on every node", async () => {
      await app.start("peers");
      const clients = await app.connectToAllNodes();
      await app.start("peers");
      const caller = await app.connect();
      for (const room of range(20).map(String)) await caller.request("clear and fill", room);
      for (const client of clients) assert.deepEqual(await client.request("look"), [null, ...range(20).map(String)]);
    });
  }),
);

test(
  "workers call each other",
  withWorkers({ nodes: 1 }, async ({ app, cluster, scenario }) => {
    const [node] = cluster.nodes;

    for (const [title, config] of [
      ["", {}],
      [" with recovery", { recovery: {} }],
    ]) {
      await scenario(`a selection finds a socket whose join has not reached its node${title}`, async () => {
        const [{ worker, client }, { client: caller }] = await startPair(app, config);
        const selectDuringJoin = async (room, method, argument) => {
          const name = `${method}${title}`;
          client.socket.emit("join and block", room, name);
          await worker.logged(`blocked ${name}`);
          await caller.request("select", room, method, argument);
          app.setFlag(name);
        };
        await selectDuringJoin("staff", "socketsJoin", "guests");
        assert.deepEqual(await look(client), [
          [null, "staff", "guests"],
          ["staff", "guests"],
        ]);
        await client.request("exit");
        await selectDuringJoin("staff", "socketsLeave", "staff");
        assert.deepEqual(await look(client), [["out", "guests"], ["guests"]]);
        await selectDuringJoin("banned", "disconnectSockets", false);
        await client.hasHistory("new", "io server disconnect");
      });
    }

    await scenario(
      "a selection changes a room that was joined as an object, and the rooms that listeners add",
      async () => {
        const [{ client }, { client: caller }] = await startPair(app);
        await client.request("join object");
        await caller.request("select", client.id, "socketsLeave", "staff");
        await caller.request("select", client.id, "socketsJoin", "team");
        await client.request("ring object");
        assert.deepEqual([client.values("heard"), await look(client)], [[], [[null, "team", "guests"], ["guests"]]]);
        await caller.request("select", client.id, "socketsLeave", "team");
        assert.deepEqual(await look(client), [[null], []]);
      },
    );

    await scenario("a selection finds a socket that is in the room of the id of one of the caller's own", async () => {
      const [{ client: guest }, { client: host }] = await startPair(app);
      await host.request("select", guest.id, "socketsJoin", host.id);
      await host.request("select", host.id, "socketsJoin", "guests");
      assert.deepEqual(await look(guest), [[null, host.id, "guests"], ["guests"]]);
    });

    await scenario("with recovery, a listener that undoes a selection gets a warning", async () => {
      const [{ worker, client }, { client: caller }] = await startPair(app, { recovery: {} });
      await caller.request("select", client.id, "socketsJoin", "forbidden");
      await worker.logged("a listener has undone another worker's socketsJoin");
    });

    await scenario("the last calls of a worker that exits wait for its events in the log", async () => {
      await app.start("peers", { recovery: {} });
      const client = await app.connect();
      client.socket.emit("leave and exit");
      await client.hasHistory("new", "io server disconnect");
      await client.received("goodbye");
    });

    await scenario("serverSideEmitWithAck does not count a worker without the namespace", async () => {
      const [{ client }] = await startPair(app);
      assert.deepEqual(await client.request("ask", "/tenant", ["census"]), []);
      const { name } = await app.start("peers", { tenant: true });
      assert.deepEqual(await client.request("ask", "/tenant", ["census"]), [name]);
    });

    await scenario("a stopping worker sends the acks that it owes, and a killed one does not count", async () => {
      const [{ client }, { worker }] = await startPair(app);
      const killed = await app.start("peers");
      const responses = client.request("ask", "/", ["slow census", "owed"]);
      for (const each of [worker, killed]) await each.logged("asked owed");
      const stopped = worker.term();
      await killed.kill9();
      await app.reports("the stopping worker has no clients", ({ connected }) =>
        connected.some((it) => it.phase === "stopping" && it.clients === 0),
      );
      app.setFlag("owed");
      assert.deepEqual(await responses, [worker.name]);
      await stopped;
    });

    await scenario("the sockets of workers are no users in the event feed", async () => {
      await app.start("peers", { recovery: {} });
      const client = await app.connect();
      client.socket.close();
      await eventually("the session has ended", async () =>
        (await cluster.list(node, "/v1/sids", "sids")).every(({ sid }) => sid !== client.id),
      );
      const { text } = await http(node.admin, "/v1/events?follow=false");
      assert.deepEqual([/^event: up$/m.test(text), text.includes(client.id)], [true, false], text);
    });
  }),
);

/// True if a connection waits in the kernel's queue of the listener on `port`.
function hasQueuedConnection(port) {
  const hex = port.toString(16).toUpperCase().padStart(4, "0");
  return new RegExp(`:${hex} 0+:0+ 0A \\w+:0*[1-9A-F]`).test(readFileSync("/proc/net/tcp", "utf8"));
}

test(
  "workers come and go during an upgrade in place",
  withWorkers({ nodes: 1 }, async ({ app, cluster, scenario }) => {
    const [node] = cluster.nodes;
    const upgraded = (logged) => logged("upgraded in place").then(() => cluster.ready(node));

    await scenario("a worker that starts during the pause does not delay it", async () => {
      const [{ worker, client }] = await startPair(app);
      const late = await app.spawn("peers", { startsAt: "paused" });
      await late.logged("loaded");
      client.socket.emit("block", "pause");
      await worker.logged("blocked pause");
      const logged = logOf(node);
      await ask(node);
      await logged("waiting for the workers to pause");
      app.setFlag("paused");
      await eventually("the worker waits at the admin port", () => hasQueuedConnection(node.admin));
      app.setFlag("pause");
      await upgraded(logged);
      await app.inPhase(late, "ready");
      await look(client);
      assert.deepEqual([client.history, /did not respond/.test(node.log())], [["new"], false]);
    });

    await scenario("a worker that has not returned gets no new clients, and its own reconnect", async () => {
      node.bin = join(cluster.folder, "moim");
      symlinkSync(BIN, node.bin);
      await cluster.restart(node);
      const [{ worker: gone, client }, { worker }] = await startPair(app);
      const successor = holdSuccessor(node);
      const logged = logOf(node);
      await ask(node);
      await successor.reached();
      gone.child.kill("SIGSTOP");
      successor.release();
      await upgraded(logged);
      await app.inPhase(worker, "ready");
      const clients = await Promise.all(range(4).map(() => app.connect()));
      for (const each of clients) assert.deepEqual([await each.received("welcome"), each.errors], [[worker.name], []]);
      await client.hasHistory("new", "lost", "new");
      await logged("it has not returned after an upgrade in place");
      assert.equal((await app.status()).totals.worker_lost, 1);
    });
  }),
);
