// Stops the workers of this process at a signal, before the program's own listeners get it. Those often exit at once, or close
// the database that running handlers need.
"use strict";

/** The stop functions for each signal. @type {Map<string, Set<() => Promise<void>>>} */
const stops = new Map();
/** @type {NodeJS.EventEmitter} */
const emitter = process;

/** Returns a function that undoes this. @param {string} signal @param {() => Promise<void>} stop */
function stopAtSignal(signal, stop) {
  if (!stops.has(signal)) intercept(signal);
  stops.get(signal).add(stop);
  return () => stops.get(signal)?.delete(stop);
}

/** @param {string} signal */
function intercept(signal) {
  const own = new Set();
  const { emit } = emitter;
  const placeholder = () => {};
  let isStopping = false;
  stops.set(signal, own);

  const stopAndForward = async (/** @type {unknown[]} */ args) => {
    isStopping = true;
    await Promise.all(Array.from(own, (stop) => stop()));
    stops.delete(signal);
    emitter.off(signal, placeholder);
    if (!emit.call(process, signal, ...args)) process.exit();
  };
  emitter.emit = function (/** @type {string} */ name, /** @type {unknown[]} */ ...args) {
    if (name !== signal || stops.get(signal) !== own) return emit.call(this, name, ...args);
    // A second signal is ignored, because npm forwards one that the whole process group has got.
    if (!isStopping) void stopAndForward(args);
    return true;
  };
  // Node.js binds `process.emit` when a signal gets its first listener, so the existing ones are added again.
  const listeners = /** @type {(() => void)[]} */ (emitter.rawListeners(signal));
  emitter.removeAllListeners(signal);
  for (const listener of [placeholder, ...listeners]) emitter.on(signal, listener);
}

exports.stopAtSignal = stopAtSignal;
