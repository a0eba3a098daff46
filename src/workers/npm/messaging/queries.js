// Reads the sockets of the whole cluster, as for `fetchSockets`.
//
// Programs often emit the result, so an older result must not resolve after a newer one on another worker. A query
// therefore has two phases:
//
//   1. `sync` waits on every node until the other workers have acked a probe;
//   2. the *read* bypasses the nodes' queues, so that it never waits for a worker.
//
// A worker acks a probe only after its reads have resolved. A read that misses a join was sent before the probe of any
// query that follows this join, and so resolves before that query's first phase ends.
"use strict";

const { nextTurn } = require("../common/wait");

/** @import { Message } from "../nodes/frame" */
/** @import { Link } from "../nodes/link" */

class Queries {
  /** For each query in its first phase, a function that sends it as one request instead. @type {Set<() => void>} */
  #waiting = new Set();
  /** @type {Set<Promise<unknown>>} */
  #reads = new Set();
  #worker;

  /** @param {import("../worker").Worker} worker */
  constructor(worker) {
    this.#worker = worker;
  }

  /**
   * Resolves to the responses of all nodes that are neither lost nor stalled.
   * @param {Message} message
   * @returns {Promise<any[]>}
   */
  async run(message) {
    const { cluster, outbox } = this.#worker;
    const hasPeers = cluster.workers.some(({ id, emit_only }) => id !== this.#worker.id && !emit_only);
    /** @type {unknown[]} */
    const responses = await new Promise((resolve) => {
      const sendInOrder = () => {
        outbox.fence(message.to.ns);
        outbox.enqueue(
          () => resolve(Promise.all(cluster.links.map((link) => outbox.queryNow(link, message)))),
          message.to,
        );
      };
      if (!hasPeers || !cluster.links.every((link) => link.knowsFences)) return sendInOrder();
      this.#waiting.add(sendInOrder);
      outbox.enqueue(() => {
        void this.#syncWithWorkers(message.to.ns).then((links) => {
          if (this.#waiting.delete(sendInOrder)) resolve(this.#read(links, message));
        });
      });
    });
    return responses.filter((response) => response !== undefined);
  }

  /** Sends the waiting queries at once, so that they do not see the effect of a later call. */
  sendWaiting() {
    for (const sendInOrder of this.#waiting) sendInOrder();
    this.#waiting.clear();
  }

  /** Runs an action once the program has the results of the current reads. @param {() => void} action */
  afterReads(action) {
    if (this.#reads.size === 0) action();
    else void Promise.all(this.#reads).then(nextTurn).then(action);
  }

  /** Resolves to the links whose nodes have responded. @param {string} ns */
  async #syncWithWorkers(ns) {
    const { cluster, outbox } = this.#worker;
    const { links } = cluster;
    const sync = { type: "sync", workers: true, ns };
    const responses = await Promise.all(links.map((link) => outbox.queryNow(link, sync)));
    return links.filter((_, index) => responses[index] !== undefined);
  }

  /** @param {Link[]} links @param {Message} message */
  #read(links, message) {
    const read = Promise.all(links.map((link) => this.#worker.outbox.queryNow(link, { ...message, immediate: true })));
    this.#reads.add(read);
    return read.finally(() => this.#reads.delete(read));
  }
}

exports.Queries = Queries;
