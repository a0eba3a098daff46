// The files for Kubernetes on a real control plane, with real nodes and stock clients. scripts/nightly.sh fetches the programs.
import { after, describe, test } from "node:test";
import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { BIN } from "../../harness/cluster.mjs";
import { skipWithout } from "../../harness/installed.mjs";
import { skipWithoutRelease, unpack } from "../../harness/releases.mjs";
import { runInSandbox } from "../../hosts/sandbox.mjs";
import { RELEASE, SCENARIOS } from "./scenarios.mjs";

const PROGRAMS = ["etcd", "kube-apiserver", "kube-controller-manager", "kubectl", "unshare", "nsenter", "ip", "git"];
const skip = process.getuid() === 0 ? skipWithout(...PROGRAMS) : "needs root";

// The manifest's times are not shortened, so a scenario mostly waits, and several fit on two cores with a release build.
describe("Kubernetes", { skip, concurrency: 5 }, () => {
  const folder = mkdtempSync(join(tmpdir(), "moim-test-images-"));
  after(() => rmSync(folder, { recursive: true }));

  for (const [scenario, { needsRelease }] of Object.entries(SCENARIOS)) {
    test(scenario, { skip: needsRelease && skipWithoutRelease(RELEASE) }, async (t) => {
      const images = { latest: resolve(BIN) };
      if (needsRelease) images[RELEASE] = unpack(RELEASE, folder);
      const { failures, figures } = await runInSandbox({ trial: "../nightly/kubernetes/trial.mjs", scenario, images, timeout: 1_800_000 });
      if (figures) t.diagnostic(JSON.stringify(figures));
      assert.deepEqual(failures, []);
    });
  }
});
