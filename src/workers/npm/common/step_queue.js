// Runs steps in their order. A step runs at once, unless the promise of an earlier step is pending.
"use strict";

const { isolate } = require("./listeners");

/** @typedef {() => Promise<unknown> | void} Step */

class StepQueue {
  /** True while new steps have to wait for an earlier step. */
  isBlocked = false;
  /** @type {Step[]} */
  #waiting = [];

  /** Runs a step after the earlier steps. If it returns a promise, later steps wait for that. @param {Step} step */
  run(step) {
    if (this.isBlocked) return void this.#waiting.push(step);
    const blocker = step();
    if (blocker) void this.blockOn(blocker);
  }

  /** Makes later steps wait for a promise. @param {Promise<unknown> | void} blocker */
  async blockOn(blocker) {
    this.isBlocked = true;
    await blocker;
    while (this.#waiting.length > 0) {
      for (const step of this.#waiting.splice(0)) {
        isolate(() => (blocker = step()));
        if (blocker) await blocker;
      }
    }
    this.isBlocked = false;
  }
}

exports.StepQueue = StepQueue;
