// Rolls out a harmful value of every setting, in each of three ways. Users must still connect and write afterwards, whatever the
// tool has reported. `deploy/bad_deploys.test.mjs` checks that `deploy/support/harmful_values.mjs` has a row for every setting.
import test from "node:test";
import { withDeployment } from "../deploy/support/deployment.mjs";
import { HARMFUL_VALUES, harmfulSettings } from "../deploy/support/harmful_values.mjs";
import { ROLLOUTS } from "../deploy/support/rollouts.mjs";

for (const [name, row] of Object.entries(HARMFUL_VALUES).filter(([, row]) => typeof row !== "string")) {
  for (const [way, rollOut] of Object.entries(ROLLOUTS)) {
    test(
      `a harmful ${name} locks nobody out by ${way}`,
      withDeployment(row.fixture ?? {}, async (given) => {
        const { t, deployment, traffic } = given;
        await deployment.configure((node) => harmfulSettings(name, given, node));
        t.diagnostic(await rollOut(deployment));
        await traffic.reloadPages();
      }),
    );
  }
}
