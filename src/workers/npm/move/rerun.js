// Runs code of the program again for a moved client, with its output muted, and waits for the work that it starts.
//
// The hooks slow down all promises of the process, so they are enabled only while a rerun is in progress.
"use strict";

const { AsyncLocalStorage, createHook } = require("node:async_hooks");
const { promiseHooks } = require("node:v8");
const { quote } = require("../common/jobs");
const { isolate } = require("../common/listeners");
const { until } = require("../common/wait");

/** Timeout for middleware and for the promises that listeners return. */
const STEP_TIMEOUT_MS = 10_000;
/** Timeout for other promises. Some never settle, so the rerun continues after it. */
const HIDDEN_WORK_TIMEOUT_MS = 2000;
/** Timeouts that are due this soon after the start of a step belong to it. Later ones are not muted. */
const TIMER_HORIZON_MS = 500;
/** Requests of Node.js that always end with one callback. */
const SINGLE_CALLBACK_TYPES = new Set(["FSREQCALLBACK", "GETADDRINFOREQWRAP"]);

/** @type {AsyncLocalStorage<Rerun>} */
const storage = new AsyncLocalStorage();
/** @type {WeakMap<object, Set<object>>} */
const promiseOwners = new WeakMap();
/** @type {Set<Rerun>} */
const active = new Set();
/** @type {Map<number, Set<unknown>>} */
const callbackOwners = new Map();
const callbackHook = createHook({
  init(id, type, _trigger, resource) {
    const rerun = type === "PROMISE" ? undefined : currentRerun();
    if (type === "Timeout") rerun?.addTimer(resource);
    else if (rerun && SINGLE_CALLBACK_TYPES.has(type)) callbackOwners.set(id, rerun.pending.add(id));
  },
  after: (id) => callbackOwners.get(id)?.delete(id),
});
/** @type {Function} */
let stopPromiseHooks;

/** The rerun that has started the code which runs now, if it is still in progress. */
function currentRerun() {
  const rerun = active.size > 0 ? storage.getStore() : undefined;
  return active.has(rerun) ? rerun : undefined;
}

class Rerun {
  /** Promises that have not settled, and the async ids of callbacks that have not run. */
  pending = new Set();
  /** @type {any[]} */
  #timers = [];
  #horizon = 0;
  #step = "";
  /** @type {string | undefined} */
  #failure;

  /** @param {import("../clients/client").Client} client @param {import("../transfer/batch").Batch} batch */
  constructor(client, batch) {
    this.batch = batch;
    this.client = client;
    if (active.add(this).size > 1) return;
    callbackHook.enable();
    stopPromiseHooks = promiseHooks.createHook({
      // Only continuations count. A new connection of `pg` has a promise that nobody awaits, and that lasts as long as
      // it does.
      init(promise, parent) {
        const rerun = parent && currentRerun();
        if (rerun) promiseOwners.set(promise, rerun.pending.add(promise));
      },
      settled: (promise) => void promiseOwners.get(promise)?.delete(promise),
    });
  }

  end() {
    active.delete(this);
    if (active.size > 0) return;
    callbackHook.disable();
    callbackOwners.clear();
    stopPromiseHooks();
    storage.disable();
  }

  /** @template T @param {() => T} action */
  runMuted(action) {
    return storage.run(this, action);
  }

  /**
   * Runs a step until it has finished. Throws the reason if it fails.
   * @param {string} name
   * @param {() => void} action
   */
  async step(name, action, isDone = () => true) {
    const { client } = this;
    const hasFailed = () => this.#failure || client.isClosed;
    this.#step = name;
    this.#horizon = performance.now() + TIMER_HORIZON_MS;
    isolate(() => this.runMuted(action));
    if (!(await until(() => hasFailed() || (isDone() && client.jobs.pending().length === 0), STEP_TIMEOUT_MS))) {
      throw new Error(`${name} did not finish on the new worker within 10 s`);
    }
    const isQuiet = () =>
      hasFailed() || (this.pending.size === 0 && this.#timers.every((timer) => timer._destroyed || !timer.hasRef()));
    if (!isQuiet() && !(await until(isQuiet, HIDDEN_WORK_TIMEOUT_MS))) {
      client.worker.settings.warn(
        `${name} left a promise pending, which delayed a move by 2 s. What it emits later is not muted`,
      );
      this.pending.clear();
    }
    if (hasFailed()) throw new Error(this.#failure);
  }

  /** @param {any} timer */
  addTimer(timer) {
    if (timer._repeat) return;
    if (performance.now() + timer._idleTimeout <= this.#horizon) this.#timers.push(timer);
    const [{ client }, callback] = [this, timer._onTimeout];
    timer._onTimeout = (/** @type {unknown[]} */ ...args) => {
      client.isInRestartedTimeout = true;
      try {
        return callback.apply(timer, args);
      } finally {
        client.isInRestartedTimeout = false;
      }
    };
  }

  /**
   * Drops an event. If it wants an ack, the state that depends on the ack cannot be rebuilt.
   * @param {unknown} event
   * @param {boolean} wantsAck
   */
  mute(event, wantsAck) {
    if (wantsAck && !this.client.worker.settings.move.skip.has(String(event))) {
      this.#failure ??=
        `${this.#step} wants an ack for ${quote(event)}. ` +
        "If the program does not need that ack, add the event to move.skip";
    }
    return true;
  }

  /**
   * Drops a broadcast. A timer may send those of other clients too.
   * @param {unknown} event
   * @param {boolean} wantsAck
   */
  muteBroadcast(event, wantsAck) {
    if (this.client.isInRestartedTimeout) {
      this.client.worker.settings.warn(
        `a move has dropped the broadcast ${quote(event)} of a timer. ` +
          "If clients share that timer, their events are lost: switch from move to handover",
      );
    }
    return this.mute(event, wantsAck);
  }

  /**
   * Turns the refusal of the moved client into a reconnect, so that it can renew its token.
   * @param {object} client
   * @param {string} action
   */
  refuse(client, action) {
    if (client !== this.client) return;
    this.client.forbidRecovery();
    this.#failure ??= `${this.#step} ${action} on the new worker`;
  }
}

exports.HIDDEN_WORK_TIMEOUT_MS = HIDDEN_WORK_TIMEOUT_MS;
exports.Rerun = Rerun;
exports.currentRerun = currentRerun;
