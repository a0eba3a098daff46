// One client of this worker. It handles the node's messages about that client in their order.
"use strict";

const { Jobs } = require("../common/jobs");
const { inRootContext, isolate } = require("../common/listeners");
const { StepQueue } = require("../common/step_queue");
const { nextTurn, until } = require("../common/wait");
const { admit } = require("./admission");
const { Binding } = require("./binding");
const { Connection } = require("./connection");

/** @import { Message, Payload } from "../nodes/frame" */
/** @import { Epoch } from "./generations" */

const MOVE_MESSAGES = new Set(["no_successor", "restored", "committed", "aborted"]);
/** How long a node's drain waits for an ack that no handler awaits. The client may never send it. */
const DRAIN_ACK_TIMEOUT_MS = 1000;
const SLOW_CLIENT =
  "a client was disconnected, because it did not read its events fast enough. " +
  "Emit less to it, or raise limits.queue-bytes on the nodes";

class Client {
  /** Sockets by the node's number. @type {Map<number, Binding>} */
  bindings = new Map();
  /** The last socket that began to connect to each namespace. @type {Map<string, Binding>} */
  connecting = new Map();
  /** The sessions with which the client came from another worker. @type {Epoch[]} */
  movedEpochs = [];
  /**
   * This worker's side of a move that is in progress.
   * @type {import("../transfer/arrival").Arrival | import("../transfer/departure").Departure | undefined}
   */
  move;
  jobs = new Jobs();
  /** @type {Connection | undefined} */
  connection;
  /** @type {import("./connection").ClientRequest} */
  request;
  lastEventAt = -Infinity;
  /** True once the client has left this worker. */
  isClosed = false;
  /** True while a timeout runs that a rerun has started. The last worker may have cleared the original. */
  isInRestartedTimeout = false;
  #isAllowed = false;
  #isDenied = false;
  #closeReason = "transport close";
  #steps = new StepQueue();

  /** @param {import("../worker").Worker} worker @param {import("../nodes/link").Link} link @param {number} id */
  constructor(worker, link, id) {
    this.worker = worker;
    this.link = link;
    this.id = id;
    link.clients.set(id, this);
  }

