// The option `move`. The new worker runs the program's handlers again with their output muted, and copies the socket's
// plain properties. It gets no new features: `handover` replaces it.
//
//   guard, recording   the old worker: its checks, and the events to replay
//   restore, rerun     the new worker: the steps for one client, and muted execution
//   state              the data and the properties of a socket
//   runtime            the check of the JavaScript runtime
//
// `MoveOptions` in index.d.ts lists the rules for apps, and restore.js shows the steps. The replay omits a refused
// attempt if a later attempt at the same event joined a room. A partly plain object gets its plain fields only after
// the app has recreated it.
//
// With a successor, the old worker keeps the socket until it commits, so local emits are not lost but may arrive twice.
// An external feed can still lose items if the old worker lags behind. If the state changes on the old worker after the
// release, the client reconnects if a `serverSideEmit` arrived meanwhile; otherwise the change is lost, with a warning.
// When `stopTimeout` expires, the old worker commits at once. Then, as without a successor, there is a gap: local emits
// and state changes are lost, but the move survives the old worker's death.
//
// Listeners and adapter room events work as with `handover`, except that a move that fails after `connection` on the
// new worker runs `disconnect` there and `onRelease` on the old one. The worker warns if it is still running 2 s after
// its stop, and a moved socket had a `disconnect` handler but no `onRelease` listener.
"use strict";

const { isDeepStrictEqual } = require("node:util");
const { deserialize } = require("../common/values");
const { planLargeBatches } = require("../transfer/batch_plan");
const { checkRuntime } = require("./runtime");

/** @import { Binding } from "../clients/binding" */

/** @type {import("../transfer/method").MoveRules} */
const RULES = { planBatches: planLargeBatches, removesSocketsLate: true, waitsWhileBatchProgresses: true };

/** @param {Binding} binding */
function capture({ guard }) {
  if (guard.finding) throw new Error(guard.finding);
  return guard.snapshot();
}

/**
 * A change by a timer only gives a warning, because programs with such timers have always moved.
 * @type {import("../transfer/method").MoveMethod["compare"]}
 */
function compare({ guard, worker }, captured, hasHeardWorkers) {
  const [before, now] = [captured.state, guard.captureState()];
  if (before === now || isDeepStrictEqual(deserialize(before).fields, deserialize(now).fields)) return;
  if (hasHeardWorkers) throw new Error("its state changed on the old worker during the move");
  worker.settings.warn(
    "the state of a socket changed on this worker during its move, and that change is lost. " +
      "With handover, the client would reconnect",
  );
}

/**
 * Throws if the runtime lacks the hooks of Node.js. The files that use them are loaded only after that check.
 * @returns {import("../transfer/method").MoveMethod}
 */
function loadMethod() {
  checkRuntime();
  const { Guard } = require("./guard");
  const { currentRerun } = require("./rerun");
  const { rebuild } = require("./restore");
  return { format: 1, rules: RULES, capture, compare, rebuild, guard: (binding) => new Guard(binding), currentRerun };
}

exports.loadMethod = loadMethod;
