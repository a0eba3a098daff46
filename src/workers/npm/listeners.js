// Calls event listeners, and collects the promises that they return.
"use strict";

const { isPromise } = require("node:util").types;

/** @type {Promise<unknown>[] | undefined} */
let results;

/**
 * @param {Function[]} listeners @param {object} target @param {unknown[]} args
 * @returns {Promise<unknown>[]}
 */
function callListeners(listeners, target, args) {
  const outer = results;
  results = [];
  try {
    for (const listener of listeners) addListenerResult(listener.apply(target, args));
    return results;
  } finally {
    results = outer;
  }
}

/** Counts a promise as returned by the listener that runs now. @param {any} result */
function addListenerResult(result) {
  // Other thenables are left alone, because `then` makes a query builder run its query.
  if (isPromise(result)) results?.push(result);
}

/** Runs code of the program. An exception stays uncaught, but does not interrupt the caller's loop. @param {() => void} action */
function isolate(action) {
  try {
    action();
  } catch (error) {
    process.nextTick(() => {
      throw error;
    });
  }
}

exports.callListeners = callListeners;
exports.addListenerResult = addListenerResult;
exports.isolate = isolate;
