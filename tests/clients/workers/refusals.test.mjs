// A refused client sees what it sees on plain socket.io, and a refused move runs no handler on the new worker.
import test from "node:test";
import assert from "node:assert/strict";
import { http } from "../harness/http.mjs";
import { range, withWorkers } from "./support/harness.mjs";

const ENGINE_CHECKS = ["allowRequest", "allowRequest error", "status", "engine error"];
const TRANSPORTS = ["polling", "websocket"];

test(
  "a handshake is checked as on plain socket.io",
  withWorkers({ nodes: 1, auth: null }, async ({ app, cluster, step, scenario }) => {
    const [node] = cluster.nodes;
    const plain = await app.start("refusals", { isExpired: true, plain: true });
    const worker = await app.start("refusals", { isExpired: true });

    async function attempts(server, by, transport) {
      const client = app.client("/app", { server, query: { by }, transports: [transport], reconnectionAttempts: 3 });
      const events = [];
      for (const name of ["reconnect_attempt", "reconnect", "reconnect_failed"])
        client.socket.io.on(name, (count) => events.push([name, count]));
      await client.until("four events", () => events.length >= 4);
      return [events, client.errors.map(({ message }) => message)];
    }

    async function handshake(server, by) {
      const { status, text } = await http(
        new URL(server.url).port,
        `/socket.io/?EIO=4&transport=polling&by=${encodeURIComponent(by)}`,
      );
      return [status, text];
    }

    for (const by of ENGINE_CHECKS) {
      await step(`a client backs off and gives up: ${by}`, async () => {
        for (const transport of TRANSPORTS)
          assert.deepEqual(await attempts(node, by, transport), await attempts(plain, by, transport));
        assert.deepEqual(await handshake(node, by), await handshake(plain, by));
      });
    }

    await step("no such refusal is final", async () => {
      const clients = ENGINE_CHECKS.map((by) => app.client("/app", { query: { by } }));
      await Promise.all(clients.map((client) => client.refused()));
      app.setFlag(worker.name);
      await Promise.all(clients.map((client) => client.connected()));
    });

    await scenario("middleware runs once for each client, and the clients are spread evenly", async () => {
      const workers = [await app.start("refusals"), await app.start("refusals")];
      await Promise.all(range(20).map((index) => app.connect("/app", { transports: [TRANSPORTS[index % 2]] })));
      assert.deepEqual(
        workers.map((each) => each.lines("checked").length),
        [10, 10],
      );
    });
  }),
);

test(
  "session middleware stores a new session as on plain socket.io",
  withWorkers({ nodes: 1, auth: null }, async ({ app, cluster }) => {
    const worker = await app.start("refusals");
    for (const server of [await app.start("refusals", { plain: true }), cluster.nodes[0]]) {
      for (const transport of TRANSPORTS) {
        const client = await app.connect("/app", { server, query: { by: "session" }, transports: [transport] });
        assert.equal(await client.request("session"), transport === "polling");
      }
    }
    await worker.logged("does not reach the client");
  }),
);

test(
  "beside the chat, a denial is final and an error is not",
  withWorkers({ nodes: 1, settings: { "workers.namespaces": "/app" } }, async ({ app }) => {
    const worker = await app.start("refusals", { isExpired: true });
    for (const by of ["allowRequest", "status"]) {
      const client = app.client("/app", { query: { by } });
      assert.deepEqual([(await client.refused()).message, client.socket.active], ["Forbidden", false]);
    }
    const clients = ["allowRequest error", "engine error"].map((by) => app.client("/app", { query: { by } }));
    await Promise.all(clients.map((client) => client.refused()));
    app.setFlag(worker.name);
    await Promise.all(clients.map((client) => client.connected()));
  }),
);

test(
  "a refused move runs the disconnect handlers on the old worker, or else warns",
  withWorkers({ nodes: 1, auth: null }, async ({ app, scenario }) => {
    const configs = [{ handover: true }, { move: true }].flatMap((options) => [
      { options },
      { options, recovery: { skipMiddlewares: false } },
    ]);
    for (const config of configs) {
      for (const deploy of ["deploy", "deployWithGap"]) {
        await scenario(`${deploy} with ${JSON.stringify(config)}`, async () => {
          const old = await app.start("refusals", config);
          const observer = await app.connect("/app");
          const firsts = await Promise.all(
            [...ENGINE_CHECKS, "middleware"].map((by) => app.connect("/app", { query: { by } })),
          );
          const seconds = await Promise.all(firsts.map((client) => app.connectBeside(client, "/second")));
          const next = await app[deploy](old, { isExpired: true });
          const hasGap = deploy === "deployWithGap";
          if (hasGap) await next.logged("its disconnect handlers ran nowhere");
          else
            assert.deepEqual(
              (await observer.received("left", firsts.length)).sort(),
              firsts.map(({ id }) => id).sort(),
            );
          await Promise.all(firsts.map((client) => client.refused()));
          await next.term();
          for (const client of [...firsts, ...seconds]) {
            assert.deepEqual(
              [old, next].map((worker) => worker.lines(`ended ${client.id}`)),
              [hasGap ? [] : ["ada 7"], []],
            );
            assert.deepEqual(client.values("welcome"), [old.name]);
          }
          // The observer would otherwise wait for the next scenario's worker.
          observer.socket.close();
          await app.start("refusals");
        });
      }
    }
  }),
);
