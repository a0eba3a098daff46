// Decides how many clients leave a stopping worker at once. A client pauses for as long as its batch takes.
"use strict";

/**
 * @typedef {object} BatchPlan
 * @property {number} size
 * @property {(clientsLeft: number, msLeft: number) => number} intervalMs The next batch begins this long after a full one at the latest.
 * @property {number} window It begins earlier if at most this many clients are still on their way.
 */

const HANDOVER_BATCH_CLIENTS_MIN = 50;
const HANDOVER_BATCHES_MAX = 32;
/** Time that each batch needs at least, because it waits until its clients are idle. A short stop has fewer batches. */
const HANDOVER_BATCH_MS = 250;
/** Time at the end of a stop that is left for the last batch to be restored. */
const LAST_BATCH_MS = 1500;

/** A program that runs as one process may rely on maps of all users, so its batches are large. */
const BATCH_CLIENTS_MIN = 1000;
const SCALED_OUT_BATCH_CLIENTS_MIN = 100;
const BATCHES_MAX = 8;

/**
 * @param {{ clients: number, timeoutMs: number, isOneByOne: boolean, isScaledOut: boolean, isHandover: boolean }} stop
 * @returns {BatchPlan}
 */
function planBatches({ clients, timeoutMs, isOneByOne, isScaledOut, isHandover }) {
  if (!isOneByOne) return { size: Infinity, intervalMs: () => 0, window: Infinity };
  if (!isHandover) {
    const size = Math.max(isScaledOut ? SCALED_OUT_BATCH_CLIENTS_MIN : BATCH_CLIENTS_MIN, Math.ceil(clients / BATCHES_MAX));
    return { size, intervalMs: () => timeoutMs / BATCHES_MAX / 4, window: -1 };
  }
  // The old worker saves one batch while the successor restores the last one. More would only wait there (backpressure).
  const batches = Math.min(HANDOVER_BATCHES_MAX, timeoutMs / HANDOVER_BATCH_MS);
  const size = Math.max(HANDOVER_BATCH_CLIENTS_MIN, Math.ceil(clients / batches));
  // A successor that waits for a database has capacity left, so the batches keep to a schedule too. An early batch gets twice its
  // share of the time, because the successor's code is not optimised yet.
  const intervalMs = (/** @type {number} */ clientsLeft, /** @type {number} */ msLeft) => Math.max(msLeft - LAST_BATCH_MS, 0) * Math.min((2 * size) / clientsLeft, 1);
  return { size, intervalMs, window: size };
}

exports.planBatches = planBatches;
