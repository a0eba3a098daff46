// An hour of steady load on three nodes, with full histories and with clients that come and go.
//
// Memory and disk rise and fall with snapshots, purges of the log and reopenings of sled. The load writes about 19 MiB of log a
// minute, so a quarter of an hour has at least three snapshots and one reopening. The test compares the last two quarters.
import test from "node:test";
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { readdirSync } from "node:fs";
import { metric, percentile, processorTime, sum } from "../../bench/common.mjs";
import {
  NO_USER_LIMITS,
  Writers,
  byId,
  importHistory,
  proseGenerator,
  request,
  roomNames,
  rotateNodes,
  underLoad,
} from "../../harness/aged.mjs";
import { Client } from "../../harness/client.mjs";
import { withCluster } from "../../harness/cluster.mjs";
import { rng } from "../../harness/rng.mjs";
import { sleep } from "../../harness/wait.mjs";

const HOUR = 3600;
const SECONDS = Number(process.env.MOIM_TEST_SOAK_SECONDS ?? HOUR);
const ROOMS = roomNames(250);
const HISTORY_SIZE = 20;
const MESSAGES_PER_SECOND = 25;
const VISITS_PER_SECOND = 0.5;
const VISITORS = 150;
const SAMPLE_SECONDS = 5;
/// The percentile that counts as a peak. The maximum depends on whether a sample meets the moment in which sled is open twice.
const PEAK = 0.95;

/// The resources of a node. `limit` gives the highest allowed peak from the peak of the quarter before.
const RESOURCES = [
  { name: "memory, MiB", read: (node) => Math.round(node.residentKib / 1024), limit: (peak) => peak * 1.15 },
  {
    name: "disk, MiB",
    read: (node) => parseInt(spawnSync("du", ["-sm", node.data]).stdout),
    limit: (peak) => peak * 1.15,
  },
  { name: "open files", read: (node) => readdirSync(`/proc/${node.pid}/fd`).length, limit: (peak) => peak + 16 },
];

const [prose, random] = [proseGenerator(), rng("soak")];
/// Long messages fill the log with little processor time.
const nextText = () => prose(random.chance(0.35) ? 12_000 + random.below(50_000) : 100);

class Traffic {
  writers = new Writers();
  /// The messages that each room must have.
  histories = new Map();
  messages = 0;
  visits = 0;

  async start(nodes) {
    await importHistory(nodes[0], { rooms: ROOMS, perRoom: HISTORY_SIZE, text: nextText });
    await this.writers.join(nodes, ROOMS);
    for await (const [room, messages] of this.writers.readHistories(nodes[0])) this.histories.set(room, messages);
  }

  async send(room) {
    const text = nextText();
    const id = await this.writers.send(room, text);
    this.histories.set(room, [...this.histories.get(room), { id, text }].sort(byId).slice(-HISTORY_SIZE));
    this.messages += 1;
    return id;
  }

  /// A visitor joins a room, reads its history, loses its connection, recovers on another node, and leaves.
  async visit(nodes) {
    const room = random.pick(ROOMS);
    const client = new Client(random.pick(nodes).url, { user: `visitor-${this.visits++ % VISITORS}` });
    try {
      rotateNodes(client.socket, nodes);
      await client.waitReady();
      await request(client.socket, "join", room);
      await request(client.socket, "history", { room });
      const first = await this.send(room);
      await client.next("message", ({ id }) => id === first);
      client.dropTransport();
      const last = await this.send(room);
      await client.next("message", ({ id }) => id === last, { every: 25 });
      const due = this.histories
        .get(room)
        .map(({ id }) => id)
        .filter((id) => id >= first && id <= last);
      assert.deepEqual(
        client
          .messages(room)
          .map(({ id }) => id)
          .filter((id) => due.includes(id)),
        due,
        `${client.user} in ${room}`,
      );
      await request(client.socket, "leave", room);
      // Half of the visitors vanish without a disconnect, so their sessions have to expire.
      if (random.chance(0.5)) client.dropTransport();
    } finally {
      client.close();
    }
  }
}

/// Samples the resources until the run ends, and prints a line each minute.
async function watch(nodes, traffic, samples) {
  const start = performance.now();
  for (let second = SAMPLE_SECONDS; second <= SECONDS; second += SAMPLE_SECONDS) {
    await sleep(Math.max(0, start + second * 1000 - performance.now()));
    const values = Object.fromEntries(RESOURCES.map(({ name, read }) => [name, nodes.map(read)]));
    samples.push({ quarter: Math.ceil((second * 4) / SECONDS), values });
    if (second % 60 !== 0 && second !== SECONDS) continue;
    const snapshots = await Promise.all(nodes.map((node) => metric(node, "moim_raft_snapshots_total")));
    const figures = Object.entries({ ...values, snapshots }).map(([name, each]) => `${name} ${each.join("/")}`);
    const cpu = Math.round(sum([process, ...nodes].map(processorTime)) / 1000);
    console.log(
      `${second} s: ${traffic.messages} messages; ${traffic.visits} visits; ${figures.join("; ")}; CPU ${cpu} s`,
    );
  }
}

/// Prints the peaks of all quarters, and returns the lines of the resources that have grown in the last quarter.
function reportGrowth(nodes, samples) {
  return RESOURCES.flatMap(({ name, limit }) =>
    nodes.flatMap((node, nth) => {
      const valuesOf = (wanted) =>
        samples.filter(({ quarter }) => quarter === wanted).map(({ values }) => values[name][nth]);
      const peaks = [1, 2, 3, 4].map((quarter) => percentile(valuesOf(quarter), PEAK));
      const line = `${node.name}, ${name}: the peaks of the quarters are ${peaks.join(", ")}`;
      console.log(line);
      return peaks[3] <= limit(peaks[2]) ? [] : [line];
    }),
  );
}

const settings = { ...NO_USER_LIMITS, "history.size": HISTORY_SIZE, "mid.window": "5m" };

test(
  "steady load loses nothing, and memory, disk and open files stay level",
  withCluster({ settings }, async ({ cluster, t, cleanup }) => {
    const { nodes } = cluster;
    const [traffic, samples, failures] = [new Traffic(), [], []];
    cleanup(() => traffic.writers.close());
    await traffic.start(nodes);

    // A failed message or visit fails the test at its end, so that the run still gives its figures.
    const record = ({ message }) => {
      console.log(`failed: ${message}`);
      failures.push(message);
    };
    const messages = { rate: MESSAGES_PER_SECOND, action: () => traffic.send(random.pick(ROOMS)).catch(record) };
    const visits = { rate: VISITS_PER_SECOND, concurrency: 4, action: () => traffic.visit(nodes).catch(record) };
    await underLoad(messages, () => underLoad(visits, () => watch(nodes, traffic, samples)));
    const grown = reportGrowth(nodes, samples);

    await cluster.stateHashes();
    for (const node of nodes) {
      for await (const [room, history] of traffic.writers.readHistories(node)) {
        assert.equal(history.length, HISTORY_SIZE, `${room} on ${node.name} has ${history.length} messages`);
        assert.deepEqual(history, traffic.histories.get(room), `${room} on ${node.name} has its newest messages`);
      }
    }
    assert.deepEqual(failures, []);
    if (SECONDS >= HOUR) assert.deepEqual(grown, []);
    else t.diagnostic("the peaks are not checked, because a run of less than an hour has too few cycles");
  }),
);
