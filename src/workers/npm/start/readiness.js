// Finds out whether the nodes have admitted a worker. A refusal ends the link, so the response to a `sync` after
// `ready` is a node's admission. An emitter sends no `ready`, and is admitted by `welcome`.
"use strict";

/** @import { Link } from "../nodes/link" */

class Readiness {
  /** True once all nodes that the worker reaches have admitted it. */
  isAdmitted = false;
  /**
   * True once all live nodes have admitted it. It stays true when a link ends, because the process also serves pages.
   */
  isComplete = false;
  /** @type {WeakSet<Link>} */
  #admitted = new WeakSet();
  #cluster;
  #outbox;

  /** @param {import("../worker").Worker} worker */
  constructor({ cluster, outbox }) {
    this.#cluster = cluster;
    this.#outbox = outbox;
  }

  /** The addresses of the live nodes that have not admitted the worker. */
  get missing() {
    return this.#cluster.liveNodesWithout((link) => this.#admitted.has(link)).map(({ address }) => address);
  }

  /** @param {Link} link */
  admit(link) {
    this.#admitted.add(link);
    this.update();
  }

  /** @param {Link} link */
  async confirm(link) {
    if (this.isComplete) return;
    const responses = await this.#outbox.request(link, { type: "sync" });
    if (responses.length > 0) this.admit(link);
  }

  update() {
    const { links, bestConnected } = this.#cluster;
    if (!bestConnected || !this.#admitted.has(bestConnected)) return;
    this.isComplete ||= this.missing.length === 0;
    this.isAdmitted ||= this.isComplete || links.every((link) => this.#admitted.has(link));
  }
}

exports.Readiness = Readiness;
