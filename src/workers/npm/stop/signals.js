// Stops the workers of this process at an event that announces its end, before the program's own listeners get that
// event. Those often exit at once, or close the database that running handlers need.
"use strict";

const cluster = /** @type {import("node:cluster").Cluster} */ (/** @type {unknown} */ (require("node:cluster")));
const { EventEmitter } = require("node:events");
const { SHUTDOWN_MESSAGE, usesShutdownMessage } = require("./pm2");

/** @typedef {(() => void) & { listener?: () => void }} RawListener A listener, or the wrapper that `once` gives it. */

/** Bun and Deno call the listeners of a signal without `process.emit`. */
const BYPASSES_EMIT = "bun" in process.versions || "deno" in process.versions;
const LISTENER_METHODS = [
  "addListener",
  "listenerCount",
  "listeners",
  "off",
  "on",
  "once",
  "prependListener",
  "prependOnceListener",
  "rawListeners",
  "removeAllListeners",
  "removeListener",
];

/** The interception of each event, until the event has been forwarded. @type {Map<string, Interception>} */
const interceptions = new Map();
/** @type {NodeJS.EventEmitter} */
const emitter = process;

/**
 * Stops a worker at these signals, and at the events that a process manager uses in their place. Returns a function
 * that undoes this.
 * @param {string[]} signals @param {() => Promise<void>} stop
 */
function stopAtSignals(signals, stop) {
  if (signals.length === 0) return () => {};
  const names = [...signals];
  // A process of node:cluster exits at this event if its primary has ended.
  if (cluster.isWorker) names.push("disconnect");
  if (usesShutdownMessage(process.env)) names.push("message");
  for (const name of names) (interceptions.get(name) ?? new Interception(name)).stops.add(stop);
  return () => names.forEach((name) => interceptions.get(name)?.remove(stop));
}

/** Withholds one event of the process from its listeners until all workers have stopped. */
class Interception {
  /** @type {Set<() => Promise<void>>} */
  stops = new Set();
  #isStopping = false;
  #name;
  #emit = emitter.emit;
  #restoreListeners = () => {};

  /** @param {string} name */
  constructor(name) {
    this.#name = name;
    interceptions.set(name, this);
    emitter.emit = (/** @type {string} */ event, /** @type {unknown[]} */ ...args) => {
      if (event !== name || !this.#withholds(args)) return this.#emit.call(process, event, ...args);
      void this.#stopAndForward(args);
      return true;
    };
    // Node.js binds `process.emit` when a signal gets its first listener, so the existing ones are added again.
    const listeners = this.#listeners();
    emitter.removeAllListeners(name);
    emitter.on(name, this.#firstListener);
    if (BYPASSES_EMIT) this.#restoreListeners = divertListeners(name);
    for (const listener of listeners) emitter.on(name, listener);
  }

  /** @param {() => Promise<void>} stop */
  remove(stop) {
    this.stops.delete(stop);
    if (this.stops.size === 0 && !this.#isStopping) this.#end();
  }

  /** Keeps the signal from ending the process. It is called only where the event bypasses `process.emit`. */
  #firstListener = (/** @type {unknown[]} */ ...args) => void (this.#withholds(args) && this.#stopAndForward(args));

  /** @param {unknown[]} args */
  async #stopAndForward(args) {
    // tsx hides its listener from `listeners()`, and kills the process unless that listener reports the signal within
    // 30 ms.
    const visible = emitter.listeners(this.#name);
    for (const listener of this.#listeners())
      if (!visible.includes(listener.listener ?? listener)) listener.apply(process, args);
    // A second signal is ignored, because npm forwards one that the whole process group has got.
    if (this.#isStopping) return;
    this.#isStopping = true;
    await Promise.all(Array.from(this.stops, (stop) => stop()));
    this.#end();
    if (emitter.listenerCount(this.#name) === 0) process.exit();
    this.#emit.call(process, this.#name, ...args);
  }

  /** @param {unknown[]} args */
  #withholds([message]) {
    return interceptions.get(this.#name) === this && (this.#name !== "message" || message === SHUTDOWN_MESSAGE);
  }

  #listeners() {
    return /** @type {RawListener[]} */ (emitter.rawListeners(this.#name));
  }

  #end() {
    interceptions.delete(this.#name);
    this.#restoreListeners();
    emitter.off(this.#name, this.#firstListener);
  }
}

/**
 * Keeps further listeners of an event in another emitter. Returns a function that adds them to the process.
 * @param {string} name
 */
function divertListeners(name) {
  const diverted = new EventEmitter();
  let isDiverted = true;
  for (const method of LISTENER_METHODS) {
    const original = Reflect.get(process, method);
    Reflect.set(process, method, (/** @type {unknown[]} */ ...args) => {
      const result =
        isDiverted && args[0] === name
          ? Reflect.get(diverted, method).apply(diverted, args)
          : original.apply(process, args);
      return result === diverted ? process : result;
    });
  }
  return () => {
    isDiverted = false;
    for (const raw of /** @type {RawListener[]} */ (diverted.rawListeners(name)))
      emitter[raw.listener ? "once" : "on"](name, raw.listener ?? raw);
  };
}

exports.stopAtSignals = stopAtSignals;
