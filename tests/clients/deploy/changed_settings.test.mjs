// After an upgrade in place, every client can do exactly what it could do after a restart. This test goes through the table of
// settings, changes each one in both ways, and compares what earlier clients can then do. It also checks what the table declares about
// open connections, and the counts that the operator gets.
//
// A new setting needs no entry: `changed_settings/changed_values.mjs` derives its changed value. If clients can notice the setting in
// a new way, add a probe to `changed_settings/probes.mjs`.
import test from "node:test";
import { planTrials } from "./changed_settings/plan.mjs";
import { Services } from "./changed_settings/services.mjs";
import { readSettings } from "./changed_settings/table.mjs";
import { runTrial } from "./changed_settings/trial.mjs";
import { checkTrial } from "./changed_settings/verdict.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { skipWithout } from "../harness/installed.mjs";

const CONCURRENT_TRIALS = 4;

test(
  "a changed setting has the same effect in place as after a restart",
  { concurrency: CONCURRENT_TRIALS, skip: skipWithout("openssl") },
  withCluster({ nodes: 0, start: false }, async ({ cluster, step, cleanup }) => {
    const services = await Services.start(cluster.folder);
    cleanup(() => services.close());
    const run = (trial) =>
      step(trial.title, async (t) => {
        checkTrial(trial, await runTrial(trial, { cluster, services, log: (line) => t.diagnostic(line) }));
      });
    await Promise.all(planTrials(readSettings()).map(run));
  }),
);