  /**
   * Opens the connection if the program admits it.
   * @param {import("./connection").ClientRequest} request
   * @param {(isAllowed: boolean) => void} done
   */
  open(request, done) {
    const { handshakes, internals } = this.worker;
    const checked = handshakes.take(this.link, request.ticket);
    const connection = (this.connection = new Connection(this, request, checked?.request));
    this.request = request;
    const decide = (/** @type {import("./admission").Refusal | undefined} */ refusal) => {
      this.#isAllowed = !refusal && !this.isClosed;
      this.#isDenied = Boolean(refusal?.isDenial);
      if (this.#isAllowed) internals.openConnection(connection);
      done(this.#isAllowed);
    };
    if (checked) void checked.refusal.then(decide);
    else admit(this.worker, request, connection.request, decide);
  }

  /** Makes later messages wait for a step. @param {Promise<unknown> | void} step */
  blockOn(step) {
    return this.#steps.blockOn(step);
  }

  /** True while messages wait for an earlier step. */
  get isBlocked() {
    return this.#steps.isBlocked;
  }

  /** @param {Message} message @param {Payload} payload */
  receive(message, payload) {
    // A middleware that never finishes must not keep a client that has left.
    if (message.type === "detach" && this.connection && !this.#isAllowed && !this.request.id)
      return this.end("transport close");
    if (MOVE_MESSAGES.has(message.type)) return this.move?.receive(message);
    if (message.type === "no_acks") return this.bindings.get(message.socket)?.stopAwaitingAcks();
    // A handler may wait for an ack while the client arrives and its events wait, or after it has left.
    const acking = message.type === "socket_ack" ? this.bindings.get(message.socket) : undefined;
    if (acking && (acking.hasMoved || this.isClosed)) return acking.receiveAck(payload, message.id);
    this.#steps.run(() => this.#handle(message, payload));
  }

  /** @param {Message} message @param {Payload} [payload] */
  send(message, payload) {
    this.worker.outbox.send(this.link, message, payload);
  }

  /** Makes the client reconnect. @param {string} reason @param {string} [unmovable] Why it could not be moved. */
  close(reason, unmovable) {
    if (this.isClosed || this.move?.isCommitting) return;
    const claims = this.move?.claimSockets();
    this.send({ type: "close", client: this.id, unmovable: unmovable && Buffer.from(unmovable).toString(), claims });
    this.end(reason, unmovable);
  }

  /** Makes a client that cannot be moved reconnect as a new one. @param {string} reason @param {string} unmovable */
  reject(reason, unmovable) {
    if (this.isClosed) return;
    this.forbidRecovery();
    this.close(reason, unmovable);
  }

  /**
   * Makes the client's next connection a new one, because a recovery would skip the middleware and restore the old
   * state.
   * @param {Epoch[]} epochs
   */
  forbidRecovery(epochs = [...this.movedEpochs, ...Array.from(this.bindings.values(), ({ origin }) => origin)]) {
    if (!this.worker.hasRecovery) return;
    for (const binding of this.bindings.values()) binding.saveData();
    for (const epoch of epochs) this.worker.outbox.changeSessionData(epoch, "");
  }

  closeForProgram() {
    const rerun = this.worker.currentRerun();
    if (rerun) rerun.refuse(this, "closed the connection");
    else if (this.isBlocked && this.move)
      this.reject("forced close", "the program closed its connection on the new worker");
    else this.close("forced close");
  }

  /**
   * Ends the client's sockets, which runs their `disconnect` handlers.
   * @param {string} reason
   * @param {string} [unmovable] Why it could not be moved.
   */
  end(reason, unmovable) {
    if (this.isClosed) return;
    if (unmovable) this.worker.settings.warn(`a client reconnects instead of moving, because ${unmovable}`);
    this.forget();
    this.move?.beforeEnd();
    for (const binding of this.bindings.values()) binding.end();
    if (!this.connection) return;
    this.connection.readyState = "closed";
    const emitClose = () => isolate(() => this.connection.emit("close", reason));
    // A rerun that fails must not mute the `disconnect` handlers.
    if (this.worker.currentRerun()) inRootContext(emitClose);
    else emitClose();
  }

  forget() {
    this.isClosed = true;
    this.link.clients.delete(this.id);
  }

  /** @param {Message} message @param {Payload} payload @returns {Promise<unknown> | void} */
  #handle(message, payload) {
    if (this.isClosed) return;
    const binding = this.bindings.get(message.socket);
    switch (message.type) {
      case "connect":
        return this.#connect(message, payload.json);
      case "event":
        this.lastEventAt = performance.now();
        return binding?.receiveEvent(payload, message.id ?? undefined);
      case "socket_ack":
        return binding?.receiveAck(payload, message.id);
      case "rooms":
        return binding?.applyRemoteRooms(message.rooms, message.join);
      case "upgrade":
        return this.connection.markUpgraded();
      case "end":
        if (message.slow) this.worker.settings.warn(SLOW_CLIENT);
        if (!message.reason.includes("namespace")) this.#closeReason = message.reason;
        if (message.reason === "parse error")
          isolate(() => binding?.socket && binding.emitReserved("error", [new Error("invalid packet")]));
        // socket.io drops an event if its socket ends in the same tick.
        return nextTurn().then(() => isolate(() => binding?.close(message.reason)));
      case "detach":
        return this.end(this.#closeReason);
      case "drain":
        return void this.#drain();
    }
  }

  /** @param {Message} message @param {string} auth */
  async #connect({ socket, ns, sid, generation, session, recovered }, auth) {
    // The handshake of a shared connection always succeeds, so a denied client would retry forever without backing off.
    if (this.#isDenied && this.request.shared)
      return this.send({ type: "refuse", socket, retry: false }, { json: '{"message":"Forbidden"}' });
    if (!this.#isAllowed) return this.send({ type: "refuse", socket, retry: true });
    const { bindings, generations, settings } = this.worker;
    const isReplaced = () => generations.isReplaced({ sid, generation });
    // A client may recover before its old connection is known to be lost. That one ends first.
    const previous = bindings.get(sid)?.client;
    if (previous && previous !== this && !isReplaced()) {
      await until(() => !previous.isBlocked || previous.isClosed, settings.stopTimeout);
      previous.close("transport close");
    }
    if (isReplaced()) this.close("transport close");
    if (!this.isClosed) new Binding(this, { id: socket, ns, sid, generation, auth, session, recovered }).connect();
  }

  async #drain() {
    await nextTurn();
    const isAcked = this.jobs.watchCurrent((job) => job.isAck);
    const isDone = this.jobs.watchCurrent((job) => !job.isAck);
    await until(() => this.isClosed || isAcked(), DRAIN_ACK_TIMEOUT_MS);
    await until(() => this.isClosed || isDone());
    this.send({ type: "drained", client: this.id });
  }
}

exports.Client = Client;
