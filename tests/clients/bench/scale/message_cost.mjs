// Measures a node's CPU time and disk writes per message, with and without its share of a snapshot.
//
// A large state gets a snapshot only after millions of messages, and no run here is that long. So the run requests one, and spreads its
// cost over the messages that a node would take between two regular snapshots.
import { request, underLoad } from "../../harness/aged.mjs";
import { rng } from "../../harness/rng.mjs";
import { sleep } from "../../harness/wait.mjs";
import { metric, processorTime, sum, takeSnapshot, writesSettled, writtenBytes } from "../common.mjs";
import { nextText } from "./filled_cluster.mjs";

const MESSAGES_PER_SECOND = 500;
const MESSAGES_PER_EDIT = 100;
/** These mirror `RetentionPolicy::is_snapshot_due` and `ENTRIES_PER_SNAPSHOT`, for the node that takes snapshots most often. */
const SNAPSHOT_AFTER = { logBytesMin: 64 << 20, shareOfState: 0.5, entries: 4_000_000 };

/** The average cost of `work` per node. */
async function costOf(nodes, work) {
  const used = () => [processorTime, writtenBytes].map((usedBy) => sum(nodes.map(usedBy)) / nodes.length);
  const before = used();
  await work();
  const [cpuMs, bytes] = used().map((now, nth) => now - before[nth]);
  return { cpuMs, bytes };
}

/** Must precede the edits, after which a requested snapshot would also compact the node. */
export async function measureSnapshot(node) {
  let stateBytes;
  const cost = await costOf([node], async () => (stateBytes = await takeSnapshot(node)));
  return { ...cost, stateBytes };
}

/** Sends to random rooms, and edits some of the messages. Resolves to what one message costs, and adds to the log. */
export async function measureMessages({ nodes, rooms, writers }, seconds) {
  const random = rng("messages");
  let sent = 0;
  async function action() {
    const room = random.pick(rooms);
    const isEdited = ++sent % MESSAGES_PER_EDIT === 0;
    const id = await writers.send(room, nextText());
    if (isEdited) await request(writers.socketOf.get(room), "edit", { room, id, text: nextText() });
  }
  const logSize = () =>
    Promise.all(["moim_raft_log_bytes", "moim_raft_applied_index"].map((name) => metric(nodes.at(-1), name)));

  const before = await logSize();
  const { cpuMs, bytes } = await costOf(nodes, async () => {
    await underLoad({ action, rate: MESSAGES_PER_SECOND }, () => sleep(seconds * 1000));
    await writesSettled(nodes);
  });
  const [logBytes, entries] = (await logSize()).map((now, nth) => (now - before[nth]) / sent);
  return { cpuMs: cpuMs / sent, bytes: bytes / sent, logBytes, entries };
}

export function withShareOfSnapshot(message, snapshot) {
  const logBytes = Math.max(SNAPSHOT_AFTER.logBytesMin, snapshot.stateBytes * SNAPSHOT_AFTER.shareOfState);
  const interval = Math.min(logBytes / message.logBytes, SNAPSHOT_AFTER.entries / message.entries);
  return {
    interval,
    cpuMs: message.cpuMs + snapshot.cpuMs / interval,
    bytes: message.bytes + snapshot.bytes / interval,
  };
}
