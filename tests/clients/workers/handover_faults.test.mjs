// A fault at any step of a move with `handover` leaves the client moved or reconnected. Each surviving worker that had its socket
// runs `onRelease` or `disconnect` once.
import test from "node:test";
import assert from "node:assert/strict";
import { upgrade } from "../harness/in_place.mjs";
import { eventually } from "../harness/wait.mjs";
import { withWorkers } from "./support/harness.mjs";
import { RECOVERED, assertEndings, endings } from "./support/moves.mjs";

const STEPS = ["held", "save", "middleware", "connection", "restore", "second save", "committed"];
const STEPS_OF_NEW_WORKER = ["middleware", "connection", "restore"];
const RECOVERY = { skipMiddlewares: false };
const MOVED = ["new"];
const [NEITHER, RELEASED, DISCONNECTED] = [[], ["onRelease"], ["disconnect"]];

/// For each step: the client's history, and the listeners that run on the old worker and on the new one. A killed worker has none.
const KILLS = {
  "the old worker": {
    held: { history: RECOVERED, next: NEITHER },
    save: { history: RECOVERED, next: NEITHER },
    middleware: { history: RECOVERED, next: NEITHER },
    connection: { history: RECOVERED, next: DISCONNECTED },
    restore: { history: RECOVERED, next: DISCONNECTED },
    "second save": { history: RECOVERED, next: DISCONNECTED },
    committed: { history: MOVED, next: NEITHER },
  },
  "the new worker": {
    held: { history: MOVED, old: RELEASED },
    // The old worker still believes in its successor, and the node responds with `no_successor`.
    save: { history: MOVED, old: RELEASED },
    middleware: { history: RECOVERED, old: DISCONNECTED },
    connection: { history: RECOVERED, old: DISCONNECTED },
    restore: { history: RECOVERED, old: DISCONNECTED },
    "second save": { history: RECOVERED, old: DISCONNECTED },
    committed: { history: RECOVERED, old: RELEASED },
  },
  "the node": {
    held: { history: RECOVERED, old: DISCONNECTED, next: NEITHER },
    save: { history: RECOVERED, old: DISCONNECTED, next: NEITHER },
    middleware: { history: RECOVERED, old: DISCONNECTED, next: NEITHER },
    connection: { history: RECOVERED, old: DISCONNECTED, next: RELEASED },
    restore: { history: RECOVERED, old: DISCONNECTED, next: RELEASED },
    "second save": { history: RECOVERED, old: DISCONNECTED, next: RELEASED },
    committed: { history: RECOVERED, old: RELEASED, next: DISCONNECTED },
  },
};

/// One client's move between two processes of `programs/handover_steps.mjs`, which is paused at a step.
class Move {
  static async pauseAt(app, step) {
    const move = Object.assign(new Move(), { app });
    const isOnNewWorker = STEPS_OF_NEW_WORKER.includes(step);
    const old = (move.old = await move.startWorker(isOnNewWorker ? undefined : step));
    const client = (move.client = await app.connect());
    await move.count();
    client.socket.emit("ask");
    await client.received("again");
    if (step !== "held") move.ack(false);
    const next = (move.next = await move.startWorker(isOnNewWorker ? step : undefined));

    old.child.kill("SIGTERM");
    if (step === "held") await move.#waitUntilHeld();
    else if (step === "restored") await Promise.all([next.logged("restored"), client.received("again", 2)]);
    else await (isOnNewWorker ? next : old).logged("paused");
    if (step === "committed") assert.equal((await move.count()).worker, next.name);
    return move;
  }

  /// The number of counts that the client has sent.
  counted = 0;

  startWorker(pauseAt) {
    return this.app.start("handover_steps", { recovery: RECOVERY, pauseAt });
  }

  count() {
    this.counted++;
    return this.client.request("count");
  }

  /// Acks the last event "again". A second ack has no effect.
  ack(again) {
    this.client.events.at(-1).at(-1)(again);
  }

  resume() {
    if (this.client.socket.connected) this.ack(false);
    for (const { name } of [this.old, this.next]) this.app.setFlag(name);
  }

  /// Checks that the client is on this worker without a disconnect, and that each of its events was handled once.
  async assertMovedTo({ name }) {
    assert.deepEqual([await this.count(), this.client.history], [{ worker: name, count: this.counted }, MOVED]);
  }

  /// A stop holds a client when its earlier work is over. So each ack begins new work, until an event stays on the node.
  async #waitUntilHeld() {
    await eventually("the node holds the client", async () => {
      const asked = this.client.values("again").length;
      this.ack(true);
      await this.client.received("again", asked + 1);
      this.client.socket.emit("probe");
      return (await this.app.status()).backlog_bytes > 0;
    });
    assert.doesNotMatch(this.old.log(), /saved/);
  }
}

const isGone = (app, { name }) =>
  app.reports(`${name} is gone`, ({ connected }) => connected.every((worker) => worker.name !== name));

