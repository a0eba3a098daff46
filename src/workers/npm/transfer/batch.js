// The clients that arrive together in a move. Their events wait until all of them are restored, because an event could
// otherwise look for a user who is not in the program's maps yet.
"use strict";

const { until } = require("../common/wait");

const SYNC_TIMEOUT_MS = 1000;
/** Time for which a step waits until the other clients have reached theirs. */
const STEP_TIMEOUT_MS = 50;
/** Time after which the restored clients no longer wait for the others. */
const STRAGGLER_TIMEOUT_MS = 2500;

class Batch {
  /** True once every node has sent its clients. */
  isComplete = false;
  #size = 0;
  #finished = 0;
  /** @type {{ at: number, start: () => void }[]} */
  #steps = [];

  /** @param {import("../worker").Worker} worker */
  constructor(worker) {
    this.restored = this.#waitForClients(worker);
  }

  /** Resolves when this client and the others are restored. @param {Promise<unknown>} restored */
  async add(restored) {
    this.#size++;
    await restored;
    this.#finished++;
    await this.restored;
  }

  /**
   * Resolves when a client may take its next step. The steps start in their original order, so that the first user of a
   * room is the first again.
   * @param {number} at @returns {Promise<void>}
   */
  schedule(at) {
    return new Promise((start) => this.#steps.push({ at, start }) === 1 && void this.#startSteps());
  }

  async #startSteps() {
    await until(() => this.isComplete);
    await until(() => this.#steps.length >= this.#size - this.#finished, STEP_TIMEOUT_MS);
    for (const { start } of this.#steps.splice(0).sort((a, b) => a.at - b.at)) start();
  }

  /** @param {import("../worker").Worker} worker */
  async #waitForClients({ outbox, rules, settings }) {
    void outbox.request("all", { type: "sync" }).then(() => (this.isComplete = true));
    await until(() => this.isComplete, SYNC_TIMEOUT_MS);
    this.isComplete = true;
    while (this.#finished < this.#size) {
      const isFirst = this.#finished === 0;
      const awaited = isFirst || rules.waitsWhileBatchProgresses ? this.#finished + 1 : this.#size;
      if (!(await until(() => this.#finished >= awaited, isFirst ? Infinity : STRAGGLER_TIMEOUT_MS))) {
        return settings.warn(
          "some moved clients are slow to restore. " +
            "The others have resumed, and their handlers may not find the slow clients yet",
        );
      }
    }
  }
}

exports.Batch = Batch;
