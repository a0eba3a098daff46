// The link to one node. It outlives its connection while the node is upgraded in place.
"use strict";

const { isolate } = require("../common/listeners");
const { FrameReader, encodeFrame } = require("./frame");
const { inbox } = require("./inbox");

/** @import { Message, Payload } from "./frame" */
/**
 * @typedef {{
 *   nodes: { id: string, address: string, live: boolean }[],
 *   leader: boolean,
 *   stopping?: boolean,
 *   workers: {
 *     id: number,
 *     emit_only: boolean,
 *     recovery: boolean,
 *     move_version: string | null,
 *     handover_version?: string | null,
 *     successor?: boolean,
 *     deduplicates?: boolean,
 *   }[],
 * }} NodeStatus
 */
/** @typedef {"proposals" | "messages"} Lane */
/** @typedef {{ ns: string, emittedAt: number }} Fence */
/**
 * @typedef {{
 *   onMessage(link: Link, message: Message, payload: Payload): void,
 *   onClose(link: Link, why: string): void,
 * }} LinkListener
 */

const UNSENT_BYTES_MAX = 256 << 20;
const TLS_RECORD_BYTES = 16 << 10;
/**
 * Bytes in the inbox at which a link is no longer read. Further events wait on the node, within its limits
 * (backpressure).
 */
const UNHANDLED_BYTES_MAX = 1 << 20;
/**
 * Heartbeats without a message after which a node counts as dead. They are counted, because a blocked event loop hears
 * nothing.
 */
const SILENT_HEARTBEATS_MAX = 10;
const PAUSED_HEARTBEATS_MAX = 30;
/** Time without a heartbeat after which a node gives this worker up. */
const WORKER_SILENCE_MS = 20_000;
/** Emits to one namespace within this time share a fence. No signal from another process is faster. */
const SHARED_FENCE_MS = 0.05;

class Link {
  /** @type {import("node:net").Socket | undefined} */
  socket;
  /** @type {NodeStatus | undefined} */
  status;
  /** @type {Map<number, import("../clients/client").Client>} */
  clients = new Map();
  /**
   * The clients that a stop in progress has released. They can still ack.
   * @type {Map<number, import("../clients/client").Client>}
   */
  releasedClients = new Map();
  /** True if the node knows the messages of a move in two phases. */
  knowsCommit = false;
  /** True if the node can wait for the other workers' changes. */
  knowsFences = false;
  /** True if another worker can take this node's clients in two phases. */
  hasSuccessor = false;
  isPaused = false;
  isClosed = false;
  /** @type {Buffer[]} */
  #frames = [];
  #bytes = 0;
  #lastWriteBytes = 0;
  #unhandledBytes = 0;
  #barrier = 0;
  /** Each lane's last fence among the unsent frames. @type {Map<Lane, Fence>} */
  #unsentFences = new Map();
  #silence = 0;
  #heartbeatAt = performance.now();
  /** @type {Map<number, (result: any) => void>} */
  #requests = new Map();
  #listener;

  /** @param {string} node @param {string} origin @param {LinkListener} listener */
  constructor(node, origin, listener) {
    this.node = node;
    this.origin = origin;
    this.#listener = listener;
  }

  /** @param {import("node:net").Socket} socket @param {Message} hello */
  connect(socket, hello) {
    const reader = new FrameReader();
    let why = "the node has closed it";
    this.socket = socket.setNoDelay(true).setTimeout(0);
    socket.on("error", (error) => (why = error.message));
    socket.on("end", () => socket.destroy());
    socket.on("close", () => {
      this.socket = undefined;
      inbox.push(() => this.isPaused || this.close(why));
    });
    socket.on("data", (/** @type {Buffer} */ chunk) => {
      this.#silence = 0;
      try {
        this.#enqueue(reader.read(chunk), chunk.length);
      } catch {
        this.close("the node has sent a malformed frame");
      }
    });
    socket.write(encodeFrame({ ...hello, resume: this.isPaused }));
  }

