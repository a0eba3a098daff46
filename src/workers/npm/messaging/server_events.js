// The events of `serverSideEmit`. One node relays each event. If that node is lost, the sender repeats the event
// through another one, and the receivers recognize a duplicate by its serial number.
"use strict";

const { after } = require("../common/jobs");
const { within } = require("../common/wait");
const { encodeFrame } = require("../nodes/frame");
const { REQUEST_TIMEOUT_MS } = require("./outbox");

/** @import { Message, Payload } from "../nodes/frame" */
/** @import { Link } from "../nodes/link" */
/** @typedef {{ isExpired(): boolean, ack?: Payload, replyTo?: { link: Link, id: number } }} Delivery */

/** How long a receiver remembers an event and its ack. A sender has given up on two nodes by then. */
const DELIVERY_TTL_MS = 35_000;
const SENDERS_MAX = 1024;
/** A node that responds within this time is not the reason for a missing ack. */
const RESPONSIVE_NODE_MS = 1000;

/** True if an event may be sent through this node and through another one. @param {Link} link */
function deduplicates({ status }) {
  return status.workers.every((worker) => worker.deduplicates || worker.emit_only);
}

class ServerEvents {
  #serial = 0;
  /**
   * By sender: its recent events, and the highest serial number that has expired.
   * @type {Map<number, { recent: Map<number, Delivery>, expired: number }>}
   */
  #received = new Map();
  /** The events that their node has not confirmed, oldest first. @type {Set<{ link: Link, isOverdue(): boolean }>} */
  #unconfirmed = new Set();
  #worker;

  /** @param {import("../worker").Worker} worker */
  constructor(worker) {
    this.#worker = worker;
  }

