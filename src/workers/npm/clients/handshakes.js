// The handshakes that this worker checks for a node. It keeps each admitted request until its client attaches, so that
// the program's middleware runs only once.
"use strict";

const { after } = require("../common/jobs");
const { encodeFrame } = require("../nodes/frame");
const { admit } = require("./admission");
const { buildRequest } = require("./connection");

/** @import { Link } from "../nodes/link" */
/**
 * @typedef {{
 *   request: ReturnType<typeof buildRequest>,
 *   refusal: Promise<import("./admission").Refusal | undefined>,
 *   isExpired(): boolean,
 * }} Handshake
 */

/** How long a node reserves a handshake for this worker. */
const HANDSHAKE_TTL_MS = 45_000;

class Handshakes {
  /** By link and ticket. @type {WeakMap<Link, Map<number, Handshake>>} */
  #pending = new WeakMap();
  #worker;

  /** @param {import("../worker").Worker} worker */
  constructor(worker) {
    this.#worker = worker;
  }

  /** @param {Link} link @param {number} ticket @param {import("./connection").ClientRequest} first */
  async check(link, ticket, first) {
    const { socket } = link;
    const request = buildRequest(first);
    /** @type {Handshake} */
    const handshake = {
      request,
      refusal: new Promise((resolve) => admit(this.#worker, first, request, resolve)),
      isExpired: after(HANDSHAKE_TTL_MS),
    };
    if (!this.#pending.has(link)) this.#pending.set(link, new Map());
    this.#pending.get(link).set(ticket, handshake);
    const refusal = await handshake.refusal;
    if (refusal) this.take(link, ticket);
    // After an upgrade in place, the node no longer waits. It may also be an older version that rejects this message.
    if (link.isPaused || link.socket !== socket) return;
    link.send(
      encodeFrame({
        type: "handshake_checked",
        id: ticket,
        refusal: refusal && { status: refusal.status, body: refusal.body },
      }),
    );
  }

  /** @param {Link} link @param {number | undefined} ticket */
  take(link, ticket) {
    const handshake = this.#pending.get(link)?.get(ticket);
    this.#pending.get(link)?.delete(ticket);
    return handshake;
  }

  forgetExpired() {
    for (const link of this.#worker.cluster.links) {
      for (const [ticket, { isExpired }] of this.#pending.get(link) ?? []) if (isExpired()) this.take(link, ticket);
    }
  }
}

exports.Handshakes = Handshakes;
