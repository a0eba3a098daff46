// Clients of two workers keep sending during each fault. No acked event is lost or out of order, and no event is doubled.
import test from "node:test";
import assert from "node:assert/strict";
import { upgrade } from "../harness/in_place.mjs";
import { withWorkers } from "./support/harness.mjs";
import { Traffic, duplicates } from "./support/traffic.mjs";

const HANDOVER = { handover: true, move: false };
/// The two options differ only in a deploy, so the workers with `move` get no other fault.
const WORKERS = [
  { title: "with handover", options: HANDOVER },
  { title: "with handover and recovery", options: HANDOVER, recovery: {} },
  { title: "with move", onlyDeploys: true },
  { title: "with move and recovery", recovery: {}, onlyDeploys: true },
];

test(
  "traffic through faults of workers and nodes",
  withWorkers({}, async ({ app, cluster, step }) => {
    for (const { title, options, recovery, onlyDeploys } of WORKERS) {
      await app.reset();
      const workers = [];
      const running = () => workers.filter(({ child }) => child.running);
      const start = async () => workers.push(await app.start("chat", { options, recovery }));
      await Promise.all([start(), start()]);
      const traffic = await Traffic.start(app);

      const survives = (name, fault, check) =>
        step(`${title}, ${name}`, async () => {
          check((await traffic.during(fault)).flat());
          assert.deepEqual(
            duplicates(workers.flatMap((worker) => worker.lines("said"))),
            [],
            "no event reaches a handler twice",
          );
        });
      const unnoticed = (name, fault) =>
        survives(`${name} disconnects nobody`, fault, (changes) => assert.deepEqual(changes, []));
      const recovered = (name, fault) =>
        survives(`clients recover from ${name}`, fault, (changes) =>
          assert.deepEqual([...new Set(changes)], ["lost", "recovered"]),
        );
      async function kill9(node) {
        await node.kill9();
        await traffic.progress();
        node.start();
        await cluster.ready(node);
      }

      await unnoticed("a rolling deploy", async () => {
        for (const old of running()) workers.push(await app.deploy(old));
      });
      await unnoticed("a stop and a start of all workers", async () => {
        await Promise.all(running().map((worker) => worker.term()));
        await start();
        await start();
      });
      if (onlyDeploys) continue;

      await unnoticed("an upgrade in place of every node", async () => {
        for (const node of cluster.nodes) assert.deepEqual(await upgrade(node), [2, 0]);
      });
      if (!recovery) continue;

      // The first worker has got all clients that were waiting.
      await recovered("a crash of a worker", () => running()[0].kill9().then(start));
      await recovered("a restart of the leader", async () => cluster.restart(await cluster.leader()));
      await recovered("kill -9 of a follower", async () => kill9(await cluster.follower()));
      await recovered("kill -9 of the leader", async () => kill9(await cluster.leader()));
    }
    await cluster.stateHashes();
  }),
);