for (const [victim, outcomes] of Object.entries(KILLS)) {
  test(
    `kill -9 of ${victim} leaves a client moved or recovered`,
    withWorkers({ nodes: 1 }, async ({ app, cluster, scenario }) => {
      const [node] = cluster.nodes;
      for (const step of STEPS) {
        await scenario(`at the step "${step}"`, async () => {
          const expected = outcomes[step];
          const move = await Move.pauseAt(app, step);
          const { old, next, client } = move;
          const killed = { "the old worker": old, "the new worker": next, "the node": node }[victim];
          await killed.kill9();
          if (killed === node) node.start();
          else await isGone(app, killed);
          if (expected.history !== MOVED)
            await client.until("the client is disconnected", () => client.history.length > 1);
          // The new worker may learn of the fault later than the client does, and would take its next step meanwhile.
          if (killed !== next && STEPS_OF_NEW_WORKER.includes(step))
            await next.logged(killed === node ? "is lost, and its clients reconnect" : "the old worker was lost");
          move.resume();
          if (killed === node) await cluster.ready(node);
          if (killed !== old) await old.exited();

          const last = killed === next ? await move.startWorker() : next;
          await client.hasHistory(...expected.history);
          if (expected.history === MOVED) await move.assertMovedTo(last);
          else assert.equal((await move.count()).worker, last.name);
          if (expected.old) await assertEndings(old, client.id, expected.old);
          if (expected.next) await assertEndings(next, client.id, expected.next);
          if (killed !== node && step !== "committed") {
            const why =
              killed === old
                ? "its worker was lost before it finished shutting down"
                : "the new worker was lost during the move";
            const { moved_with_gap, reconnected } = await app.stopOf(old);
            assert.deepEqual(
              [moved_with_gap, Object.keys(reconnected).map((text) => text.split(":")[0])],
              expected.history === MOVED ? [1, []] : [0, [why]],
            );
          }

          // The end of the process shows that no listener runs a second time.
          if (!expected.next) return;
          await next.term();
          await assertEndings(next, client.id, expected.history === MOVED ? RELEASED : expected.next);
        });
      }
    }),
  );
}

test(
  "a client that leaves during its move causes one disconnect",
  withWorkers({ nodes: 1 }, async ({ app, cluster, scenario }) => {
    for (const step of STEPS) {
      await scenario(`at the step "${step}"`, async () => {
        const move = await Move.pauseAt(app, step);
        const { old, next, client } = move;
        client.socket.disconnect();
        await eventually(
          "the node has no client",
          async () => (await cluster.admin(cluster.nodes[0], "/v1/sids")).sids.length === 0,
        );
        move.resume();
        await old.exited();
        await app.reports("no worker has a client", ({ connected }) => connected.every(({ clients }) => clients === 0));
        await next.term();
        const calls = [await endings(old, client.id), await endings(next, client.id)];
        const hadSocket = [old, next].map((worker) => worker.lines("connection").length);
        assert.deepEqual(
          calls.map(({ length }) => length),
          hadSocket,
        );
        assert.deepEqual(
          calls.flat().filter((call) => call === "disconnect"),
          DISCONNECTED,
        );
        assert.doesNotMatch(old.log() + next.log(), /moim:/);
      });
    }
  }),
);

test(
  "planned changes during a move disconnect nobody",
  withWorkers({ nodes: 1 }, async ({ app, cluster, scenario }) => {
    for (const [step, hasThird] of [
      ["middleware", true],
      ["restore", true],
      ["second save", false],
    ]) {
      await scenario(
        `the successor gets SIGTERM at the step "${step}", ${hasThird ? "with" : "without"} a successor of its own`,
        async () => {
          // The third process is loaded beforehand, because a step may take only 10 s.
          const third = hasThird && (await app.spawn("handover_steps", { recovery: RECOVERY, startFlag: step }));
          const move = await Move.pauseAt(app, step);
          const { old, next, client } = move;
          app.setFlag(step);
          if (third) await app.inPhase(third, "ready");
          const waiting = move.count();
          await app.beginStop(next);
          move.resume();
          await Promise.all([old.exited(), next.exited()]);
          await move.assertMovedTo(third || (await move.startWorker()));
          assert.equal((await waiting).count, 2);
          for (const worker of [old, next]) await assertEndings(worker, client.id, RELEASED);
        },
      );
    }

    await scenario("the successor stops just before the release", async () => {
      const move = await Move.pauseAt(app, "save");
      const { old, next, client } = move;
      await next.term();
      move.resume();
      await old.exited();
      await move.assertMovedTo(await move.startWorker());
      assert.deepEqual(
        [await app.stopOf(old), old.log().match(/saved/g).length],
        [{ moved: 1, moved_with_gap: 1, reconnected: {} }, 2],
      );
      await assertEndings(old, client.id, RELEASED);
    });

    // "restored" takes the place of the steps that block the event loop, because an upgrade waits for a response of each worker.
    for (const step of ["held", "middleware", "restore", "restored", "committed"]) {
      await scenario(`the node is upgraded in place at the step "${step}"`, async () => {
        const move = await Move.pauseAt(app, step);
        const { old, next, client } = move;
        const waiting = move.count();
        await upgrade(cluster.nodes[0]);
        await assertEndings(old, client.id, step === "committed" ? RELEASED : NEITHER);
        assert.ok(old.child.running, "the stop waits for the step");
        move.resume();
        await old.exited();
        assert.equal((await waiting).worker, next.name);
        await move.assertMovedTo(next);
        assert.deepEqual(await app.stopOf(old), { moved: 1, moved_with_gap: 0, reconnected: {} });
        await assertEndings(old, client.id, RELEASED);
        await assertEndings(next, client.id, NEITHER);
      });
    }
  }),
);
