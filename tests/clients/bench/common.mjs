// Parts that several benchmarks share.
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { Cluster } from "../harness/cluster.mjs";
import { newSecret } from "../harness/tokens.mjs";

/// Starts a cluster whose links are encrypted, as they are between machines.
export async function encrypted(nodes, settings = {}) {
  const cluster = await Cluster.start({ nodes, settings, start: false });
  const secret = join(cluster.folder, "secret");
  writeFileSync(secret, newSecret());
  cluster.settings = { ...settings, "cluster-secret-file": secret };
  for (const node of cluster.nodes) node.start();
  await cluster.allReady();
  return cluster;
}

/// Resident memory of a node, in KiB.
export const resident = ({ pid }) => Number(readFileSync(`/proc/${pid}/status`, "utf8").match(/^VmRSS:\s+(\d+)/m)[1]);

/// Processor time that a node has used, in milliseconds. Linux counts it in hundredths of a second.
export function processorTime({ pid }) {
  const [user, system] = readFileSync(`/proc/${pid}/stat`, "utf8").split(") ")[1].split(" ").slice(11, 13);
  return (Number(user) + Number(system)) * 10;
}

export const sum = (numbers) => numbers.reduce((a, b) => a + b, 0);

/// Prints figures, one on each line.
export function print(figures) {
  for (const [name, value] of Object.entries(figures)) console.log(`${name.padEnd(36)}${Number(value.toPrecision(6))}`);
}
