// Chat, check, webhook, event feed and workers run together while up to three faults overlap. Each fault occurs once.
//
// A fault lasts for a number of messages. After each round the cluster must heal unaided, and each worker session must match its last
// ack. At the end, the acks are compared with the clients, every node's history, the webhook and the event feed. No socket may get both
// `onRelease` and `disconnect`, and a final deploy without faults must disconnect nobody.
import test from "node:test";
import { trial } from "./overlapping_faults/trial.mjs";

const SEED = Number(process.env.MOIM_TEST_SEED ?? 1);

test(
  `all features under overlapping faults, seed ${SEED}`,
  trial({ seed: SEED, passes: 1, option: "handover", tls: true }),
);
