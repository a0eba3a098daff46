// The long run of `../auth/access_model.test.mjs`: four seeds from `MOIM_TEST_SEED` on, which have all combinations of small limits.
import test from "node:test";
import { round } from "../auth/access/round.mjs";

const SEED = Number(process.env.MOIM_TEST_SEED ?? 100);
const ROUNDS = 4;
const PLANNED = ["restart", "kill", "killAll", "restart", "kill"];

// The rounds are parts of one test, because `--test-force-exit` ends the process when no test is left that it knows.
test("clients get what the manual's table of access says", async (t) => {
  for (let seed = SEED; seed < SEED + ROUNDS; seed++)
    await t.test(`seed ${seed}`, round({ seed, draws: 1500, planned: PLANNED }));
});