  /**
   * Queues a frame. The node handles it after it has played this worker's operation number `after`.
   * @param {Buffer} frame
   */
  send(frame, after = 0) {
    if (after > this.#barrier) {
      this.#barrier = after;
      this.send(encodeFrame({ type: "barrier", sequence: after }));
    }
    if (this.isClosed) return;
    if (this.#frames.push(frame) === 1) setImmediate(() => this.flush());
    this.#bytes += frame.length;
  }

  /**
   * Makes the node handle later frames after the changes that other workers have made so far.
   * @param {Lane} lane
   * @param {Fence} fence
   */
  sendFence(lane, fence, after = 0) {
    const { ns, emittedAt } = fence;
    const last = this.#unsentFences.get(lane);
    if (!this.knowsFences || (last?.ns === ns && emittedAt - last.emittedAt < SHARED_FENCE_MS)) return;
    this.#unsentFences.set(lane, fence);
    this.send(encodeFrame({ type: "barrier", sequence: 0, fence: lane, clock_ms: emittedAt, ns }), after);
  }

  /**
   * Resolves to the response, or to undefined if the link is closed first.
   * @param {number} id
   * @returns {Promise<any>}
   */
  response(id) {
    return new Promise((resolve) => (this.isClosed ? resolve(undefined) : this.#requests.set(id, resolve)));
  }

  /** True if the operating system has all frames. */
  get isFlushed() {
    const pending = this.socket?.writableLength ?? 0;
    // TLS writes one record at once unless an earlier write is pending, but reports that only in a later turn.
    const isOneRecord =
      pending === this.#lastWriteBytes && pending <= TLS_RECORD_BYTES && "encrypted" in Object(this.socket);
    return this.#frames.length === 0 && (pending === 0 || isOneRecord);
  }

  flush() {
    if (this.isPaused || this.isClosed || !this.socket || this.#frames.length === 0) return;
    this.socket.write(this.#frames.length === 1 ? this.#frames[0] : Buffer.concat(this.#frames, this.#bytes));
    this.#lastWriteBytes = this.#bytes;
    this.#frames = [];
    this.#bytes = 0;
    this.#unsentFences.clear();
  }

  /** Confirms a pause. Later frames wait for the node's next process. @param {number} after */
  pause(after) {
    this.send(encodeFrame({ type: "paused" }), after);
    this.flush();
    this.isPaused = true;
  }

  /** @param {Message} message */
  heartbeat(message) {
    this.#closeIfStalled();
    this.#heartbeatAt = performance.now();
    if (++this.#silence > (this.isPaused ? PAUSED_HEARTBEATS_MAX : SILENT_HEARTBEATS_MAX))
      this.close("the node stopped sending heartbeats");
    if (this.#bytes + (this.socket?.writableLength ?? 0) > UNSENT_BYTES_MAX) this.close("the node reads too slowly");
    this.send(encodeFrame({ ...message, clock_ms: this.#heartbeatAt }));
  }

  /** @param {string} why */
  close(why) {
    if (this.isClosed) return;
    this.isClosed = true;
    this.isPaused = false;
    this.#frames = [];
    this.socket?.destroy();
    for (const resolve of this.#requests.values()) resolve(undefined);
    this.#listener.onClose(this, why);
  }

  /** @param {[Message, Payload][]} frames @param {number} bytes */
  #enqueue(frames, bytes) {
    for (const [message, payload] of frames) {
      const receive = () => this.#receive(message, payload);
      if (message.type === "replaced") isolate(receive);
      else inbox.push(receive);
    }
    if ((this.#unhandledBytes += bytes) > UNHANDLED_BYTES_MAX) this.socket?.pause();
    inbox.push(() => (this.#unhandledBytes -= bytes) <= UNHANDLED_BYTES_MAX && this.socket?.resume());
  }

  /** Drops the events that have waited in the connection, because their clients have another worker by now. */
  #closeIfStalled() {
    if (performance.now() - this.#heartbeatAt > WORKER_SILENCE_MS)
      this.close("this process was blocked for more than 20 s");
  }

  /** @param {Message} message @param {Payload} payload */
  #receive(message, payload) {
    this.#silence = 0;
    this.#closeIfStalled();
    if (this.isClosed) return;
    if (message.type === "response") {
      this.#requests.get(message.id)?.(JSON.parse(payload.json));
      this.#requests.delete(message.id);
      return;
    }
    if (message.type === "welcome" && this.isPaused) {
      if (!message.resumed) return this.close("the node was restarted");
      this.isPaused = false;
      this.flush();
    }
    this.#listener.onMessage(this, message, payload);
  }
}

exports.Link = Link;
