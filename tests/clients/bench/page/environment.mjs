// Describes what is measured, and on which machine.
import { spawnSync } from "node:child_process";
import { availableParallelism, cpus, totalmem } from "node:os";
import { findProgram } from "../../harness/installed.mjs";
import { ROOT } from "../command_line.mjs";

const output = (program, ...args) => spawnSync(program, args, { cwd: ROOT, encoding: "utf8" }).stdout?.trim() ?? "";

function versionOf(name, program, flag) {
  const path = findProgram(program);
  return path && `${name} ${output(path, flag).match(/\d+\.\d+\.\d+/)}`;
}

/** The version of a release build includes its commit, but not whether the checkout was clean. */
function describeBinary(binary) {
  const isDirty = output("git", "status", "--porcelain", "--untracked-files=no") !== "";
  return output(binary, "--version") + (isDirty ? " (the checkout has uncommitted changes)" : "");
}

export function describeEnvironment(binary) {
  const date = new Date().toISOString().slice(0, 10);
  const machine = `${cpus()[0].model.trim()}, ${availableParallelism()} cores, ${Math.round(totalmem() / 2 ** 30)} GiB of memory`;
  const versions = [
    `Node.js ${process.versions.node}`,
    versionOf("Redis", "redis-server", "--version"),
    versionOf("HAProxy", "haproxy", "-v"),
  ];
  return `${describeBinary(binary)}; ${date}; ${machine}; ${versions.filter(Boolean).join(", ")}.`;
}
