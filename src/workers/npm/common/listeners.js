// Calls the program's listeners as socket.io does, and collects the promises that they return.
"use strict";

const { AsyncResource } = require("node:async_hooks");
const { EventEmitter } = require("node:events");
const { isAsyncFunction, isPromise } = require("node:util").types;
const { PromiseWatch } = require("./promise_watch");

/** The async context in which the package was loaded. It has no store of any request. */
const root = new AsyncResource("moim");
// This keeps jest from reporting an open handle. On Bun, the call does not return the resource.
root.emitDestroy();
/** @type {PromiseWatch[] | undefined} */
let results;

/** @param {() => void} action */
function collectResults(action) {
  const outer = results;
  results = [];
  try {
    action();
    return results;
  } finally {
    results = outer;
  }
}

/** @param {Function & { listener?: Function }} listener @param {object} target @param {unknown[]} args */
function callListener(listener, target, args) {
  return addListenerResult(listener.apply(target, args), isAsyncFunction(listener.listener ?? listener));
}

/**
 * Calls functions that are no listeners of an EventEmitter, such as those of `onAny`.
 * @param {Function[]} listeners
 * @param {object} target
 * @param {unknown[]} args
 */
function callListeners(listeners, target, args) {
  return collectResults(() => {
    for (const listener of listeners) callListener(listener, target, args);
  });
}

/**
 * Emits an event with Node.js's own `emit`, which implements `captureRejections`. That `emit` returns no
 * results, so it finds wrappers in the place of the listeners. The listeners are back before the first one runs.
 * @param {any} emitter @param {string} name @param {unknown[]} args
 */
function emitEvent(emitter, name, args) {
  const { _events: events } = emitter;
  const listeners = events[name];
  let isWrapped = listeners !== undefined;
  const unwrap = () => {
    if (isWrapped) events[name] = listeners;
    isWrapped = false;
  };
  const wrap =
    (/** @type {Function} */ listener) =>
    (/** @type {unknown[]} */ ...values) => {
      unwrap();
      return callListener(listener, emitter, values);
    };
  if (isWrapped) events[name] = emitter.rawListeners(name).map(wrap);
  try {
    return collectResults(() => EventEmitter.prototype.emit.call(emitter, name, ...args));
  } finally {
    unwrap();
  }
}

/**
 * Counts a promise as returned by the listener that runs now, and returns the promise that takes its place.
 * @param {any} result @param {boolean} isPrivate True if no other code can have the promise.
 */
function addListenerResult(result, isPrivate = false) {
  // Other thenables are left alone, because `then` makes a query builder run its query.
  if (!results || !isPromise(result)) return result;
  const watch = new PromiseWatch();
  results.push(watch);
  if (isPrivate) return watch.follow(result);
  inRootContext(() => watch.poll(result));
  return result;
}

/**
 * Runs code of the program in an async context of its own, so that its `enterWith` reaches no other client. An
 * exception stays uncaught, but does not interrupt the caller's loop.
 * @param {() => void} action
 */
function isolate(action) {
  try {
    new AsyncResource("moim").runInAsyncScope(action);
  } catch (error) {
    process.nextTick(() => {
      throw error;
    });
  }
}

/**
 * Runs an action without the stores of the caller's AsyncLocalStorage.
 * @template T
 * @param {() => T} action
 * @returns {T}
 */
function inRootContext(action) {
  return root.runInAsyncScope(action);
}

exports.addListenerResult = addListenerResult;
exports.callListeners = callListeners;
exports.emitEvent = emitEvent;
exports.inRootContext = inRootContext;
exports.isolate = isolate;
