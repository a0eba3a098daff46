// Handles the messages of all links in the order of their arrival, but only after the event loop has read every link.
//
// A process that was blocked finds old events on one link, and on another the news that their client has recovered
// elsewhere. That news bypasses the inbox, so it comes first.
"use strict";

const { isolate } = require("../common/listeners");

/** Time after which the links are read again before the next message. A client needs longer than this to recover. */
const SLICE_MS = 50;

class Inbox {
  /** @type {(() => void)[]} */
  #tasks = [];
  #next = 0;

  /** @param {() => void} task */
  push(task) {
    if (this.#tasks.push(task) === 1) this.#runAfterRead();
  }

  /** Waits once more if the wait itself was long, but not twice, so that a busy process still gets its messages. */
  #runAfterRead(mayRepeat = true) {
    const since = performance.now();
    setImmediate(() => {
      const now = performance.now();
      if (mayRepeat && now - since > SLICE_MS) this.#runAfterRead(false);
      else this.#run(now + SLICE_MS);
    });
  }

  /**
   * Runs one task in each tick, so that the listeners of one event have run before the next is looked at.
   * @param {number} deadline
   */
  #run(deadline) {
    if (this.#next < this.#tasks.length && performance.now() < deadline) {
      isolate(this.#tasks[this.#next++]);
      return process.nextTick(() => this.#run(deadline));
    }
    this.#tasks = this.#tasks.slice(this.#next);
    this.#next = 0;
    if (this.#tasks.length > 0) this.#runAfterRead();
  }
}

exports.inbox = new Inbox();
