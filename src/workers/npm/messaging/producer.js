// Sends operations to the cluster's log through one node, and resends them through another if they are not confirmed.
// The log applies each sequence number once, and none after a gap.
"use strict";

const { FrameReader, encodeFrame } = require("../nodes/frame");

/** @import { Fence, Link } from "../nodes/link" */

/** Limits of the operations in flight. They keep a burst from filling the node's proposal queue. */
const WINDOW_OPERATIONS = 4096;
const WINDOW_BYTES = 8 << 20;
const AVOID_STALLED_NODE_MS = 10_000;

class Producer {
  sequence = 0;
  confirmed = 0;
  unconfirmedBytes = 0;
  /** The number of the last operation that changes a socket. */
  lastChange = 0;
  /** @type {Map<number, Buffer>} */
  #frames = new Map();
  #sent = 0;
  #bytesInFlight = 0;
  /** The fence of each unconfirmed emit that needs one, by its number. @type {Map<number, Fence>} */
  #fences = new Map();
  /** The first unconfirmed number at the last heartbeat, or 0. */
  #awaited = 0;
  /** @type {Link | undefined} */
  #link;
  /** @type {WeakMap<Link, number>} */
  #avoidedUntil = new WeakMap();
  #cluster;

  /** @param {import("../nodes/cluster").Cluster} cluster */
  constructor(cluster) {
    this.#cluster = cluster;
  }

  /** True if a link has every unconfirmed operation. */
  get hasSentAll() {
    return this.#sent === this.sequence;
  }

  /**
   * @param {import("../nodes/frame").Message} operation
   * @param {import("../nodes/frame").Payload} [payload]
   * @param {Fence} [fence]
   */
  propose(operation, payload, fence) {
    const frame = encodeFrame(
      { type: "propose", sequence: this.sequence + 1, confirmed: this.confirmed, operation },
      payload,
    );
    this.#frames.set(++this.sequence, frame);
    if (fence) this.#fences.set(this.sequence, fence);
    if (operation.type !== "broadcast") this.lastChange = this.sequence;
    this.unconfirmedBytes += frame.length;
    this.#fillWindow();
  }

  /** @param {number} sequence */
  confirm(sequence) {
    while (this.confirmed < Math.min(sequence, this.sequence)) {
      const { length } = this.#frames.get(++this.confirmed);
      this.#frames.delete(this.confirmed);
      this.#fences.delete(this.confirmed);
      this.unconfirmedBytes -= length;
      if (this.confirmed <= this.#sent) this.#bytesInFlight -= length;
    }
    this.#sent = Math.max(this.#sent, this.confirmed);
    this.#fillWindow();
  }

  /** Resends the operations if none was confirmed since the last heartbeat. */
  heartbeat() {
    if (this.#link && this.#awaited > this.confirmed) {
      this.#avoidedUntil.set(this.#link, performance.now() + AVOID_STALLED_NODE_MS);
      this.#link = undefined;
      this.chooseLink();
    }
    this.#awaited = this.sequence > this.confirmed ? this.confirmed + 1 : 0;
  }

  /**
   * Prefers the leader, which saves a round trip. Otherwise all workers prefer the same node, because a fence orders
   * only the operations that pass through one node.
   */
  chooseLink() {
    const now = performance.now();
    const rank = (/** @type {Link} */ link) =>
      Math.max(this.#avoidedUntil.get(link) ?? 0, now) - (link.status.leader ? 1 : 0);
    const [link] = this.#cluster.links
      .filter((link) => link.status && !link.isPaused)
      .sort((a, b) => rank(a) - rank(b) || a.node.localeCompare(b.node));
    if (link === this.#link) return;
    this.#link = link;
    this.#sent = this.confirmed;
    this.#bytesInFlight = 0;
    // The oldest frame gets the current confirmation, because a cluster that was restored has no record of this worker.
    const oldest = this.#frames.get(this.confirmed + 1);
    if (oldest) this.#refresh(oldest);
    this.#fillWindow();
  }

  /** @param {Buffer} oldest */
  #refresh(oldest) {
    const [[message, payload]] = new FrameReader().read(oldest);
    const frame = encodeFrame({ ...message, confirmed: this.confirmed }, payload);
    this.unconfirmedBytes += frame.length - oldest.length;
    this.#frames.set(message.sequence, frame);
  }

  #fillWindow() {
    while (
      this.#link &&
      this.#sent < Math.min(this.sequence, this.confirmed + WINDOW_OPERATIONS) &&
      this.#bytesInFlight < WINDOW_BYTES
    ) {
      const frame = this.#frames.get(++this.#sent);
      if (this.#fences.has(this.#sent)) this.#link.sendFence("proposals", this.#fences.get(this.#sent));
      this.#bytesInFlight += frame.length;
      this.#link.send(frame);
    }
  }
}

exports.Producer = Producer;
