// The install guide and the pages that build on it, followed word for word on machines with the printed addresses, paths and users.
// `hosts/manual/trial.mjs` has what each page must lead to. MOIM_TEST_KEEP_LOGS=1 keeps `trial.log`, with each command and its output.
import { describe, test } from "node:test";
import assert from "node:assert/strict";
import { skipWithout } from "./harness/installed.mjs";
import { MOUNT_OVERLAYS } from "./hosts/manual/machine.mjs";
import { runInSandbox, skipWithoutHosts, tryInSandbox } from "./hosts/sandbox.mjs";

const TESTS = {
  "a backup is restored by its page, and clients come back to what was in it": { page: "backup.md" },
  "the last node goes on by its page, and a lost one that comes back is no second chat": { page: "lost-majority.md" },
  "nodes are replaced, added, removed and moved, and get a new secret, by their page": { page: "nodes.md" },
  "all machines are replaced through one DNS name, by their page": { page: "replace-machines.md" },
  "a cluster that was installed without the package is encrypted by its page": { page: "encryption.md", hasPackage: false },
};

function skipWithoutMachines() {
  if (process.getuid?.() !== 0) return "needs root, to run the nodes as a user of their own";
  const missing = skipWithoutHosts() || skipWithout("setpriv", "useradd", "ss", "openssl", "curl");
  if (missing) return missing;
  const error = tryInSandbox(`set -- /run/probe; ${MOUNT_OVERLAYS}`);
  return error !== undefined && `needs overlay mounts (${error})`;
}
const skip = skipWithoutMachines();

describe("pages for operators, after the install guide", { concurrency: 2 }, () => {
  for (const [name, options] of Object.entries(TESTS)) {
    test(name, { skip }, async () => {
      const keepLogs = process.env.MOIM_TEST_KEEP_LOGS === "1";
      const { failures } = await runInSandbox({ trial: "manual/trial.mjs", keepLogs, ...options });
      assert.deepEqual(failures, []);
    });
  }
});
