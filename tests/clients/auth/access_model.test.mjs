// Who may see and do what: stock clients take random steps, and an oracle that is written from the manual checks every ack, event,
// cache and client store (`access/`). `nightly/access.test.mjs` runs more and longer rounds.
import test from "node:test";
import assert from "node:assert/strict";
import { round } from "./access/round.mjs";
import { ROWS } from "./access/table.mjs";

const ROUNDS = [
  { seed: 4, draws: 180, planned: ["restart", "deleteUser"] },
  { seed: 7, draws: 180, planned: ["kill", "deleteUser"] },
];

/// Events for each column of the manual's table.
const COLUMNS = ["join", "leave", "history", "message", "delete", "users"];
const EVENTS = [
  "message",
  "joined",
  "left",
  "online",
  "offline",
  "moim:edited",
  "moim:reacted",
  "moim:deleted",
  "moim:read",
  "moim:receipt",
  "moim:conversation",
  "moim:blocked",
  "moim:members",
  "moim:profile",
  "moim:expired",
];

test("clients get what the manual's table of access says", async (t) => {
  const counts = new Map();
  for (const options of ROUNDS) await t.test(`seed ${options.seed}`, round({ ...options, counts }));

  await t.test("the seeds exercise each cell of the table and each event", () => {
    const cells = ROWS.flatMap(({ name }) => COLUMNS.map((event) => `${name}: ${event}`));
    const wanted = [
      ...cells,
      ...EVENTS.map((event) => `live: ${event}`),
      "replay: message",
      "refusal: too_large",
      "store: part of a history",
    ];
    assert.deepEqual(
      wanted.filter((what) => !counts.has(what)),
      [],
    );
  });
});
