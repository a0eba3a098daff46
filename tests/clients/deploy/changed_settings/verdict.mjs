// What a trial must show.
import assert from "node:assert/strict";
import { CONNECTED } from "./audience.mjs";
import { OK } from "./probes.mjs";
import { RECHECK, RECONNECT, STAY } from "./table.mjs";

const pick = (object, keys) => Object.fromEntries(keys.map((key) => [key, object[key]]));

/// True if the new settings refuse the client, or give it another handshake.
function isAffected({ results, handshakes }, name) {
  return (
    results[name].admission !== CONNECTED ||
    Object.entries(handshakes[name]).some(([key, value]) => results[name][key] !== value)
  );
}

function checkDeclaration({ openConnections, settings }, inPlace) {
  const all = Object.keys(inPlace.results);
  const due = {
    [STAY]: [],
    [RECHECK]: all.filter((name) => settings[0].all || isAffected(inPlace, name)),
    [RECONNECT]: all,
  };
  assert.deepEqual(
    inPlace.closed,
    due[openConnections],
    `the table says "${openConnections}", but other clients were closed`,
  );
}

function checkReport({ settings }, { command, upgraded, kept, closed: { length: closed } }) {
  assert.deepEqual(pick(upgraded, ["kept", "closed", "leaving"]), { kept: kept.length, closed, leaving: 0 });
  assert.match(command.transcript, new RegExp(`\\b${kept.length} connections? kept, ${closed} closed`));
  if (closed === 0) return assert.deepEqual(upgraded.changed, []);
  const announced = command.stderr.match(/reconnect, because (.*) changes?$/m)?.[1].split(/, | and /) ?? [];
  for (const { name } of settings) {
    assert.ok(upgraded.changed.includes(name), `"changed" is ${JSON.stringify(upgraded.changed)}`);
    assert.ok(announced.includes(name), `the command does not announce ${name}\n${command.transcript}`);
  }
}

export function checkTrial(trial, { inPlace, byRestart }) {
  assert.deepEqual(inPlace.results, byRestart.results);
  checkDeclaration(trial, inPlace);
  checkReport(trial, inPlace);
  const recovered = (run) => inPlace.closed.filter((name) => run.recovered.includes(name));
  assert.deepEqual(recovered(inPlace), recovered(byRestart), "other clients recover in place than after a restart");
  if (trial.openConnections === STAY) assert.doesNotMatch(inPlace.command.stderr, /reconnect/);
  if (trial.isBatch) {
    const advice =
      "one value of this batch refuses all messages, and so hides the others: mark its setting as `alone` in plan.mjs";
    assert.ok(
      Object.values(inPlace.results).some((result) => result["write in the lobby"] === OK),
      advice,
    );
  }
}
