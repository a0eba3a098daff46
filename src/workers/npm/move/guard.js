// Records what the next worker needs to rebuild a socket, and notices events whose effects it could not rebuild.
//
// An event that joins a room, sets a property or adds a listener has probably also changed a closure or a map of the
// program. Only a replay rebuilds those, so the program has to declare such an event.
"use strict";

const { VOLATILE_PROPERTIES } = require("../clients/internals");
const { quote } = require("../common/jobs");
const { encodeRoom } = require("../common/rooms");
const { findInstances, serialize, sizeOf } = require("../common/values");
const { classifyAck, encodePayload, exceedsLimits, withoutRefused } = require("./recording");
const { SetUp, valuesByPath } = require("./state");

/** @import { RecordedEvent } from "./recording" */
/** @typedef {ReturnType<Guard["snapshot"]>} SocketSnapshot */
/** @typedef {ReturnType<SetUp["capture"]> & { rooms: string[] }} SocketState */

const REPLAY_ADVICE =
  "Switch from move to handover, which replays no events. " +
  "Or add the event to move.replay, which repeats all of its writes at each deploy";
const ADVICE_FOR_PROPERTY =
  "Switch from move to handover, or add the event that sets it to move.replay, which repeats all of its writes";
/** Largest number of rooms that are remembered for a socket. Above that, the rooms of its replay are not compared. */
const KNOWN_ROOMS_MAX = 1000;

/** The fields of an object, and their sizes. @param {[string, object]} entry The object with its name. */
function observe([name, object]) {
  const values = Object.entries(object)
    .filter(([key]) => !VOLATILE_PROPERTIES.get(name)?.includes(key))
    .map(([, value]) => value);
  return [values.length, ...values, ...values.map(sizeOf)];
}

class Guard {
  /** Why the socket cannot move. @type {string | undefined} */
  finding;
  /** @type {RecordedEvent[]} */
  events = [];
  /** The socket's state before the first recorded event. @type {string | undefined} */
  beforeReplay;
  joins = 0;
  setUp = new SetUp();
  /** True once a moved socket is in its rooms. The replay then leaves and joins them again without room events. */
  hasEnteredRooms = false;
  /** Every room that the socket has been in. @type {Set<string> | undefined} */
  #knownRooms = new Set();
  /**
   * Numbers of listeners that the next version of the program may lack, and all names that had one.
   * @type {Map<string, number>}
   */
  #optionalListeners = new Map();
  /** Declared work that has begun and ended. Changes during such work are not blamed on other events. */
  #begun = 0;
  #ended = 0;
  #binding;
  #move;

  /** @param {import("../clients/binding").Binding} binding */
  constructor(binding) {
    this.#binding = binding;
    this.#move = binding.worker.settings.move;
  }

  /** The name of an event, with its first argument if `move.replay` has that pair. @param {unknown[]} data */
  nameOf([name, first]) {
    return this.#move.pairs.find((pair) => pair[0] === name && pair[1] === first)?.join(" ") ?? String(name);
  }

  /** @param {string} name */
  isDeclared(name) {
    return this.#move.replay.has(name) || this.#move.skip.has(name);
  }

  /**
   * Returns the outcome to fill in, if the event is recorded.
   * @param {string} name
   * @param {import("../nodes/frame").Payload} payload
   * @param {boolean} hasAck
   */
  record(name, payload, hasAck) {
    if (this.finding || !this.#move.replay.has(name)) return undefined;
    const outcome = {};
    this.events.push({
      name,
      payload: encodePayload(payload),
      hasAck,
      at: performance.timeOrigin + performance.now(),
      outcome,
    });
    if (exceedsLimits(this.events))
      this.#fail(`the event ${quote(name)} exceeded the 64 events or 1 MiB that move.replay keeps for a socket`);
    try {
      this.beforeReplay ??= this.captureState();
    } catch {
      this.#fail(`the state of its socket could not be copied before the event ${quote(name)}`);
    }
    return outcome;
  }

  /** @param {import("./recording").Outcome} outcome @param {unknown[]} args */
  recordAck(outcome, args) {
    outcome.ack ??= classifyAck(args);
  }

