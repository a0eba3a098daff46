// One node of an aged cluster changes between a released version and this one. A release does not know the journal of checkpoints:
// it must continue from the older state in sled, and this version must not apply the stale journal afterwards. The other two nodes
// keep the release, so the cluster's level does not rise.
import { describe, test } from "node:test";
import assert from "node:assert/strict";
import { rmSync, statSync, symlinkSync } from "node:fs";
import { join, resolve } from "node:path";
import { Writers, byId, importHistory, journalFile, proseGenerator, roomNames } from "../harness/aged.mjs";
import { BIN, withCluster } from "../harness/cluster.mjs";
import { upgrade } from "../harness/in_place.mjs";
import { releases, sampleOf, skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { rng } from "../harness/rng.mjs";
import { eventually } from "../harness/wait.mjs";

const MESSAGES = Number(process.env.MOIM_TEST_AGED_MESSAGES ?? 3000);
const ROOMS = roomNames(Math.max(50, Math.ceil(MESSAGES / 100)));
const PENDING_MESSAGES = 200;
/// Releases to which a node cannot go back in place.
const RESTART_ONLY = ["d40209d"];
/// Releases without an import, which is much faster than clients.
const NO_IMPORT = ["d40209d", "bab3af9", "8ed09d9"];
const REBUILD = /rebuilt|installed a snapshot/;
const INTERRUPTED_MERGE = /the stop interrupts a merge|shutdown interrupted a checkpoint merge/;

const prose = proseGenerator();

/// The acknowledged messages of all rooms.
class Chat {
  writers = new Writers();
  random = rng("aged");
  histories = new Map(ROOMS.map((room) => [room, []]));

  async write(count) {
    await Promise.all(
      Array.from({ length: PENDING_MESSAGES }, async () => {
        while (count-- > 0) {
          const room = this.random.pick(ROOMS);
          const text = prose(this.random.chance(room === ROOMS[0] ? 1 : 0.02) ? 512 + this.random.below(8000) : 100);
          this.histories.get(room).push({ id: await this.writers.send(room, text), text });
        }
      }),
    );
  }

  /// Imports the histories of empty rooms.
  async importInto(node, count) {
    const perRoom = Math.ceil(count / ROOMS.length);
    await importHistory(node, { rooms: ROOMS, perRoom, text: () => prose(this.random.chance(0.02) ? 2000 : 100) });
    for await (const [room, messages] of this.writers.readHistories(node)) {
      assert.equal(messages.length, perRoom);
      this.histories.set(room, messages);
    }
  }

  async verify(node) {
    await node.cluster.stateHashes();
    for await (const [room, messages] of this.writers.readHistories(node)) {
      assert.deepEqual(messages, this.histories.get(room).sort(byId));
    }
  }
}

/// Time of the last write to the node's journal, or 0 if it has none.
const journalTime = (node) => journalFile(node)?.mtimeMs ?? 0;

async function writeUntilJournaled(chat, node) {
  const before = journalTime(node);
  await chat.write(ROOMS.length);
  await eventually(
    "a checkpoint is appended to the journal",
    async () => {
      await chat.write(1);
      return journalTime(node) > before;
    },
    { every: 100 },
  );
}

const restart = (node) => node.cluster.restart(node);

async function killAndStart(node) {
  await node.kill9();
  node.start();
  await node.cluster.ready(node);
}

const upgradeAndRollBack = (release) =>
  withCluster({ start: false }, async ({ cluster, cleanup }) => {
    const old = unpack(release, cluster.folder);
    const [node, ...others] = cluster.nodes;
    for (const other of others) other.bin = old;
    node.bin = join(cluster.folder, "moim");
    symlinkSync(old, node.bin);
    for (const each of cluster.nodes) each.start();
    await cluster.allReady();
    const chat = new Chat();
    cleanup(() => chat.writers.close());
    await chat.writers.join(others, ROOMS);
    await (NO_IMPORT.includes(release) ? chat.write(MESSAGES) : chat.importInto(node, MESSAGES));
    await cluster.stateHashes();

    async function changeTo(program, change) {
      const logStart = node.log().length;
      rmSync(node.bin);
      symlinkSync(resolve(program), node.bin);
      await change(node);
      assert.equal(statSync(`/proc/${node.pid}/exe`).ino, statSync(program).ino, `the node runs ${program}`);
      await chat.verify(node);
      // A release has to rebuild after an interrupted merge. A stop logs the interruption, but a kill cannot.
      const log = node.log().slice(logStart);
      if (change !== killAndStart && !INTERRUPTED_MERGE.test(log)) assert.doesNotMatch(log, REBUILD);
    }

    await changeTo(BIN, restart);
    for (const rollBack of [restart, killAndStart, ...(RESTART_ONLY.includes(release) ? [] : [upgrade])]) {
      await writeUntilJournaled(chat, node);
      await changeTo(old, rollBack);
      await chat.write(ROOMS.length);
      await cluster.stateHashes();
      // The release writes a checkpoint when it stops, which makes the journal stale.
      await changeTo(BIN, rollBack === upgrade ? upgrade : restart);
    }
  });

// Small clusters run in parallel, because they mostly wait for checkpoints.
describe("an aged store", { concurrency: !process.env.MOIM_TEST_AGED_MESSAGES }, () => {
  for (const release of sampleOf(releases)) {
    test(
      `keeps every message through upgrades from ${release} and rollbacks`,
      { skip: skipWithoutRelease(release) },
      upgradeAndRollBack(release),
    );
  }
});