  /**
   * @param {string} ns
   * @param {unknown[]} args
   * @param {(error: Error | null, responses: unknown[]) => void} [callback]
   */
  send(ns, args, callback) {
    const worker = this.#worker;
    const { internals, outbox, settings } = worker;
    const message = { type: "server_event", ns, calls: outbox.awaitCalls(), serial: ++this.#serial };
    const { json, attachments } = internals.encode(args);
    // The program may reuse its buffers before a retry.
    const payload = { json, attachments: attachments.map((bytes) => Buffer.from(bytes)) };
    /** @type {Link[]} */
    const tried = [];
    /** @type {unknown[]} */
    let responses = [];
    const finish = (/** @type {number} */ missing) => {
      if (!callback) return;
      worker.unfinished--;
      process.nextTick(
        callback,
        missing > 0 ? new Error(`timeout reached: missing ${missing} responses`) : null,
        responses,
      );
    };
    const attempt = () => {
      // An event queues behind those that a silent node holds, so that all are repeated in order.
      const [oldest] = this.#unconfirmed;
      const link = tried.length === 0 && oldest?.isOverdue() ? oldest.link : outbox.chooseRelay(tried);
      if (!link || (tried.length > 0 && ![...tried, link].every(deduplicates))) {
        if (!worker.isStopping)
          settings.warn("serverSideEmit may have missed other workers, because a node is unreachable");
        return finish(0);
      }
      tried.push(link);
      responses = [];
      const outcome = callback
        ? this.#relayWithAcks(link, message, payload, responses)
        : this.#relay(link, message, payload);
      void outcome.then((missing) => (missing === undefined ? outbox.enqueue(attempt) : finish(missing)));
    };
    // An oversized event throws here, in the caller.
    encodeFrame(message, payload);
    if (callback) worker.unfinished++;
    outbox.enqueue(attempt);
  }

  /** @param {Link} link @param {Message} message @param {Payload} payload */
  receive(link, { ns, worker: sender, id, serial }, payload) {
    const { internals, outbox } = this.#worker;
    const history = this.#historyOf(sender);
    const known = history.recent.get(serial);
    const delivery = known ?? { isExpired: after(DELIVERY_TTL_MS) };
    const reply = () =>
      outbox.send(delivery.replyTo.link, { type: "server_ack", worker: sender, id: delivery.replyTo.id }, delivery.ack);
    // The sender waits only for its latest attempt, which has the highest id.
    if (id > (delivery.replyTo?.id ?? 0)) delivery.replyTo = { link, id };
    if (known?.ack) reply();
    if (known || (serial && serial <= history.expired)) return;
    if (serial) history.recent.set(serial, delivery);
    const sendAck = (/** @type {unknown[]} */ values) => {
      delivery.ack = internals.encode(values);
      reply();
    };
    deliver(this.#worker, ns, payload, id === null ? undefined : sendAck);
  }

  forgetExpired() {
    for (const [sender, history] of this.#received) {
      for (const [serial, { isExpired }] of history.recent) {
        if (!isExpired()) break;
        history.recent.delete(serial);
        history.expired = Math.max(history.expired, serial);
      }
      if (history.recent.size === 0 && this.#received.size > SENDERS_MAX) this.#received.delete(sender);
    }
  }

  /** @param {number} sender */
  #historyOf(sender) {
    if (!this.#received.has(sender)) this.#received.set(sender, { recent: new Map(), expired: 0 });
    return this.#received.get(sender);
  }

  /**
   * Resolves to 0, or to undefined if the node is lost.
   * @param {Link} link
   * @param {Message} message
   * @param {Payload} payload
   */
  async #relay(link, message, payload) {
    this.#worker.outbox.sendNow(link, message, payload);
    const event = { link, isOverdue: after(RESPONSIVE_NODE_MS) };
    this.#unconfirmed.add(event);
    if (await this.#responds(link)) {
      this.#unconfirmed.delete(event);
      return 0;
    }
    this.#unconfirmed.clear();
    return undefined;
  }

  /**
   * Resolves to the number of workers that did not ack in time, or to undefined if the node is lost.
   * @param {Link} link @param {Message} message @param {Payload} payload @param {unknown[]} responses
   */
  async #relayWithAcks(link, message, payload, responses) {
    const { ackListeners, outbox } = this.#worker;
    const id = outbox.nextId();
    let missing = 0;
    const complete = new Promise((resolve) => {
      ackListeners.set(id, (values) => {
        responses.push(...values);
        if (--missing === 0) resolve(true);
      });
    });
    try {
      const count = await outbox.queryNow(link, { ...message, id }, payload);
      if (count === undefined) return undefined;
      missing += count;
      while (missing > 0 && !(await within(complete, REQUEST_TIMEOUT_MS))) {
        const wasSlow = after(RESPONSIVE_NODE_MS);
        if (!(await this.#responds(link))) return undefined;
        if (!wasSlow()) break;
      }
      return missing;
    } finally {
      ackListeners.delete(id);
    }
  }

  /** @param {Link} link */
  async #responds(link) {
    return (await this.#worker.outbox.queryNow(link, { type: "sync" })) !== undefined;
  }
}

/**
 * A node counts every worker as a receiver. One that the Redis adapter would not count acks at once, without a value:
 * it lacks the namespace, or it is still starting and has no listener yet.
 * @param {import("../worker").Worker} worker
 * @param {string} ns
 * @param {Payload} payload
 * @param {(values: unknown[]) => void} [send] Sends the ack.
 */
function deliver(worker, ns, payload, send) {
  const { internals, settings } = worker;
  const [nsp, args] = [internals.namespace(ns), internals.decode(payload, "ACK")];
  if (!args) return settings.warn("a serverSideEmit event was dropped, because socket.io's parser rejected it");
  if (!send) return nsp && internals.deliverServerEvent(nsp, args);
  const hasListener = nsp?.listenerCount(args[0]) > 0;
  if (!nsp || (!hasListener && !worker.isReady)) return send([]);
  if (!hasListener) return;

  // A stop waits for the ack, but no longer than the sender does.
  let [isAcked, isAwaited] = [false, true];
  const stopWaiting = () => {
    if (isAwaited) worker.unfinished--;
    isAwaited = false;
    clearTimeout(timer);
  };
  const timer = setTimeout(stopWaiting, REQUEST_TIMEOUT_MS).unref();
  const ack = (/** @type {unknown} */ response) => {
    if (!isAcked) send([response]);
    isAcked = true;
    stopWaiting();
  };
  worker.unfinished++;
  internals.deliverServerEvent(nsp, [...args, ack]);
}

exports.ServerEvents = ServerEvents;
