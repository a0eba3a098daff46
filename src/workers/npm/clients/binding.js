// Binds one of the program's sockets to its counterpart on a node.
"use strict";

const { after, quote } = require("../common/jobs");
const { emitEvent } = require("../common/listeners");
const { canonicalName, decodeRoom, encodeRooms, objectNames } = require("../common/rooms");
const { deserialize, encodeData, tryJson } = require("../common/values");
const { Dispatch } = require("./dispatch");
const { SocketRelease } = require("./socket_release");

/** @import { Message, Payload } from "../nodes/frame" */
/** @import { PromiseWatch } from "../common/promise_watch" */
/**
 * @typedef {object} SocketOrigin
 * @property {number} id
 * @property {string} ns
 * @property {string} sid
 * @property {number} [generation] The generation with which this connection got the session.
 * @property {string} auth
 * @property {string} [session] Opens the session of a new socket.
 * @property {{ rooms: string[], data: string }} [recovered]
 * @property {() => void} [restore] Gives a moved socket its state.
 */

const DATA_BYTES_MAX = 256 << 10;
const SMALL_DATA_CHARS = 4096;
/**
 * Time for which a new socket counts as busy. Its `connection` handler may have begun work without returning a promise.
 */
const NEW_SOCKET_BUSY_MS = 1000;
const EXPIRY_ADVICE = ". If its token has expired, keep the user in socket.data, and skip the check if socket.moved";
const CLEAN_UP_EVENTS = new Set(["disconnecting", "disconnect", "onRelease"]);

class Binding {
  /**
   * A socket is *leaving* from its snapshot until the commit of its move, and *released* after that.
   * @type {"connecting" | "restoring" | "connected" | "leaving" | "released" | "ended"}
   */
  phase;
  /** @type {import("socket.io").Socket} */
  socket;
  /** The rooms that the node has, in their encoding. @type {Set<string>} */
  rooms;
  /** The value of `socket.data`. @type {unknown} */
  data = {};
  /** The encoding of `socket.data` that the cluster has. */
  savedData = "{}";
  /** True while the node is not told of joins and leaves, because the set-up may still be refused. */
  defersRooms;
  /** True once the socket has passed its middleware. */
  hasConnected = false;
  release = new SocketRelease(this);
  /** The outcome of the event that is being delivered. @type {import("../move/recording").Outcome | undefined} */
  #outcome;
  #isApplyingRemote = false;
  #canAck = true;
  #connectJob;
  /** @type {PromiseWatch | undefined} */
  #lastPromise;

  /** @param {import("./client").Client} client @param {SocketOrigin} origin */
  constructor(client, origin) {
    this.client = client;
    this.worker = client.worker;
    this.origin = origin;
    this.hasMoved = Boolean(origin.restore);
    this.phase = this.hasMoved ? "restoring" : "connecting";
    this.defersRooms = !this.hasMoved;
    this.rooms = new Set(origin.recovered?.rooms ?? [origin.sid]);
    this.guard = this.worker.method?.guard?.(this);
    this.#connectJob = client.jobs.begin("connection", "was still in its middleware", () => this.phase === "ended");
    client.bindings.set(origin.id, this);
    this.worker.bindings.set(origin.sid, this);
  }

  get isInLiveSetUp() {
    return this.phase === "restoring" && Boolean(this.worker.rules.hasLiveSetUp);
  }

  /** True while the socket repeats what the old worker has done, or still does. */
  get isReplaying() {
    return this.phase === "restoring" || Boolean(this.client.move?.isTentative);
  }

  /** True if the socket's client has recovered on this worker. The adapter would take the two sockets for one. */
  get hasSuccessor() {
    return (this.worker.bindings.get(this.origin.sid) ?? this) !== this;
  }

  get hasDisconnectHandlers() {
    return this.socket.listenerCount("disconnect") + this.socket.listenerCount("disconnecting") > 0;
  }

  connect() {
    const { ns, auth } = this.origin;
    this.client.connecting.set(ns, this);
    this.client.connection.emit("data", `0${ns},${auth}`);
  }

