// Waits with a timeout.
"use strict";

const { setTimeout: sleep } = require("node:timers/promises");

const POLL_INTERVAL_MS = 5;

/**
 * Lets all callers wait for one timer, because thousands of clients wait at once in a move.
 * @param {(fire: () => void) => void} setTimer
 */
function shareTimer(setTimer) {
  /** @type {Promise<void> | undefined} */
  let pending;
  return () => (pending ??= new Promise((resolve) => setTimer(() => resolve((pending = undefined)))));
}

const nextTurn = shareTimer((fire) => setImmediate(fire));
const nextPoll = shareTimer((fire) => setTimeout(fire, POLL_INTERVAL_MS));

/**
 * Polls a condition, and resolves to false after the timeout. Time in which the event loop is blocked does not count,
 * because the awaited work could not proceed then either.
 * @param {() => unknown} condition
 */
async function until(condition, timeoutMs = Infinity) {
  await nextTurn();
  for (let waited = 0; !condition(); waited += POLL_INTERVAL_MS) {
    if (waited >= timeoutMs) return false;
    await nextPoll();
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
