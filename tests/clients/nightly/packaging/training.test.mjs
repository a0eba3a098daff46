// The training of the optimised build, with a program that is built already. scripts/build-dist.sh skips the training without
// llvm-profdata, so a build does not show that it works.
import test from "node:test";
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { BIN } from "../../harness/cluster.mjs";
import { freeDevPort } from "../../harness/dev_cluster.mjs";

const SCRIPT = fileURLToPath(new URL("../../../../scripts/train.sh", import.meta.url));

test("the training passes under a hard limit of 1,024 open files", async (t) => {
  const folder = mkdtempSync(join(tmpdir(), "moim-test-training-"));
  t.after(() => rmSync(folder, { recursive: true }));
  const options = {
    env: { ...process.env, TMPDIR: folder, MOIM_TRAINING_PORT: await freeDevPort() },
    encoding: "utf8",
    timeout: 600_000,
  };
  const { status, stderr } = spawnSync("sh", ["-c", 'ulimit -n 1024 && exec "$0" "$@"', SCRIPT, BIN, folder], options);
  assert.equal(status, 0, stderr);
  assert.doesNotMatch(readFileSync(join(folder, "dev.log"), "utf8"), /starting it again/);
});