  /** @param {Iterable<unknown>} rooms */
  recordJoin(rooms) {
    for (const room of rooms)
      if (this.#knownRooms?.add(encodeRoom(room)).size > KNOWN_ROOMS_MAX) this.#knownRooms = undefined;
  }

  /**
   * Says how the replay has differed from the first run, if it has. A released version sends neither of the fields.
   * @param {SocketSnapshot} snapshot
   */
  findDifference({ knownRooms, clientKeys = [] }) {
    const { socket, rooms } = this.#binding;
    const known = new Set([...(knownRooms ?? []), ...rooms]);
    if (knownRooms && [...socket.rooms].some((room) => !known.has(encodeRoom(room))))
      return "the new worker put it into a room that it was never in";
    for (const room of known) this.#knownRooms?.add(room);
    const lost = clientKeys.find((key) => !(key in socket.client));
    return lost && `the new worker did not set ${quote(`socket.client.${lost}`)}. ${ADVICE_FOR_PROPERTY}`;
  }

  /**
   * Watches the socket until the returned function is called.
   * @param {string | undefined} name Undefined for the `connection` handlers.
   */
  watch(name, isSynchronous = false) {
    if (this.finding) return undefined;
    if (name === undefined || this.isDeclared(name)) return this.#watchDeclared(name);
    const { socket, worker } = this.#binding;
    const [joins, listeners, ended] = [this.joins, this.#countListeners(), this.#ended];
    const properties = new Map(
      worker.internals.propertiesOf(socket).map(([key, value]) => [key, { value, size: sizeOf(value) }]),
    );
    const immovable = new Map(this.#immovableObjects().map((entry) => [entry[1], observe(entry)]));
    const isChanged = (/** @type {[string, unknown]} */ [key, value]) =>
      !Object.is(properties.get(key)?.value, value) || sizeOf(value) > properties.get(key)?.size;
    return () => {
      if (this.#binding.phase !== "connected" || (!isSynchronous && this.#begun !== ended)) return;
      const [key] = worker.internals.propertiesOf(socket).find(isChanged) ?? [];
      const change =
        (this.joins > joins && "joined a room") ||
        (key && `set the socket's property ${quote(key)}`) ||
        (this.#countListeners() > listeners && "added a listener");
      if (change)
        this.#fail(
          `the event ${quote(name)} ${change}. ${REPLAY_ADVICE}, or to move.skip if it keeps nothing else in memory`,
        );
      const differs = (/** @type {[string, object]} */ entry) =>
        observe(entry).some((value, index) => !Object.is(value, immovable.get(entry[1])?.[index]));
      const [changed] = (!change && this.#immovableObjects().find(differs)) || [];
      if (changed)
        this.#fail(
          `the event ${quote(name)} changed ${quote(changed)}, which does not move. ` +
            `${REPLAY_ADVICE}, or to move.skip if a database has the change`,
        );
    };
  }

  values() {
    return valuesByPath(this.#entries());
  }

  captureState() {
    return serialize({
      ...this.setUp.capture(this.#entries()),
      rooms: Array.from(this.#binding.socket.rooms, encodeRoom),
    });
  }

  snapshot() {
    const { socket, origin, worker } = this.#binding;
    const listeners = this.#listeners();
    return {
      origin: { id: origin.id, ns: origin.ns, sid: origin.sid, generation: origin.generation, auth: origin.auth },
      handshake: { time: socket.handshake.time, issued: socket.handshake.issued },
      recovered: socket.recovered,
      knownRooms: this.#knownRooms && [...this.#knownRooms],
      clientKeys: worker.internals
        .clientPropertiesOf(socket)
        .filter(([, value]) => value)
        .map(([key]) => key),
      state: this.captureState(),
      savedData: this.#binding.savedData,
      beforeReplay: this.beforeReplay,
      events: withoutRefused(this.events),
      requiredListeners: [...listeners].filter(([name, count]) => count > (this.#optionalListeners.get(name) ?? 0)),
      removedListeners: [...this.#optionalListeners.keys()].filter((name) => !listeners.has(name)),
    };
  }

  /** @param {string | undefined} name */
  #watchDeclared(name) {
    const before = name === undefined ? new Map() : this.#listeners();
    // The first watch also covers the middleware. The data of a recovered socket consists of copies.
    const values = this.#begun++ === 0 && !this.#binding.socket.recovered ? new Map() : this.values();
    return () => {
      this.#ended++;
      for (const [event, count] of this.#listeners()) {
        if (count > (before.get(event) ?? 0))
          this.#optionalListeners.set(event, this.#move.replay.has(name) ? 0 : count);
      }
      if (!this.#move.skip.has(name)) this.setUp.record(values, this.values());
    };
  }

  /** @returns {[string, unknown][]} */
  #entries() {
    const { socket, worker } = this.#binding;
    return [...worker.internals.propertiesOf(socket), ["data", this.#binding.data]];
  }

  /**
   * The objects of a socket that the next worker makes again, instead of getting a copy.
   * @returns {[string, object][]}
   */
  #immovableObjects() {
    const { client, conn, request, handshake } = this.#binding.socket;
    return [
      ...Object.entries({ client, conn, request, "handshake.auth": handshake.auth, handshake }).filter(
        ([, object]) => object,
      ),
      ...findInstances(this.#entries()),
    ];
  }

  #listeners() {
    const { socket } = this.#binding;
    return new Map(
      socket
        .eventNames()
        .filter((name) => typeof name === "string")
        .map((name) => [name, socket.listenerCount(name)]),
    );
  }

  #countListeners() {
    const { socket, worker } = this.#binding;
    return socket
      .eventNames()
      .reduce(
        (sum, name) => sum + socket.listenerCount(name),
        socket.listenersAny().length + worker.internals.countMiddleware(socket),
      );
  }

  /** @param {string} finding */
  #fail(finding) {
    this.finding ??= finding;
    this.events = [];
    this.#binding.worker.settings.warn(`a client will reconnect at the next deploy, because ${finding}`);
  }
}

exports.ADVICE_FOR_PROPERTY = ADVICE_FOR_PROPERTY;
exports.Guard = Guard;
