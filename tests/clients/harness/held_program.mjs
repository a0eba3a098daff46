// Stops an upgrade in place at a known step, until the test releases it. The node's `bin` must be a symbolic link.
import { spawnSync } from "node:child_process";
import { closeSync, existsSync, openSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { unique } from "./client.mjs";
import { BIN } from "./cluster.mjs";
import { eventually } from "./wait.mjs";

function install(node, program) {
  rmSync(node.bin);
  symlinkSync(program, node.bin);
}

/// Installs a program that waits if it gets `flag`, and then runs the binary.
function hold(node, flag) {
  const path = `${node.bin}.${unique("held")}`;
  spawnSync("mkfifo", [`${path}.gate`]);
  // The program reads from the pipe until this end is closed.
  let gate = openSync(`${path}.gate`, "r+");
  const wait = `{ touch ${path}.reached; cat; } < ${path}.gate`;
  writeFileSync(path, `#!/bin/bash\ncase "$*" in *${flag}*) ${wait} ;; esac\nexec -a "$0" ${BIN} "$@"\n`, {
    mode: 0o755,
  });
  install(node, path);
  return {
    reached: () => eventually(`the program gets ${flag}`, () => existsSync(`${path}.reached`)),
    release() {
      if (gate === undefined) return;
      closeSync(gate);
      gate = undefined;
      install(node, BIN);
    },
  };
}

/// Holds the new binary's check, while the node still serves.
export const holdPreflight = (node) => hold(node, "--take-over-check");

/// Holds the new process, when the previous one is gone.
export const holdSuccessor = (node) => hold(node, "--take-over=");
