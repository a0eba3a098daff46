// After a failed move, each `connection` of the surviving worker has ended there, and a refused client has reached no handler.
// The app has a map in each process and a shared counter. A worker warns where the counter cannot be right.
import test from "node:test";
import assert from "node:assert/strict";
import { withWorkers } from "./support/harness.mjs";
import { RECONNECTED } from "./support/moves.mjs";

const NEVER = "its disconnect handlers ran nowhere";
const POSSIBLY_TWICE = "The old worker may have run them too";
const USERS = ["ada", "bob"];
const FAILURES = {
  "the new middleware refuses": { next: { failure: "middleware" } },
  "restore declines": { next: { failure: "restore" } },
  "a listener is missing": { next: { failure: "listener" }, orders: ["deploy"] },
  "the state changes on the old worker": { old: { changes: true }, orders: ["deploy"] },
};

test(
  "a failed move leaves no ghost in a local map, and no silent error in a shared counter",
  withWorkers({ nodes: 1 }, async ({ app, scenario }) => {
    async function check(order, oldConfig, nextConfig) {
      const old = await app.start("presence", oldConfig);
      const clients = await Promise.all(USERS.map((user) => app.connect("/", { auth: { user } })));
      const ids = clients.map(({ id }) => id);
      const next = await app[order](old, { changes: false, ...nextConfig });
      for (const client of clients) await client.hasHistory(...RECONNECTED);
      assert.deepEqual(await clients[0].request("who"), USERS);

      const isRefused = nextConfig.failure === "middleware";
      const moved = next.lines("connection").filter((id) => ids.includes(id));
      assert.equal(moved.length, isRefused ? 0 : USERS.length, "the connection handlers of the moved sockets");
      // After a gap, the old worker has gone and the new one may run no handler.
      const isUnserved = isRefused && order === "deployWithGap";
      const counter = [old, next]
        .flatMap((worker) => worker.lines("count"))
        .reduce((sum, step) => sum + Number(step), 0);
      assert.deepEqual([counter, next.log().includes(NEVER)], [USERS.length * (isUnserved ? 2 : 1), isUnserved]);
      assert.equal(next.log().includes(POSSIBLY_TWICE), order === "deploy" && !isRefused && !nextConfig.hasOnRelease);
    }

    for (const [name, { old, next, orders = ["deploy", "deployWithGap"] }] of Object.entries(FAILURES)) {
      for (const order of orders) {
        for (const hasOnRelease of [false, true]) {
          await scenario(`${order}, ${hasOnRelease ? "with" : "without"} onRelease: ${name}`, () =>
            check(order, { hasOnRelease, ...old }, { hasOnRelease, ...next }),
          );
        }
      }
    }
    for (const hasOnRelease of [false, true]) {
      await scenario(`the deploy ${hasOnRelease ? "adds" : "removes"} onRelease`, () =>
        check("deploy", { hasOnRelease: !hasOnRelease }, { hasOnRelease, failure: "restore" }),
      );
    }
  }),
);
