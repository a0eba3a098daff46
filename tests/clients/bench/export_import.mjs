// The steps of `history.mjs` that measure `moim export` and `moim import`: the time and the peak memory of each command.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { readFileSync, rmSync, statSync } from "node:fs";
import { join } from "node:path";
import { adminOf } from "../harness/cli.mjs";
import { BIN, Cluster } from "../harness/cluster.mjs";

/// Runs a program to its end. The kernel keeps its peak memory, which is read until the process is gone.
async function measure(program, args) {
  const [began, child] = [performance.now(), spawn(program, args)];
  let [peakKib, output] = [0, ""];
  for (const stream of [child.stdout, child.stderr]) stream.on("data", (chunk) => (output += chunk));
  const sampler = setInterval(() => {
    peakKib = Number(readFileSync(`/proc/${child.pid}/status`, "utf8").match(/^VmHWM:\s+(\d+)/m)?.[1] ?? peakKib);
  }, 20);
  const [code] = await once(
    child.on("exit", () => clearInterval(sampler)),
    "close",
  );
  if (code !== 0) throw new Error(output);
  return {
    seconds: Number(((performance.now() - began) / 1000).toFixed(1)),
    command_peak_mib: Math.round(peakKib / 1024),
  };
}

/// Exports a node's chat. Imports the file into a new cluster, and its messages alone into another, as those of another chat.
export async function measureExportAndImport(node, settings) {
  const [file, messages] = ["export.jsonl", "messages.jsonl"].map((name) => join(node.cluster.folder, name));
  const exported = await measure(BIN, ["export", file, ...adminOf(node)]);
  console.log(JSON.stringify({ step: "export", ...exported, file_mib: Math.round(statSync(file).size / 2 ** 20) }));
  await measure("sh", ["-c", 'sed -n \'s/^{"type":"message",/{/p\' "$0" > "$1"', file, messages]);
  for (const [step, input] of [
    ["import of the export", file],
    ["import of another chat", messages],
  ]) {
    const target = await Cluster.start({ nodes: 1, settings });
    try {
      const imported = await measure(BIN, ["import", input, ...adminOf(target.nodes[0])]);
      console.log(
        JSON.stringify({
          step,
          ...imported,
          ratio_to_export: Number((imported.seconds / exported.seconds).toFixed(2)),
        }),
      );
    } finally {
      await target.destroy();
      rmSync(input);
    }
  }
}
