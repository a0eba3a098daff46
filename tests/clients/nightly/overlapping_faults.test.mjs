// The long run of `../cluster/overlapping_faults.test.mjs`: three seeds from `MOIM_TEST_SEED` on, in each of which every fault occurs four times.
import test from "node:test";
import { trial } from "../cluster/overlapping_faults/trial.mjs";

const SEED = Number(process.env.MOIM_TEST_SEED ?? 100);
/// The workers of each seed.
const WORKERS = [
  { option: "handover", tls: true },
  { option: "handover", tls: false },
  { option: "move", tls: false },
];
const PASSES = 4;

// The trials are parts of one test, because `--test-force-exit` ends the process when no test is left that it knows.
test("all features under overlapping faults", async (t) => {
  for (const [index, { option, tls }] of WORKERS.entries()) {
    const seed = SEED + index;
    await t.test(`seed ${seed}, with ${option}${tls ? " and TLS" : ""}`, trial({ seed, passes: PASSES, option, tls }));
  }
});
