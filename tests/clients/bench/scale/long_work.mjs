// Measures how work that grows with the store affects the cluster, and clients in an unrelated room.
import { rmSync } from "node:fs";
import { join } from "node:path";
import { adminOf, moim } from "../../harness/cli.mjs";
import { eventually, sleep } from "../../harness/wait.mjs";
import { metric, timed } from "../common.mjs";
import { Bystanders } from "../company/bystanders.mjs";
import { Probes } from "../company/probes.mjs";
import { STEP_TIMEOUT_MS } from "./filled_cluster.mjs";

/** The observation continues this long after the work, to catch an election that it has caused. */
const AFTERMATH_MS = 2000;

const runCommand = async ({ cluster }, ...args) =>
  moim([...args, ...adminOf(await cluster.leader())], { timeout: STEP_TIMEOUT_MS });

async function writeFile(side, command) {
  const file = join(side.cluster.folder, command);
  await runCommand(side, command, file);
  rmSync(file);
}

/** In this order, because the compaction needs something to remove. */
export const LONG_WORK = {
  Backup: (side) => writeFile(side, "backup"),
  Export: (side) => writeFile(side, "export"),
  "Erasure of one user": (side) => runCommand(side, "user", "erase", `${side.rooms.at(-1)}-user-0`),
  Compaction: (side) => runCommand(side, "compact"),
  "A new node's first copy": (side) => side.addLearner("node4"),
};

export async function observe(side, work) {
  const { nodes } = side;
  const term = async () => Math.max(...(await Promise.all(nodes.map((node) => metric(node, "moim_raft_term")))));
  const bystanders = new Bystanders(nodes.map(({ client }) => client));
  const probes = new Probes(nodes);
  try {
    await bystanders.join();
    const termBefore = await term();
    side.takePeakMib();
    bystanders.startSending();
    const ms = await timed(() => work(side));
    const { sent } = bystanders;
    await sleep(AFTERMATH_MS);
    await eventually("the bystanders' messages are acknowledged", () => bystanders.areAcked(sent));
    const elections = (await term()) - termBefore;
    return { ms, elections, ...probes.takeCounts(), ...bystanders.takeWaits(sent), peakMib: side.takePeakMib() };
  } finally {
    bystanders.close();
    await probes.stop();
  }
}
