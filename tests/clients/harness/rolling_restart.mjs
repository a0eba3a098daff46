// `moim rolling-restart`, as an operator runs it where a supervisor starts each node again.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { BIN } from "./cluster.mjs";
import { eventually } from "./wait.mjs";

/// Starts each node once more, with the program `bin`, after it has stopped. Returns the flags with which a command restarts them.
export function superviseOnce(cluster, bin = BIN) {
  const pidFile = (name) => join(cluster.folder, `${name}.pid`);
  for (const node of cluster.nodes) {
    writeFileSync(pidFile(node.name), String(node.pid));
    node.exit.then(({ code }) => {
      if (code !== 0) return; // the end of the test, or a failure: the command says it
      node.bin = bin;
      node.start();
    });
  }
  const admin = cluster.nodes.map((node) => `127.0.0.1:${node.admin}`).join();
  return ["--admin", admin, "--restart", `kill -TERM $(cat ${pidFile("{name}")})`];
}

/// Restarts all nodes with this version of moim. Returns what the command printed.
export async function rollingRestart(cluster, ...options) {
  const args = ["rolling-restart", ...superviseOnce(cluster), ...options];
  const pids = cluster.nodes.map(({ pid }) => pid);
  const run = () =>
    new Promise((resolve) => execFile(BIN, args, (error, stdout, stderr) => resolve({ error, stdout, stderr })));
  // It does not begin while a node takes long to answer, as on a busy machine. It can be asked again.
  const { error, stdout } = await eventually("the rolling restart begins", async () => {
    const done = await run();
    return /refused: /.test(done.stderr) && cluster.nodes.every(({ running, pid }, i) => running && pid === pids[i])
      ? undefined
      : done;
  });
  assert.ifError(error);
  return stdout;
}
