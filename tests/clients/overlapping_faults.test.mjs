// Chat, check, webhook, event feed and workers run together while up to three faults overlap. Each fault occurs once.
import test from "node:test";
import { trial } from "./overlapping_faults/trial.mjs";

const SEED = Number(process.env.MOIM_TEST_SEED ?? 1);

test(`all features under overlapping faults, seed ${SEED}`, trial({ seed: SEED, passes: 1, option: "handover", tls: true }));
