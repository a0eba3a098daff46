// Work in progress for one client. A stop of the worker and a drain of the node wait for it.
"use strict";

/**
 * @typedef {object} Job
 * @property {string} event
 * @property {string} problem Completes "the event …" in the log, if the job is unfinished at the deadline.
 * @property {() => boolean} [isOver] For a job that nobody may ever finish.
 * @property {boolean} [isAck] True if the job waits for an ack of the client.
 */

/** @extends {Set<Job>} */
class Jobs extends Set {
  /** @param {string} event @param {string} problem @param {() => boolean} [isOver] @returns {Job} */
  begin(event, problem, isOver) {
    const job = { event, problem, isOver };
    this.add(job);
    return job;
  }

  /** The unfinished jobs. */
  pending() {
    for (const job of this) if (job.isOver?.()) this.delete(job);
    return [...this];
  }

  /**
   * A function that is true once the current jobs have finished. Later ones do not count.
   * @param {(job: Job) => boolean} filter
   */
  watchCurrent(filter = () => true) {
    const current = this.pending().filter(filter);
    return () => current.every((job) => !this.has(job) || job.isOver?.());
  }
}

/** A function that is true after this time. @param {number} ms */
function after(ms) {
  const deadline = performance.now() + ms;
  return () => performance.now() >= deadline;
}

/** An event's name for the log. Clients choose it, so it is shortened and escaped. @param {unknown} name */
function quote(name) {
  return JSON.stringify(String(name).slice(0, 80));
}

exports.Jobs = Jobs;
exports.after = after;
exports.quote = quote;
