// A cluster of three voters with an imported history, and a member in each of its rooms.
import { writeFileSync } from "node:fs";
import { Writers, importHistory, proseGenerator, roomNames } from "../../harness/aged.mjs";
import { adminOf, moim } from "../../harness/cli.mjs";
import { Cluster } from "../../harness/cluster.mjs";
import { startLearner } from "../../harness/learner.mjs";
import { eventually } from "../../harness/wait.mjs";
import { procField, writesSettled } from "../common.mjs";

/** Ends a step that hangs. */
export const STEP_TIMEOUT_MS = 1_800_000;
export const LARGE_ROOM = "large";
const LARGE_ROOM_SHARE = 0.1;
const CHARACTERS = 100;
/** Written to `/proc/PID/clear_refs`, this resets the peak of the resident memory. */
const RESET_PEAK = "5";

const prose = proseGenerator();
export const nextText = () => prose(CHARACTERS);

export class FilledCluster {
  writers = new Writers();
  /** The highest result of `takePeakMib`. */
  peakMib = 0;

  constructor(messages, roomCount) {
    this.messages = messages;
    this.rooms = [LARGE_ROOM, ...roomNames(roomCount - 1)];
  }

  get nodes() {
    return this.cluster.nodes.filter(({ running }) => running);
  }

  /** Imports into a single node, because copying a snapshot is several times cheaper than applying the same messages. */
  async fill() {
    this.cluster = await Cluster.start({ nodes: 1, settings: { can: "edit" } });
    const [node] = this.nodes;
    const largeRoomMessages = Math.round(this.messages * LARGE_ROOM_SHARE);
    const rooms = this.rooms.slice(1);
    const perRoom = Math.floor((this.messages - largeRoomMessages) / rooms.length);
    const roomsWithOneMore = (this.messages - largeRoomMessages) % rooms.length;
    const parts = [
      { rooms: [LARGE_ROOM], perRoom: largeRoomMessages },
      { rooms: rooms.slice(0, roomsWithOneMore), perRoom: perRoom + 1 },
      { rooms: rooms.slice(roomsWithOneMore), perRoom },
    ];
    for (const part of parts) await importHistory(node, { ...part, text: nextText });
  }

  async addVoters() {
    const [first] = this.nodes;
    for (const { name } of await Promise.all(["node2", "node3"].map((name) => this.addLearner(name)))) {
      // A learner must keep up for a few seconds first.
      await eventually(`${name} is a voter`, () => moim(["node", "promote", name, ...adminOf(first)]).then(() => true));
    }
    await this.writers.join(this.nodes, this.rooms);
    await writesSettled(this.nodes);
  }

  /** Resolves to the new node once it is ready. */
  async addLearner(name) {
    const node = await startLearner(this.cluster, name);
    await this.cluster.ready(node, { within: STEP_TIMEOUT_MS });
    return node;
  }

  /** The highest resident memory of any node since the last call. */
  takePeakMib() {
    const mib = Math.max(...this.nodes.map((node) => procField(node, "status", "VmHWM"))) / 1024;
    for (const { pid } of this.nodes) writeFileSync(`/proc/${pid}/clear_refs`, RESET_PEAK);
    this.peakMib = Math.max(this.peakMib, mib);
    return mib;
  }

  async destroy() {
    this.writers.close();
    await this.cluster?.destroy();
  }
}
