// Reports when a promise of the program has settled, and does not change whether its rejection counts as handled.
//
// Any call of `then` marks a promise as handled, and a promise that is derived from it rejects although the program has
// caught the first one. So only a promise that no other code has is followed with `finally`. The state of any other is
// polled.
"use strict";

const { inspect } = require("node:util");

/** The delay between two polls is this share of the promise's age, up to the maximum. */
const POLL_DELAY_SHARE = 1 / 8;
const POLL_DELAY_MS_MAX = 1000;
const INSPECT_OPTIONS = { depth: 0, colors: false, customInspect: false, maxStringLength: 0 };

/** `inspect` is the only public function that reads the state of a promise. @param {Promise<unknown>} promise */
function isPending(promise) {
  return /^[^{]*\{\s*<pending>/.test(inspect(promise, INSPECT_OPTIONS));
}

class PromiseWatch {
  onSettled = () => {};
  #isSettled = false;
  /** @type {Promise<unknown> | undefined} */
  #polled;

  /** Returns a promise with the same outcome. @param {Promise<unknown>} promise */
  follow(promise) {
    return promise.finally(() => this.#settle());
  }

  /** @param {Promise<unknown>} promise */
  poll(promise) {
    const since = performance.now();
    const check = () => {
      if (!this.check())
        setTimeout(check, Math.min((performance.now() - since) * POLL_DELAY_SHARE, POLL_DELAY_MS_MAX)).unref();
    };
    this.#polled = promise;
    setImmediate(check);
  }

  /** True if the promise has settled. `onSettled` has run then. */
  check() {
    if (this.#polled && !isPending(this.#polled)) this.#settle();
    return this.#isSettled;
  }

  #settle() {
    this.#isSettled = true;
    this.#polled = undefined;
    this.onSettled();
  }
}

exports.PromiseWatch = PromiseWatch;
