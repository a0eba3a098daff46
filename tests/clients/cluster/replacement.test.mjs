// Every machine is replaced while people chat, with SIGTERM and /readyz alone. Each step acts on a new node's first 200.
import assert from "node:assert/strict";
import test from "node:test";
import { Fleet, namesOf } from "../harness/fleet.mjs";
import { Load } from "../harness/load.mjs";
import { rollingRestart } from "../harness/rolling_restart.mjs";
import { withBackend } from "../harness/signed_backend.mjs";
import { eventually } from "../harness/wait.mjs";

const SETTINGS = { "drain.deadline": "60s", "history.size": 100_000 };

const KILLED_SWAPS = process.env.MOIM_TEST_NIGHTLY ? [1, 2, 3] : [1];

/// The swaps that a node has begun as the leader. Each `line` of its log begins with the time.
const swapLines = (node) => (node.log().match(/.*moving the vote.*/g) ?? []).map((line) => ({ node, line }));

/// A test body that gets a `fleet` under load. Afterwards, every client and the webhook must have every acknowledged message.
const whileChatting = (body) =>
  withBackend({ settings: SETTINGS }, async ({ cluster, backend, cleanup, step }) => {
    const fleet = new Fleet(cluster);
    const load = await Load.start({ urls: [await fleet.startBalancer(cleanup)], clients: 12, rooms: 4, rate: 20 });
    cleanup(() => load.close());
    const stage = (name, fn) => step(name, () => fn().then(() => load.goesOn(12)));
    await body({ fleet, cluster, stage });
    assert.deepEqual(await load.finish({ demand: { reconnects: 12 } }), []);
    await eventually("the webhook has every message", () => {
      const delivered = new Set(backend.dataOf("message").map(({ id }) => id));
      return [...load.ledger.acked.values()].every(({ id }) => delivered.has(id));
    });
    await cluster.stateHashes(fleet.running);
  });

test(
  "a cluster survives blue-green deploys and a change of its size",
  whileChatting(async ({ fleet, cluster, stage }) => {
    for (const name of ["green replaces blue, which lacks the setting", "blue comes back on new machines"]) {
      await stage(name, async () => {
        const old = fleet.running;
        const next = await fleet.launch(3);
        assert.deepEqual(await fleet.members("voter"), namesOf(old), "no vote moves before a stop");
        await fleet.terminate(old);
        await fleet.hasVoters(next);
        for (const node of old) assert.doesNotMatch(node.log(), /loses the quorum|drain\.deadline/);
        const learners = await fleet.members("learner");
        assert.ok(
          namesOf(old).every((each) => learners.includes(each)),
          "the old voters stay members",
        );
      });
    }

    for (const nth of KILLED_SWAPS) {
      await stage(`the leader is killed as swap ${nth} begins`, async () => {
        const old = fleet.running;
        const next = await fleet.launch(3);
        const all = [...old, ...next];
        const before = all.map((node) => swapLines(node).length);
        for (const node of old) node.term();
        const leader = await eventually(
          `swap ${nth}`,
          () => {
            const lines = all.flatMap((node, index) => swapLines(node).slice(before[index]));
            return lines.sort((a, b) => (a.line < b.line ? -1 : 1))[nth - 1]?.node;
          },
          { every: 2 },
        );
        await leader.kill9();
        await Promise.all(old.map((node) => node.exit));
        if (next.includes(leader)) await fleet.launch(1);
        await fleet.hasVoters(fleet.running);
      });
    }

    await stage("three nodes become seven, and the four oldest stop", async () => {
      const old = fleet.running;
      const [first, ...rest] = await fleet.launch(4);
      await fleet.terminate([...old, first]);
      await fleet.hasVoters(rest);
    });

    await stage("a rolling restart passes beside a spare and stopped learners", async () => {
      await fleet.launch(1);
      await rollingRestart({ ...cluster, nodes: fleet.running, ready: (node) => cluster.ready(node) });
      assert.equal((await fleet.members("voter")).length, 3);
    });
  }),
);

test(
  "a cluster survives instance refreshes and deaths",
  whileChatting(async ({ fleet, stage }) => {
    const replaceEach = async (replace) => {
      for (const node of fleet.running) await replace(node);
      await fleet.hasVoters(fleet.running);
    };

    await stage("each new node starts before an old one stops", () =>
      replaceEach(async (node) => {
        await fleet.launch(1);
        await fleet.terminate([node]);
      }),
    );

    await stage("each old node stops before a new one starts", () =>
      replaceEach(async (node) => {
        await fleet.terminate([node]);
        await fleet.launch(1);
      }),
    );

    await stage("three nodes die, one after another", () =>
      replaceEach(async (node) => {
        await node.kill9();
        await fleet.launch(1);
      }),
    );
  }),
);
