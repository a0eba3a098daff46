// The files for Kubernetes on a real control plane, with real nodes and stock clients. scripts/nightly.sh fetches the programs.
//
// The stand-ins leave out resources, the zones of volumes and lost machines; the built image, seccomp, real disks and updates of mounted Secrets;
// an Ingress and DNS TTLs (a scenario freezes a cache instead); and `kubectl logs` and `port-forward`.
//
// A failed scenario keeps `trial.log`, which lists the commands and each pod's state changes. To run one from the repository root:
//
//   PATH=$PWD/target/tools/kubernetes/bin:$PATH MOIM_BIN=$PWD/target/release/moim \
//     node --test --test-name-pattern='stale DNS' tests/clients/nightly/kubernetes/manifests.test.mjs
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

const PROGRAMS = [
  "etcd",
  "kube-apiserver",
  "kube-controller-manager",
  "kube-scheduler",
  "kubectl",
  "unshare",
  "nsenter",
  "ip",
  "git",
];
const skip = process.getuid() === 0 ? skipWithout(...PROGRAMS) : "needs root";

// The manifest's times are not shortened, so a scenario mostly waits, and several fit on two cores with a release build.
describe("Kubernetes", { skip, concurrency: 5 }, () => {
  const folder = mkdtempSync(join(tmpdir(), "moim-test-images-"));
  after(() => rmSync(folder, { recursive: true }));

  for (const [scenario, { needsRelease }] of Object.entries(SCENARIOS)) {
    test(scenario, { skip: needsRelease && skipWithoutRelease(RELEASE) }, async (t) => {
      const images = { latest: resolve(BIN) };
      if (needsRelease) images[RELEASE] = unpack(RELEASE, folder);
      const { failures, figures } = await runInSandbox({
        trial: "../nightly/kubernetes/trial.mjs",
        scenario,
        images,
        timeout: 1_800_000,
      });
      if (figures) t.diagnostic(JSON.stringify(figures));
      assert.deepEqual(failures, []);
    });
  }
});