  /** @param {import("socket.io").Socket} socket */
  bind(socket) {
    const { sid, recovered, restore } = this.origin;
    const touch = () => this.worker.outbox.markDirty(this);
    this.socket = socket;
    if (this.phase === "ended") return;
    Object.assign(socket, { id: sid, recovered: Boolean(recovered) });
    // A read counts too, because `socket.data.name = …` only calls the getter.
    Object.defineProperty(socket, "data", {
      get: () => {
        touch();
        return this.data;
      },
      set: (data) => {
        touch();
        this.data = data;
      },
    });
    if (recovered) {
      this.data = deserialize((this.savedData = recovered.data));
      socket.join([sid, ...recovered.rooms.map(decodeRoom)]);
    }
    restore?.();
  }

  accept() {
    const { socket, worker, origin } = this;
    this.hasConnected = true;
    if (this.phase !== "connecting") {
      this.client.jobs.delete(this.#connectJob);
      // The saved properties replace those of the middleware, which may have drawn a new random id.
      return void origin.restore?.();
    }
    if (socket.id !== origin.sid) {
      worker.settings.warn(
        "a client was refused, because a middleware changed socket.id. Join a room with that name instead",
      );
      this.refuse({ message: "server error" });
      return void process.nextTick(() => worker.internals.closeSocket(socket, "forced close"));
    }
    const accept = () => this.#send({ type: "accept", recovery: worker.hasRecovery });
    this.#connectJob.isOver = after(NEW_SOCKET_BUSY_MS);
    // With recovery, the client learns its pid only when the log has the rooms and the data that the middleware gave
    // it.
    if (!worker.hasRecovery) accept();
    else if (origin.session) worker.outbox.openSession(origin.session);
    origin.session = origin.recovered = undefined;
    this.phase = "connected";
    worker.outbox.recordRoomChange();
    this.saveData();
    this.sendDeferredRooms([origin.sid]);
    this.#send({ type: "describe", handshake: tryJson(socket.handshake) ?? "{}" });
    if (worker.hasRecovery) accept();
  }

  /**
   * Tells the node of the joins and leaves so far, and of all later ones.
   * @param {string[]} further Rooms that the socket is about to join.
   */
  sendDeferredRooms(further = []) {
    const rooms = new Set([...further, ...encodeRooms(this.socket.rooms)]);
    this.defersRooms = false;
    this.#sendRooms(
      [...rooms].filter((room) => !this.rooms.has(room)),
      true,
    );
    this.#sendRooms(
      [...this.rooms].filter((room) => !rooms.has(canonicalName(room))),
      false,
    );
  }

  /** @param {{ message: string, data?: unknown }} error */
  refuse(error) {
    if (this.phase === "restoring")
      return this.client.reject(
        "transport close",
        "a middleware refused it on the new worker: " +
          `${quote(error.message)}${error.message === "Invalid namespace" ? "" : EXPIRY_ADVICE}`,
      );
    this.#send({ type: "refuse", retry: false }, { json: JSON.stringify(error) });
    this.end();
  }

  /** Returns true if the socket has to end here too. @param {boolean} close */
  disconnect(close) {
    const rerun = this.worker.currentRerun();
    if (rerun) {
      rerun.refuse(this.client, "disconnected it");
      return false;
    }
    // The socket's node ends the session too, unless it dies first.
    this.client.forbidRecovery([this.origin]);
    if (!this.client.isInRestartedTimeout) this.#send({ type: "disconnect", close });
    else
      this.client.close(
        "forced close",
        "a timeout that the move had restarted disconnected it. " +
          "Switch from move to handover, or add the event that clears it to move.replay, which repeats its writes",
      );
    return !this.#isGivenAway;
  }

  /** @param {string} reason */
  close(reason) {
    this.end();
    if (this.socket) this.worker.internals.closeSocket(this.socket, reason);
  }

  /**
   * Stops all output of the socket. Its `disconnect` handlers must not change a session that may be resumed elsewhere.
   */
  end() {
    this.saveData();
    this.phase = "ended";
    this.client.bindings.delete(this.origin.id);
    if (this.worker.bindings.get(this.origin.sid) === this) this.worker.bindings.delete(this.origin.sid);
  }

  /** @param {unknown[]} data @param {number | undefined} id @param {boolean | undefined} volatile */
  emit(data, id, volatile) {
    const { internals } = this.worker;
    if (this.worker.currentRerun()?.mute(data[0], id !== undefined)) return;
    if (id !== undefined) {
      const job = this.client.jobs.begin(
        String(data[0]),
        "had no ack from the client",
        () => !this.#canAck || !this.socket.connected || !internals.awaitsAck(this.socket, id),
      );
      job.isAck = true;
    }
    this.#send({ type: "emit", id, volatile }, internals.encode(data));
  }

  /** A replayed event has a negative id, and its ack is never sent. @param {unknown[]} data @param {number} id */
  ack(data, id) {
    this.#checkData();
    if (Number.isSafeInteger(id) && id >= 0) this.#send({ type: "ack", id }, this.worker.internals.encode(data));
  }

  /** @param {Payload} payload @param {number | undefined} id */
  receiveEvent(payload, id) {
    // The client's next connection may have sent newer events already.
    if (this.worker.generations.isReplaced(this.origin)) return;
    // The guard must know that the last handler has finished, or it would blame that one for this event's changes.
    if (this.guard) this.#lastPromise?.check();
    const data = this.worker.internals.decode(payload, "EVENT");
    if (!data) return void this.client.connection.emit("error", new Error("invalid payload"));
    this.deliverEvent(data, id, this.guard?.record(this.guard.nameOf(data), payload, id !== undefined));
  }

  /** @param {Payload} payload @param {number} id */
  receiveAck(payload, id) {
    const data = this.worker.internals.decode(payload, "ACK");
    if (data) this.worker.internals.deliverAck(this.socket, data, id);
    else this.client.connection.emit("error", new Error("invalid payload"));
  }

  /**
   * The socket has ended on its node. The message `end` comes after the client's waiting events, perhaps to the next
   * worker.
   */
  stopAwaitingAcks() {
    this.#canAck = false;
  }

  /**
   * @param {unknown[]} data
   * @param {number | undefined} id
   * @param {import("../move/recording").Outcome} [outcome] Is filled in.
   */
  deliverEvent(data, id, outcome) {
    this.#outcome = outcome;
    this.worker.internals.deliverEvent(this.socket, data, id);
  }

  /** @param {unknown[]} data */
  beginEvent(data) {
    return new Dispatch(this, this.guard?.nameOf(data) ?? String(data[0]), this.#outcome ?? {});
  }

  /** Emits `connect` or `connection` on the socket's namespace. @param {string} name */
  emitConnection(name) {
    const { socket } = this;
    if (this.phase !== "ended" && socket.nsp.listenerCount(name) > 0)
      this.call("connection", () => emitEvent(socket.nsp, name, [socket]), true);
  }

  /**
   * Emits an event of socket.io itself on the socket, such as `disconnect`.
   * @param {string} name
   * @param {unknown[]} args
   */
  emitReserved(name, args) {
    // An `error` without a listener would end the process in socket.io 4.6.0, and a client can cause one.
    if (this.socket.listenerCount(name) > 0) this.track(name, emitEvent(this.socket, name, args));
  }

  /** Tells the node of the program's joins and leaves. @param {Iterable<string>} names @param {boolean} join */
  changeRooms(names, join) {
    // Only the first call is the remote change. Further ones come from the program's listeners for it.
    if (this.#isApplyingRemote) return void (this.#isApplyingRemote = false);
    if (this.defersRooms || this.release.hasBegun) return;
    const { ns, sid } = this.origin;
    const rooms = encodeRooms(names).filter((room) => !(join && room === sid && this.rooms.has(sid)));
    if (!join) rooms.push(...objectNames(rooms).filter((room) => this.rooms.has(room)));
    if (this.#isGivenAway) return this.worker.outbox.changeRooms({ ns, rooms: [sid], except: [] }, rooms, join);
    if (join && this.guard) this.guard.joins += rooms.length;
    this.#sendRooms(rooms, join);
    // The program may signal another process, and then block the event loop for longer than a fence waits. Further
    // changes of this turn are written together, because they would otherwise take several commits.
    if (rooms.length > 0 && this.worker.outbox.recordRoomChange()) this.worker.outbox.flushLinks();
  }

  /** Applies another worker's `socketsJoin` or `socketsLeave`. @param {string[]} rooms @param {boolean} join */
  applyRemoteRooms(rooms, join) {
    this.#applyRooms(rooms, join);
    if (this.worker.hasRecovery && rooms.some((room) => this.rooms.has(room) !== join)) {
      this.worker.settings.warn(
        "a listener has undone another worker's socketsJoin or socketsLeave. " +
          "With recovery, the nodes may apply the two in the other order. Check before that call instead",
      );
    }
  }

  /**
   * Applies such a change if the node could not, because this worker's own changes were still on their way.
   * @param {string[]} rooms
   * @param {boolean} join
   */
  applyMissedRooms(rooms, join) {
    const missed = rooms.filter((room) => this.rooms.has(room) !== join);
    this.#sendRooms(missed, join);
    this.#applyRooms(missed, join);
  }

  /**
   * Sends `socket.data` to the cluster if it has changed. In a move that waits, so that it cannot undo a
   * `forbidRecovery`.
   */
  saveData() {
    if (this.phase !== "connected" || this.client.move) return;
    let data = encodeData(this.data);
    if (Buffer.byteLength(data) > DATA_BYTES_MAX) data = "";
    if (data === this.savedData) return;
    this.savedData = data;
    if (!data)
      this.worker.settings.warn(
        "socket.data is circular or larger than 256 KiB. Other workers see it as empty, and its client cannot recover",
      );
    this.#send({ type: "describe", data });
    if (this.worker.hasRecovery) this.worker.outbox.changeSessionData(this.origin, data);
  }

  /**
   * Returns true if a listener has returned a promise.
   * @param {string} name
   * @param {() => PromiseWatch[]} action Calls the listeners.
   */
  call(name, action, isConnection = false) {
    const endWatch = this.guard?.watch(isConnection ? undefined : name, true);
    const { outbox } = this.worker;
    outbox.isInClientEvent = !isConnection;
    try {
      const promises = action();
      this.track(name, promises, isConnection);
      return promises.length > 0;
    } finally {
      outbox.isInClientEvent = false;
      endWatch?.();
      this.#checkData();
      if (isConnection) this.worker.method?.onSetUp?.(this);
    }
  }

  /** Makes a stop wait for promises. @param {string} name @param {PromiseWatch[]} promises */
  track(name, promises, isConnection = false) {
    for (const promise of promises) {
      const job = this.client.jobs.begin(name, "was still being handled", () => promise.check());
      const endWatch = this.guard?.watch(isConnection ? undefined : name);
      this.worker.unfinished++;
      if (CLEAN_UP_EVENTS.has(name)) this.worker.unfinishedCleanUps++;
      this.#lastPromise = promise;
      promise.onSettled = () => {
        this.worker.unfinished--;
        if (CLEAN_UP_EVENTS.has(name)) this.worker.unfinishedCleanUps--;
        this.client.jobs.delete(job);
        this.#checkData();
        endWatch?.();
        if (isConnection) this.worker.method?.onSetUp?.(this);
      };
    }
  }

  /** True if the next worker has the socket's snapshot, so that changes must reach it through the node. */
  get #isGivenAway() {
    return this.phase === "leaving" || this.phase === "released";
  }

  /** Joins or leaves rooms without telling the node. @param {string[]} rooms @param {boolean} join */
  #applyRooms(rooms, join) {
    for (const room of rooms) this.rooms[join ? "add" : "delete"](room);
    for (const room of new Set(rooms.map(canonicalName))) {
      this.#isApplyingRemote = true;
      try {
        this.socket?.[join ? "join" : "leave"](decodeRoom(room));
      } finally {
        this.#isApplyingRemote = false;
      }
    }
  }

  /** A listener may have changed the data through a reference of its own. Large data is left to the periodic sweep. */
  #checkData() {
    if (this.savedData.length <= SMALL_DATA_CHARS && this.savedData !== "") this.worker.outbox.markDirty(this);
  }

  /** @param {string[]} rooms @param {boolean} join */
  #sendRooms(rooms, join) {
    if (rooms.length === 0) return;
    for (const room of rooms) this.rooms[join ? "add" : "delete"](room);
    if (this.worker.hasRecovery) this.worker.outbox.changeSessionRooms(this.client.link, this.origin, rooms, join);
    else this.#send({ type: "rooms", rooms, join });
  }

  /** @param {Message} message @param {Payload} [payload] */
  #send(message, payload) {
    message.socket = this.origin.id;
    if (this.phase !== "ended") this.client.send(message, payload);
  }
}

exports.Binding = Binding;
