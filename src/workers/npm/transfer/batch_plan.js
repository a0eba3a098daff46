// Decides how many clients leave a stopping worker at once. A client pauses for as long as its batch takes.
"use strict";

/**
 * @typedef {object} BatchPlan
 * @property {number} size
 * @property {number} busyTimeoutMs Time for which the idle clients of a batch wait for its busy ones.
 * @property {(clientsLeft: number, msLeft: number) => number} intervalMs The next batch begins this long after a full
 *   one at the latest.
 * @property {number} window It begins earlier if at most this many clients are still on their way.
 */
/** @typedef {(stop: { clients: number, timeoutMs: number, isScaledOut: boolean }) => BatchPlan} BatchPlanner */

const BUSY_TIMEOUT_MS = 250;
/**
 * Largest share of a stop's time for one wait for busy clients, and for those of all batches. The rest is for the new
 * worker's set-up.
 */
const WAIT_SHARE_MAX = 1 / 12;
const ALL_WAITS_SHARE_MAX = 1 / 4;

const BATCH_CLIENTS_MIN = 1000;
const SCALED_OUT_BATCH_CLIENTS_MIN = 100;
const BATCHES_MAX = 8;

const PACED_BATCH_CLIENTS_MIN = 50;
const PACED_BATCHES_MAX = 32;
/** Time that a batch needs, besides the time for each of its clients. A short stop has fewer batches. */
const BATCH_MS = 250;
const CLIENT_MS = 1;
/** Time at the end of a stop that is left for the last batch to be restored. */
const LAST_BATCH_MS = 1500;

/** @param {number} timeoutMs */
function busyTimeoutOf(timeoutMs) {
  return Math.min(BUSY_TIMEOUT_MS, timeoutMs * WAIT_SHARE_MAX);
}

/** All clients leave together. @type {BatchPlanner} */
function planOneBatch({ timeoutMs }) {
  return { size: Infinity, busyTimeoutMs: busyTimeoutOf(timeoutMs), intervalMs: () => 0, window: Infinity };
}

/**
 * A few batches at a fixed interval. They are large, because a program that runs as one process may rely on maps of all
 * users.
 * @type {BatchPlanner}
 */
function planLargeBatches({ clients, timeoutMs, isScaledOut }) {
  const size = Math.max(
    isScaledOut ? SCALED_OUT_BATCH_CLIENTS_MIN : BATCH_CLIENTS_MIN,
    Math.ceil(clients / BATCHES_MAX),
  );
  return { size, busyTimeoutMs: busyTimeoutOf(timeoutMs), intervalMs: () => timeoutMs / BATCHES_MAX / 4, window: -1 };
}

/**
 * The old worker saves one batch while the successor restores the one before. Further batches would only wait there
 * (backpressure). But a successor that waits for a database has capacity left, so the batches keep to a schedule too.
 * @type {BatchPlanner}
 */
function planPacedBatches({ clients, timeoutMs }) {
  const size = Math.max(
    PACED_BATCH_CLIENTS_MIN,
    Math.ceil(clients / Math.min(PACED_BATCHES_MAX, timeoutMs / BATCH_MS)),
  );
  const batches = Math.max(Math.ceil(clients / size), 1);
  const intervalMs = (/** @type {number} */ clientsLeft, /** @type {number} */ msLeft) => {
    // An early batch gets twice its share of the time, because the successor's code is not optimised yet.
    const share = Math.min((2 * size) / clientsLeft, 1);
    return Math.min(Math.max(msLeft - LAST_BATCH_MS, 0) * share, BATCH_MS + size * CLIENT_MS);
  };
  return {
    size,
    busyTimeoutMs: Math.min(busyTimeoutOf(timeoutMs), (timeoutMs * ALL_WAITS_SHARE_MAX) / batches),
    intervalMs,
    window: size,
  };
}

exports.WAIT_SHARE_MAX = WAIT_SHARE_MAX;
exports.planLargeBatches = planLargeBatches;
exports.planOneBatch = planOneBatch;
exports.planPacedBatches = planPacedBatches;
