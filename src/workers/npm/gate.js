// Holds the events of arriving clients until a whole batch of moved clients is restored. An event could otherwise look for a
// user who is not in the program's maps yet.
"use strict";

const { until } = require("./wait");

/** Time without progress after which the restored clients no longer wait for the others. */
const STRAGGLER_TIMEOUT_MS = 300;
const SYNC_TIMEOUT_MS = 1000;
/** Bounds the wait while further batches keep arriving. */
const ROUNDS_MAX = 3;

class Gate {
  /** Undefined while the gate is open. @type {Promise<void> | undefined} */
  opened;
  #begun = 0;
  #ended = 0;
  #outbox;

  /** @param {import("./outbox").Outbox} outbox */
  constructor(outbox) {
    this.#outbox = outbox;
  }

  /** Closes the gate until the nodes have sent the clients that wait, and those are restored. */
  close() {
    return (this.opened ??= this.#waitForBatch().finally(() => (this.opened = undefined)));
  }

  /** @param {Promise<void>} restored */
  async pass(restored) {
    this.#begun++;
    await Promise.all([this.close(), restored.finally(() => this.#ended++)]);
  }

  async #waitForBatch() {
    const endedBefore = this.#ended;
    for (let round = 0; round < ROUNDS_MAX; round++) {
      await this.#outbox.sync(SYNC_TIMEOUT_MS);
      const begun = this.#begun;
      while (this.#ended < begun) {
        const ended = this.#ended;
        if (!(await until(() => this.#ended > ended, ended > endedBefore ? STRAGGLER_TIMEOUT_MS : Infinity))) return;
      }
      if (this.#begun === begun) return;
    }
  }
}

exports.Gate = Gate;
