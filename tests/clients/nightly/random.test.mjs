// Sixty stock clients during random faults: kills, restarts, cuts, drains, double connects, joins and leaves.
//
// A round has its own cluster, and ends when enough of everything has happened. The seed plans its faults, though not
// their exact times, and is always the same unless `MOIM_TEST_SEED` names another one. `MOIM_TEST_SECONDS=7200` repeats the round
// with the seeds that follow, for two hours.
import test from "node:test";
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { withCluster } from "../harness/cluster.mjs";
import { rng } from "../harness/rng.mjs";
import { eventually } from "../harness/wait.mjs";
import { Crowd } from "./random/crowd.mjs";
import { Faults } from "./random/faults.mjs";
import { contests, verdict } from "./random/verdict.mjs";

const SECONDS = Number(process.env.MOIM_TEST_SECONDS ?? 0);
/// The first six faults of nodes are of six kinds with this seed, and all nodes are killed at once in one of them.
const SEED = Number(process.env.MOIM_TEST_SEED ?? 8758);
/// What happens at least in a round, as `counts` counts it.
const ENOUGH = { node: 6, links: 5, client: 80, acked: 400, recovered: 150, doubles: 5 };

const SETTINGS = {
  namespaces: "/,/group-chat",
  "node.timeout": "2s",
  "node.isolation": "4s",
  "ping.interval": "3s",
  "ping.timeout": "2s",
  "drain.deadline": "10s",
  "text-type": "any",
  // Nothing is trimmed, because otherwise any new session could be explained by that.
  "history.size": 1_000_000,
  "history.bytes": "1GiB",
};

/// The history of every room, oldest first, as the leader has it now.
async function lists(cluster, node) {
  const all = [];
  for (const { ns } of (await cluster.admin(node, "/v1/namespaces")).namespaces) {
    for (const { room } of await cluster.list(node, `/v1/rooms?ns=${encodeURIComponent(ns)}`, "rooms")) {
      const path = `/v1/rooms/${room}/messages?ns=${encodeURIComponent(ns)}&consistency=linearizable&limit=500`;
      const entries = [];
      for (let more = true; more; ) {
        const page = await cluster.admin(node, `${path}&after=${entries.at(-1)?.id ?? "0".repeat(11)}`);
        entries.push(...page.messages);
        more = page.more;
      }
      all.push({ ns, room, entries });
    }
  }
  return all;
}

/// Checks that the attached sessions are exactly those of the clients, on the nodes where the clients are.
async function onlyTheLiving(cluster, crowd) {
  const living = crowd.members.map(({ client }) => `${client.socket.id} on ${client.last.node}`).sort();
  await eventually("only live sockets are attached", async () => {
    const spaces = [...new Set(crowd.members.map(({ person }) => person.ns))];
    const rows = await Promise.all(spaces.map((ns) => cluster.list(cluster.nodes[0], `/v1/sids?ns=${encodeURIComponent(ns)}&consistency=linearizable`, "sids")));
    const attached = rows.flat().filter((row) => row.attached).map(({ sid, node }) => `${sid} on ${node}`).sort();
    assert.deepEqual(attached, living);
    return true;
  }, { every: 300 });
}

const round = (seed) => withCluster({ links: true, settings: SETTINGS }, async ({ cluster, t, cleanup }) => {
  const crowd = await Crowd.start(cluster, rng(seed, "crowd"));
  cleanup(() => crowd.close());
  const faults = new Faults(cluster, crowd, seed);
  const wrong = [];
  const must = (what, promise) => promise.catch((error) => wrong.push(`${what}: ${error.message}`));
  try {
    await eventually("enough has happened", () => {
      const now = counts(crowd, faults);
      for (const [what, least] of Object.entries(ENOUGH)) assert.ok(now[what] >= least, `${what}: ${now[what]} of ${least}`);
      return true;
    }, { within: 300_000, every: 500 });
    await must("the end of all faults", faults.end());
    await must("the end of the talk", crowd.settle());
    await must("ghosts", onlyTheLiving(cluster, crowd));
    await must("hashes", cluster.stateHashes());
    const all = await lists(cluster, cluster.nodes[0]);
    // A timeout is no error here, because the verdict says what is missing.
    const judge = () => verdict(crowd, all, contests(cluster.nodes));
    await eventually("everything delivered", () => !judge().length, { every: 500 }).catch(() => {});
    wrong.push(...faults.wrong, ...judge());
    t.diagnostic(JSON.stringify({ ...counts(crowd, faults), faults: faults.counts }));
    if (wrong.length) record(cluster, seed, { wrong, story: faults.story, lists: all, members: crowd.members });
    assert.deepEqual(wrong.slice(0, 20), [], `seed ${seed}`);
  } finally {
    faults.over = true;
  }
});

function counts(crowd, faults) {
  const readies = crowd.members.map(({ client }) => client.readies);
  const again = readies.flatMap((all) => all.slice(1));
  const acked = [...crowd.said.values()].filter(({ id }) => id).length;
  const begun = (lane) => faults.story.filter((line) => line.split(" ")[1] === lane).length;
  return {
    node: begun("node"),
    links: begun("links"),
    client: begun("client"),
    said: crowd.said.size,
    acked,
    received: crowd.members.reduce((sum, { client }) => sum + client.messagesAll().length, 0),
    recovered: again.filter(({ recovered }) => recovered).length,
    fresh: again.filter(({ recovered }) => !recovered).length,
    doubles: crowd.members.reduce((sum, { thefts }) => sum + thefts.filter(({ reply }) => reply).length, 0),
  };
}

function record(cluster, seed, { members, ...found }) {
  const logs = members.map(({ name, person, client, log, thefts }) => {
    const { user, ns, changes } = person;
    return { name, user, ns, changes, log, thefts, connects: client.connects };
  });
  const file = join(cluster.folder, `seed-${seed}.json`);
  writeFileSync(file, JSON.stringify({ seed, ...found, logs }));
  console.error(`what everybody heard, and what happened when: ${file}`);
}

// The rounds are parts of one test, because `--test-force-exit` ends the process when no test is left that it knows.
test("everything at once", async (t) => {
  let seed = SEED;
  do {
    await t.test(`seed ${seed}`, { timeout: 600_000 }, round(seed));
    seed += 1;
  } while (performance.now() < SECONDS * 1000);
});
