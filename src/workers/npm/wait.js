// Waits with a timeout.
"use strict";

const { setImmediate: nextTurn, setTimeout: sleep } = require("node:timers/promises");

const POLL_INTERVAL_MS = 5;

/**
 * Polls a condition, and resolves to false after the timeout. Time in which the event loop is blocked does not count, because
 * the awaited work could not proceed then either.
 * @param {() => unknown} condition
 */
async function until(condition, timeoutMs = Infinity) {
  await nextTurn();
  for (let waited = 0; !condition(); waited += POLL_INTERVAL_MS) {
    if (waited >= timeoutMs) return false;
    await sleep(POLL_INTERVAL_MS);
  }
  return true;
}

/**
 * The promise's value, or undefined after the timeout.
 * @template T @param {Promise<T>} promise @param {number} timeoutMs
 * @returns {Promise<T | undefined>}
 */
function within(promise, timeoutMs) {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(() => resolve(undefined), timeoutMs);
    promise.then(resolve, reject).finally(() => clearTimeout(timer));
  });
}

exports.nextTurn = nextTurn;
exports.sleep = sleep;
exports.until = until;
exports.within = within;
