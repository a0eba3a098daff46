// Keeps all output of the worker in one order. JavaScript does not await an emit, so
// `a.join(room); io.to(room).emit(…)` has to work whichever nodes hold the sockets.
//
// A message for a node waits there for the worker's earlier operations in the log. A step that needs the nodes'
// responses blocks all later ones, except for the joins and leaves that cannot affect them.
//
// Another worker may have joined a room and then signalled this process, faster than its join reaches the node. A
// message that selects sockets therefore follows a *fence*, at which the node waits for the other workers' changes.
"use strict";

const { StepQueue } = require("../common/step_queue");
const { until, within } = require("../common/wait");
const { encodeFrame } = require("../nodes/frame");
const { HeldRooms } = require("./held_rooms");
const { Producer } = require("./producer");
const { Removals } = require("./removals");

/** @import { Message, Payload } from "../nodes/frame" */
/** @import { Epoch } from "../clients/generations" */
/** @import { Fence, Link } from "../nodes/link" */
/** @typedef {Link | "all"} Target */
/**
 * `own` has the sockets that the caller has handled itself.
 * @typedef {{ ns: string, rooms: string[], except: string[], own?: Epoch[] }} Selection
 */

const REQUEST_TIMEOUT_MS = 5000;
/**
 * How long a call waits for a node that keeps its link but does not respond, such as one that is cut off from the log.
 */
const STALLED_NODE_MS = 15_000;
/** Largest operation that the log takes, and the size that it adds to each name of a room. */
const OPERATION_BYTES_MAX = 1_040_000;
const ROOM_OVERHEAD_BYTES = 32;
/** Time for which an event for the other workers waits for a node that hangs. */
const CALL_TIMEOUT_MS = 1000;
const UNCONFIRMED_BYTES_MAX = 256 << 20;

/** @param {string[]} rooms */
const roomBytes = (rooms) => rooms.reduce((sum, room) => sum + ROOM_OVERHEAD_BYTES + Buffer.byteLength(room), 0);

class Outbox {
  /** True if broadcasts go through the log, because this worker or another one has recovery. */
  usesLog = false;
  /** True while the synchronous part of a listener for a client's event runs. */
  isInClientEvent = false;
  /** True if a socket has connected, joined or left in this turn of the event loop. */
  #hasChangedRooms = false;
  /** Sockets whose data may have changed. It is saved before the next output. @type {Set<{ saveData(): void }>} */
  #dirty = new Set();
  #steps = new StepQueue();
  #heldRooms = new HeldRooms();
  /** Number of joins and leaves that wait in the queue of steps, because they concern a held room. */
  #waitingRoomChanges = 0;
  #isExiting = false;
  #isRepeated = false;
  #lastId = 0;
  /** Number of calls that have selected sockets of other workers, and how many of them were awaited. */
  #calls = 0;
  #awaitedCalls = 0;
  #cluster;

  /** @param {import("../nodes/cluster").Cluster} cluster */
  constructor(cluster) {
    this.#cluster = cluster;
    this.producer = new Producer(cluster);
    this.removals = new Removals(this.producer);
  }

  nextId() {
    return ++this.#lastId;
  }

