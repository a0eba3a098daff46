// Times history pages, connects and room lists. The clusters take turns, so that a change in the machine's speed affects both.
import assert from "node:assert/strict";
import { connect, ready, request } from "../../harness/aged.mjs";
import { rng } from "../../harness/rng.mjs";
import { median, timed } from "../common.mjs";
import { LARGE_ROOM } from "./filled_cluster.mjs";

const PAGE = 50;
const PAGE_MAX = 1000;
/** A depth covers this share of the room, so that few pages of a long history are read twice. */
const DEPTH_SPAN = 0.1;

const random = rng("reads");

const readLargeRoom = ({ writers }, options) =>
  request(writers.socketOf.get(LARGE_ROOM), "history", { room: LARGE_ROOM, ...options });

/** The ids that divide the large room into full pages, oldest first. */
async function pageCursors(side) {
  const cursors = [];
  for (let page; page?.more !== false;) {
    page = await readLargeRoom(side, { limit: PAGE_MAX, before: page?.messages[0].id });
    cursors.unshift(...page.messages.filter((_, nth) => nth >= PAGE && nth % PAGE === 0).map(({ id }) => id));
  }
  return cursors;
}

/** Each read resolves to its milliseconds. */
async function readsOf(side) {
  const cursors = await pageCursors(side);
  const pageBefore = (before) =>
    timed(async () => assert.equal((await readLargeRoom(side, { limit: PAGE, before })).messages.length, PAGE));
  const pageFrom = (share) => () =>
    pageBefore(cursors[Math.floor(random.between(share, share + DEPTH_SPAN) * cursors.length)]);
  return {
    "History page, newest": () => pageBefore(undefined),
    "History page, newest tenth": pageFrom(1 - DEPTH_SPAN),
    "History page, middle": pageFrom((1 - DEPTH_SPAN) / 2),
    "History page, oldest tenth": pageFrom(0),
    async Connect() {
      const socket = connect(random.pick(side.nodes), random.pick(side.writers.sockets).auth.user);
      return timed(() => ready(socket)).finally(() => socket.disconnect());
    },
    "Room list": () => timed(() => request(random.pick(side.writers.sockets), "rooms", { details: true })),
  };
}

/** Yields the name of each read, with its median milliseconds on each side. */
export async function* measureReads(sides, samples) {
  const reads = await Promise.all(sides.map(readsOf));
  for (const name of Object.keys(reads[0])) {
    const times = sides.map(() => []);
    for (let sample = 0; sample < samples; sample++) {
      for (const [nth, read] of reads.entries()) times[nth].push(await read[name]());
    }
    yield [name, times.map(median)];
  }
}
