// Stops an upgrade in place of a `SupervisedNode` at a known step, until the test releases it.
import { spawnSync } from "node:child_process";
import { closeSync, existsSync, openSync, writeFileSync } from "node:fs";
import { unique } from "../../harness/client.mjs";
import { BIN } from "../../harness/cluster.mjs";
import { eventually } from "../../harness/wait.mjs";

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
  node.install(path);
  return {
    reached: () => eventually(`the program gets ${flag}`, () => existsSync(`${path}.reached`)),
    release() {
      if (gate === undefined) return;
      closeSync(gate);
      gate = undefined;
      node.install(BIN);
    },
  };
}

/// Holds the new binary's check, while the node still serves.
export const holdPreflight = (node) => hold(node, "--take-over-check");

/// Holds the new process, when the previous one is gone.
export const holdSuccessor = (node) => hold(node, "--take-over=");