  /** @param {{ saveData(): void }} binding */
  markDirty(binding) {
    if (this.#dirty.size === 0) setImmediate(() => this.#saveData());
    this.#dirty.add(binding);
  }

  /**
   * Runs a step after the earlier ones. If it returns a promise, later ones wait for that.
   * @param {() => Promise<unknown> | void} step
   * @param {Selection} [to] The sockets that the step selects.
   */
  enqueue(step, to) {
    this.#saveData();
    const runsAtOnce = !this.#steps.isBlocked;
    this.#steps.run(to && this.usesLog ? this.#heldRooms.holdFor([...to.rooms, ...to.except], step) : step);
    if (runsAtOnce && this.#isExiting) this.flushLinks();
  }

  /** @param {Target} link @param {Message} message @param {Payload} [payload] */
  send(link, message, payload) {
    const frame = encodeFrame(message, payload);
    this.enqueue(() => this.#write(link, frame), message.to);
  }

  /**
   * Resolves to the responses. A node whose link is closed first gives none.
   * @param {Target} link @param {Message} message @param {Payload} [payload]
   * @returns {Promise<any[]>}
   */
  request(link, message, payload) {
    return new Promise((resolve) =>
      this.enqueue(
        () =>
          resolve(
            Promise.all(this.#request(link, message, payload)).then((all) => all.filter((one) => one !== undefined)),
          ),
        message.to,
      ),
    );
  }

  /**
   * A direct reaction to a client's event is too common to pay for a fence, and rarely follows a signal. It needs one
   * after a join: of two sockets that join at once and announce it, one must hear of the other.
   */
  get needsFence() {
    return !this.isInClientEvent || this.#hasChangedRooms;
  }

  /**
   * Makes the nodes handle later messages after the changes that other workers have made in a namespace so far.
   * @param {string} ns
   */
  fence(ns) {
    const fence = { ns, emittedAt: performance.now() };
    this.enqueue(() => this.#sendFences(fence));
  }

  /**
   * Acks a node's probe after all output so far, including changes of `socket.data`. That output may wait for a call,
   * and the call for the very fence that the probe serves. A partial ack then confirms the joins and leaves.
   * @param {Link} link
   * @param {Message} ack
   * @param {boolean} hasRecovery True if joins and leaves overtake other output.
   */
  ackProbe(link, ack, hasRecovery) {
    const send = (/** @type {boolean} */ partial) =>
      this.sendNow(link, { ...ack, partial, last_change: this.producer.lastChange }, { json: "[]" });
    if (this.#steps.isBlocked && hasRecovery && this.#waitingRoomChanges === 0 && link.knowsFences) send(true);
    this.enqueue(() => send(false));
  }

  /** Records that a socket has connected, joined or left. Returns true for the first such change of this turn. */
  recordRoomChange() {
    if (this.#hasChangedRooms) return false;
    setImmediate(() => (this.#hasChangedRooms = false));
    return (this.#hasChangedRooms = true);
  }

  flushLinks() {
    for (const link of this.#cluster.links) link.flush();
  }

  /**
   * Bypasses the queue of steps. Resolves to undefined if the node is lost or stalled.
   * @param {Link} link
   * @param {Message} message
   * @param {Payload} [payload]
   */
  queryNow(link, message, payload) {
    return within(this.#request(link, message, payload)[0], STALLED_NODE_MS);
  }

  /** Bypasses the queue of steps. @param {Link} link @param {Message} message @param {Payload} payload */
  sendNow(link, message, payload) {
    this.#write(link, encodeFrame(message, payload));
  }

  /**
   * The link that carries events to the other workers. A node that is about to stop would not return their acks.
   * @param {Link[]} excluded
   */
  chooseRelay(excluded) {
    const links = this.#cluster.links.filter((link) => link.status && !excluded.includes(link));
    const mostWorkers = Math.max(...links.map(({ status }) => status.workers.length));
    const best = links.filter(({ status }) => status.workers.length === mostWorkers);
    return best.find(({ status }) => !status.stopping) ?? best[0];
  }

  /** Waits until the nodes have handled all earlier output. @param {number} timeoutMs */
  sync(timeoutMs) {
    return within(this.request("all", { type: "sync" }), timeoutMs);
  }

  /**
   * Writes this and all later output at once, because the process is about to exit. Returns false if some of it has to
   * wait.
   */
  flushNow() {
    const { links } = this.#cluster;
    this.#isExiting = true;
    this.#saveData();
    this.flushLinks();
    return !this.#steps.isBlocked && this.producer.hasSentAll && links.every((link) => link.isFlushed);
  }

  /** Overtakes waiting output, so that other workers' emits need not wait for that. @param {string} session */
  openSession(session) {
    this.producer.propose({ type: "open" }, { json: session });
  }

  /** @param {Selection} to @param {Payload} payload @param {{ volatile: boolean, isFenced: boolean }} options */
  broadcast(to, payload, { volatile, isFenced }) {
    if (this.producer.unconfirmedBytes > UNCONFIRMED_BYTES_MAX) {
      throw new Error(
        "moim: 256 MiB of events are waiting for the cluster, so no more can be emitted. See moim status",
      );
    }
    const fence = isFenced ? { ns: to.ns, emittedAt: performance.now() } : undefined;
    this.enqueue(() => {
      if (volatile || !this.usesLog) {
        if (fence) this.#sendFences(fence);
        return this.#write("all", encodeFrame({ type: "broadcast", to, volatile }, payload));
      }
      const names = roomBytes(to.rooms) + roomBytes(to.except);
      const bytes = payload.attachments.reduce((sum, one) => sum + one.length, names + Buffer.byteLength(payload.json));
      if (bytes <= OPERATION_BYTES_MAX) return this.producer.propose({ type: "broadcast", to }, payload, fence);
      // The log gets an empty placeholder, so that a client which misses the event does not count as recovered.
      const placeholderTo = names <= OPERATION_BYTES_MAX ? to : { ...to, rooms: [], except: [] };
      this.producer.propose({ type: "broadcast", to: placeholderTo }, undefined, fence);
      this.#write("all", encodeFrame({ type: "broadcast", to, offset: true }, payload));
      return within(Promise.all(this.#request("all", { type: "sync" })), REQUEST_TIMEOUT_MS);
    }, to);
  }

  /** An empty text makes the next recovery fail. @param {Epoch} epoch @param {string} data */
  changeSessionData({ sid, generation }, data) {
    this.enqueue(() => this.producer.propose({ type: "data", sid, generation }, { json: data }));
    if (!data) this.#recordRemoval({ sid, generation });
  }

  /**
   * Changes the rooms of a socket that has a session. This overtakes waiting output that concerns other rooms, because
   * other workers' emits wait for it.
   * @param {Link} link
   * @param {Epoch} epoch
   * @param {string[]} rooms
   * @param {boolean} join
   */
  changeSessionRooms(link, epoch, rooms, join) {
    // A node that is being upgraded could not replay the events of a room that was left meanwhile.
    const isHeld = (/** @type {string} */ room) => this.#heldRooms.has(room) || (!join && link.isPaused);
    const [held, free] = [rooms.filter(isHeld), rooms.filter((room) => !isHeld(room))];
    const recordsRemoval = !join && !this.#isRepeated;
    const propose = (/** @type {string[]} */ names) => {
      this.#proposeRooms(epoch, names, join);
      if (recordsRemoval) this.removals.record(epoch);
    };
    this.#saveData();
    if (free.length > 0) propose(free);
    if (this.#isExiting) this.flushLinks();
    if (held.length === 0) return;
    this.#waitingRoomChanges++;
    if (!join) this.enqueue(() => (link.isPaused ? until(() => !link.isPaused, REQUEST_TIMEOUT_MS) : undefined));
    this.enqueue(
      this.#heldRooms.holdFor(held, () => {
        this.#waitingRoomChanges--;
        propose(held);
      }),
    );
  }

  /**
   * Changes own sockets in a way that a call to the nodes will repeat. Its removals cannot be late.
   * @param {() => void} change
   */
  beforeRepeating(change) {
    const wasRepeated = this.#isRepeated;
    this.#isRepeated = true;
    try {
      change();
    } finally {
      this.#isRepeated = wasRepeated;
    }
  }

  /**
   * Changes the rooms of other workers' sockets.
   * @param {Selection} to
   * @param {string[]} rooms
   * @param {boolean} join
   */
  changeRooms(to, rooms, join) {
    const call = ++this.#calls;
    if (this.needsFence) this.fence(to.ns);
    this.enqueue(() => {
      const changes = this.#request("all", { type: "change_rooms", to, rooms, join, call, epochs: true }).map(
        async (response) => {
          // A node of a released version lists only sids.
          for (const session of (await response) ?? [])
            this.#proposeRooms(typeof session === "string" ? { sid: session } : session, rooms, join);
        },
      );
      return this.usesLog ? within(Promise.all(changes), REQUEST_TIMEOUT_MS) : undefined;
    }, to);
  }

  /** @param {Selection} to @param {boolean} close */
  disconnectSockets(to, close) {
    if (this.needsFence) this.fence(to.ns);
    this.send("all", { type: "disconnect_sockets", to, close, call: ++this.#calls });
  }

  /**
   * Makes later output wait until every node has applied the calls so far, and returns their number. An event for the
   * other workers needs that: it takes only one link, and a call must not select a socket that has joined a room at
   * this event.
   */
  awaitCalls() {
    if (this.#awaitedCalls < this.#calls)
      this.enqueue(() => within(Promise.all(this.#request("all", { type: "sync" })), CALL_TIMEOUT_MS));
    return (this.#awaitedCalls = this.#calls);
  }

  /** @param {Epoch} epoch */
  #recordRemoval(epoch) {
    if (!this.#isRepeated) this.enqueue(() => this.removals.record(epoch));
  }

  /** @param {Epoch} epoch @param {string[]} rooms @param {boolean} join */
  #proposeRooms({ sid, generation }, rooms, join) {
    const batches = roomBytes(rooms) <= OPERATION_BYTES_MAX ? [rooms] : rooms.map((room) => [room]);
    for (const rooms of batches) this.producer.propose({ type: "rooms", sid, generation, rooms, join });
  }

  /** @param {Fence} fence */
  #sendFences(fence) {
    for (const link of this.#cluster.links) link.sendFence("messages", fence, this.producer.sequence);
  }

  /** @param {Target} target */
  #linksOf(target) {
    return target === "all" ? this.#cluster.links : [target];
  }

  /** @param {Target} link @param {Buffer} frame */
  #write(link, frame) {
    for (const each of this.#linksOf(link)) each.send(frame, this.producer.sequence);
  }

  /** @param {Target} link @param {Message} message @param {Payload} [payload] */
  #request(link, message, payload) {
    const id = message.id ?? this.nextId();
    this.#write(link, encodeFrame({ ...message, id }, payload));
    return this.#linksOf(link).map((each) => each.response(id));
  }

  #saveData() {
    if (this.#dirty.size === 0) return;
    const dirty = this.#dirty;
    this.#dirty = new Set();
    for (const binding of dirty) binding.saveData();
  }
}

exports.Outbox = Outbox;
exports.REQUEST_TIMEOUT_MS = REQUEST_TIMEOUT_MS;
