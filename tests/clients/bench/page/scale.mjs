// Compares a cluster that holds ten million messages with one that holds 100,000, and takes the large one through its long work.
import { diskKib, timed } from "../common.mjs";
import { FilledCluster, STEP_TIMEOUT_MS } from "../scale/filled_cluster.mjs";
import { LONG_WORK, observe } from "../scale/long_work.mjs";
import { measureMessages, measureSnapshot, withShareOfSnapshot } from "../scale/message_cost.mjs";
import { measureReads } from "../scale/reads.mjs";
import { count, figure } from "./markdown.mjs";

const TARGETS = { costRatio: 1.25, readRatio: 1.5, memoryMib: 600, readySeconds: 5, ackP99Ms: 250 };
const WORK_HEADER = [
  "On the large cluster",
  "Duration (s)",
  "Elections",
  "Failed readiness probes",
  "Unrelated room's ack p99 (ms)",
  "Peak memory (MiB)",
  `Target: 0, 0, below ${TARGETS.ackP99Ms} ms`,
];

const verdict = (isReached) => (isReached ? "reached" : "not reached");
const ratioAtMost = (max) => (small, large) => `ratio at most ${max}: ${verdict(large / small <= max)}`;
const below = (max) => (_, large) => `below ${max}: ${verdict(large < max)}`;

class Run {
  constructor(sizes, addRow, addWorkRow) {
    Object.assign(this, { sizes, addRow, addWorkRow });
    this.sides = [sizes.baseline, sizes.messages].map((messages) => new FilledCluster(messages, sizes.roomCount));
    [this.small, this.large] = this.sides;
  }

  compare(label, [small, large], target = () => "") {
    this.addRow(label, figure(small), figure(large), (large / small).toFixed(2), target(small, large));
  }

  async onEachSide(measure) {
    const results = [];
    for (const side of this.sides) results.push(await measure(side));
    return results;
  }

  async fill() {
    this.compare(
      "Import into one node (s)",
      await this.onEachSide(async (side) => (await timed(() => side.fill())) / 1000),
    );
    this.comparePeaks("the import");
    await this.onEachSide((side) => side.addVoters());
    this.comparePeaks("two nodes' first copies");
    this.compareDiskSpace("Disk space per node after the import (MiB)");
  }

  comparePeaks(phase) {
    this.compare(
      `Peak memory of a node, ${phase} (MiB)`,
      this.sides.map((side) => side.takePeakMib()),
    );
  }

  compareDiskSpace(label) {
    this.compare(
      label,
      this.sides.map(({ nodes }) => Math.max(...nodes.map(diskKib)) / 1024),
    );
  }

  async compareReads() {
    for await (const [name, medians] of measureReads(this.sides, this.sizes.samples)) {
      this.compare(`${name}, p50 (ms)`, medians, ratioAtMost(TARGETS.readRatio));
    }
  }

  async compareMessages() {
    const snapshots = [];
    const snapshot = async ({ cluster }) => snapshots.push(await measureSnapshot(await cluster.leader()));
    await observe(this.small, snapshot);
    await this.measureWork("Snapshot on the leader", snapshot);
    this.compare(
      "Snapshot size (MiB)",
      snapshots.map(({ stateBytes }) => stateBytes / 2 ** 20),
    );
    this.compare(
      "CPU per snapshot (s)",
      snapshots.map(({ cpuMs }) => cpuMs / 1000),
    );

    // Both clusters run at once, so that they meet the same machine.
    const messages = await Promise.all(this.sides.map((side) => measureMessages(side, this.sizes.seconds)));
    this.comparePeaks("messages");
    this.compareCosts("between snapshots", messages);
    const totals = messages.map((message, nth) => withShareOfSnapshot(message, snapshots[nth]));
    this.compare(
      "Messages between regular snapshots",
      totals.map(({ interval }) => interval),
    );
    this.compareCosts("with snapshots", totals, ratioAtMost(TARGETS.costRatio));
  }

  compareCosts(scope, costs, target) {
    this.compare(
      `CPU per message and node, ${scope} (ms)`,
      costs.map(({ cpuMs }) => cpuMs),
      target,
    );
    this.compare(
      `Disk writes per message and node, ${scope} (kB)`,
      costs.map(({ bytes }) => bytes / 1000),
      target,
    );
  }

  async compareRestarts() {
    for (const [label, stop] of [
      ["kill -9", "kill9"],
      ["SIGTERM", "term"],
    ]) {
      const restarts = await this.onEachSide(async (side) => {
        const node = await side.cluster.follower();
        side.takePeakMib();
        await node[stop]();
        node.start();
        const ms = await timed(() => side.cluster.ready(node, { within: STEP_TIMEOUT_MS, every: 10 }));
        return { seconds: ms / 1000, mib: node.residentKib / 1024 };
      });
      this.compare(
        `Start after ${label}: ready (s)`,
        restarts.map(({ seconds }) => seconds),
        below(TARGETS.readySeconds),
      );
      this.compare(
        `Start after ${label}: memory (MiB)`,
        restarts.map(({ mib }) => mib),
      );
    }
  }

  async measureWork(name, work) {
    const { ms, elections, failedProbes, ackP99Ms, peakMib } = await observe(this.large, work);
    const isReached = elections === 0 && failedProbes === 0 && ackP99Ms < TARGETS.ackP99Ms;
    this.addWorkRow(
      name,
      figure(ms / 1000),
      elections,
      failedProbes,
      figure(ackP99Ms),
      figure(peakMib),
      verdict(isReached),
    );
  }

  compareAtEnd() {
    for (const side of this.sides) side.takePeakMib();
    this.compare(
      "Peak memory of a node, whole run (MiB)",
      this.sides.map(({ peakMib }) => peakMib),
      below(TARGETS.memoryMib),
    );
    this.compareDiskSpace("Disk space per node at the end (MiB)");
  }
}

export const scale = {
  title: "Ten million messages",
  summary: "costs, reads, restarts and long work with ten million messages, beside 100,000",
  programs: [],
  full: { messages: 10_000_000, baseline: 100_000, roomCount: 10_000, samples: 500, seconds: 300 },
  quick: { messages: 10_000, baseline: 2000, roomCount: 100, samples: 20, seconds: 1 },
  header: ({ messages, baseline, roomCount }) => [
    `Messages in ${count(roomCount)} rooms`,
    count(baseline),
    count(messages),
    "Ratio",
    "Target",
  ],
  async run(sizes, addRow, addTable) {
    const run = new Run(sizes, addRow, addTable(WORK_HEADER));
    const steps = [
      () => run.compareReads(),
      () => run.compareMessages(),
      () => run.compareRestarts(),
      ...Object.entries(LONG_WORK).map(
        ([name, work]) =>
          () =>
            run.measureWork(name, work),
      ),
      async () => run.compareAtEnd(),
    ];
    const errors = [];
    try {
      await run.fill();
      // Filling takes long, so a step that fails does not end the others.
      for (const step of steps) await step().catch((error) => errors.push(error));
    } finally {
      await Promise.all(run.sides.map((side) => side.destroy()));
    }
    if (errors.length > 0) throw new AggregateError(errors, errors.map(({ message }) => message).join("; "));
  },
};
