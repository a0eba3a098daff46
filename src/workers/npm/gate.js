// Holds the events of arriving clients until a whole batch of moved clients is restored. An event could otherwise look for a
// user who is not in the program's maps yet.
"use strict";

const { until } = require("./wait");

/** Time without progress after which the restored clients no longer wait for the others. */
const STRAGGLER_TIMEOUT_MS = 2500;
/** Time for which a step waits until the other clients have reached theirs. */
const STEP_TIMEOUT_MS = 50;
const SYNC_TIMEOUT_MS = 1000;
/** Bounds the wait while further batches keep arriving. */
const ROUNDS_MAX = 3;

class Gate {
  /** Undefined while the gate is open. @type {Promise<void> | undefined} */
  opened;
  #begun = 0;
  #ended = 0;
  /** @type {{ at: number, start: () => void }[]} */
  #steps = [];
  /** @type {Promise<unknown> | undefined} */
  #arrived;
  #outbox;
  #warn;

  /** @param {import("./outbox").Outbox} outbox @param {(message: string) => void} warn */
  constructor(outbox, warn) {
    this.#warn = warn;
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

  /**
   * Resolves when a client may take its next step. The steps of a batch start in their original order, so that the first user
   * of a room is the first again.
   * @param {number} at @returns {Promise<void>}
   */
  schedule(at) {
    return new Promise((start) => this.#steps.push({ at, start }) === 1 && void this.#startSteps());
  }

  async #startSteps() {
    await this.#arrived;
    await until(() => this.#steps.length >= this.#begun - this.#ended, STEP_TIMEOUT_MS);
    for (const { start } of this.#steps.splice(0).sort((a, b) => a.at - b.at)) start();
  }

  async #waitForBatch() {
    const endedBefore = this.#ended;
    for (let round = 0; round < ROUNDS_MAX; round++) {
      await (this.#arrived = this.#outbox.sync(SYNC_TIMEOUT_MS));
      const begun = this.#begun;
      while (this.#ended < begun) {
        const ended = this.#ended;
        if (!(await until(() => this.#ended > ended, ended > endedBefore ? STRAGGLER_TIMEOUT_MS : Infinity))) {
          return this.#warn("some moved clients are slow to restore. The others go on, and their events may not find those yet");
        }
      }
      if (this.#begun === begun) return;
    }
  }
}

exports.Gate = Gate;
