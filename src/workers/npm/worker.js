// One Socket.IO server as a worker: its parts, and the messages of the nodes.
"use strict";

const { randomInt } = require("node:crypto");
const { checkCors, hasAdmissionChecks } = require("./clients/admission");
const { Client } = require("./clients/client");
const { Generations } = require("./clients/generations");
const { Handshakes } = require("./clients/handshakes");
const { Internals } = require("./clients/internals");
const { within } = require("./common/wait");
const { createAdapter } = require("./messaging/adapter");
const { UsedNamespaces } = require("./messaging/namespaces");
const { Outbox } = require("./messaging/outbox");
const { Queries } = require("./messaging/queries");
const { Selections } = require("./messaging/selections");
const { ServerEvents } = require("./messaging/server_events");
const { Cluster } = require("./nodes/cluster");
const { encodeFrame } = require("./nodes/frame");
const { Startup } = require("./start/startup");
const { Shutdown } = require("./stop/shutdown");
const { Arrival } = require("./transfer/arrival");
const { Batch } = require("./transfer/batch");
const { RECONNECT_RULES } = require("./transfer/method");

/** @import { Message, Payload } from "./nodes/frame" */
/** @import { Link } from "./nodes/link" */

const HEARTBEAT_INTERVAL_MS = 1000;
/** Number of heartbeats in which the data of every socket is compared once. */
const DATA_SWEEP_HEARTBEATS = 5;

class Worker {
  id = randomInt(1, 2 ** 48);
  /** Sockets by their sid. @type {Map<string, import("./clients/binding").Binding>} */
  bindings = new Map();
  generations = new Generations();
  handshakes = new Handshakes(this);
  serverEvents = new ServerEvents(this);
  /** By the id of the event. @type {Map<number, (args: unknown[]) => void>} */
  ackListeners = new Map();
  /** Number of handlers that run and of broadcasts that wait for acks. */
  unfinished = 0;
  /** Number of those handlers that clean up after a socket. */
  unfinishedCleanUps = 0;
  /** Number of events of `serverSideEmit` that have arrived. */
  serverEventCount = 0;
  hasOutgoingListeners = false;
  isStopping = false;
  /** True once the worker has asked for clients. */
  isReady = false;
  #heartbeats = 0;
  #selections = new Selections(this);
  /** The last batch of moved clients. New clients wait for it too. @type {Batch | undefined} */
  #batch;

  /**
   * @param {import("socket.io").Server} io
   * @param {import("./options").Settings} settings
   * @param {import("./transfer/method").MoveMethod | undefined} method
   */
  constructor(io, settings, method) {
    this.settings = settings;
    this.method = method;
    this.rules = method?.rules ?? RECONNECT_RULES;
    /** The muted run of `move` that has started the code which runs now. */
    this.currentRerun = method?.currentRerun ?? (() => undefined);
    this.internals = new Internals(io);
    this.hasRecovery = Boolean(this.internals.options.connectionStateRecovery);
    /** @type {Cluster} */
    this.cluster = new Cluster(settings, this);
    this.outbox = new Outbox(this.cluster);
    this.queries = new Queries(this);
    this.namespaces = new UsedNamespaces(this);
    this.startup = new Startup(this, io);
    this.#installAdapter(io);
    /** The timer keeps the process alive until the worker has stopped. */
    this.heartbeatTimer = setInterval(() => this.#heartbeat(), HEARTBEAT_INTERVAL_MS);
    this.shutdown = new Shutdown(this, io);
  }

  get clients() {
    /** @type {Client[]} */
    const clients = [];
    for (const link of this.cluster.links) for (const client of link.clients.values()) clients.push(client);
    return clients;
  }

  get clientCount() {
    return this.cluster.links.reduce((sum, link) => sum + link.clients.size, 0);
  }

  get serverCount() {
    return Math.max(1, this.cluster.workers.filter((worker) => !worker.emit_only).length);
  }

  askForClients() {
    this.isReady = true;
    this.namespaces.checkMain();
    this.sendReady("all");
    this.#batch = new Batch(this);
  }

  /** @param {import("./messaging/outbox").Target} target */
  sendReady(target) {
    this.outbox.send(target, this.heartbeatMessage);
    this.outbox.send(target, { type: "ready", ...this.startup.identity() });
  }

  /** @returns {Message} */
  hello() {
    const { name, emitOnly, handover, move } = this.settings;
    const peers = this.cluster.workers.map(({ id }) => id);
    const { confirmed } = this.outbox.producer;
    const switches = {
      emit_only: emitOnly,
      handover_version: handover?.version,
      move_version: move?.version,
      recovery_ms: this.#recoveryMs,
    };
    return {
      type: "hello",
      worker: this.id,
      name,
      ...this.startup.identity(),
      ...switches,
      features: ["cors", "empty_acks", "commit", "deduplicate", "fences"],
      confirmed,
      peers,
    };
  }

  /** @param {Link} link @param {Message} message @param {Payload} payload */
  onMessage(link, message, payload) {
    const { outbox, internals } = this;
    switch (message.type) {
      case "welcome":
        link.knowsCommit = Boolean(message.features?.includes("commit"));
        link.knowsFences = Boolean(message.features?.includes("fences"));
        this.namespaces.announce(link);
        if (this.#recoveryMs > message.session_ttl_ms)
          this.settings.warn("maxDisconnectionDuration is longer than session.ttl of the nodes, which limits it");
        if (this.isReady && !this.isStopping) this.sendReady(link);
        return this.startup.onWelcome(link, message);
      case "refused":
        return this.startup.onRefused(link, message.message);
      case "status":
        this.cluster.update(link, /** @type {any} */ (message));
        link.hasSuccessor = link.status.workers.some(({ id, successor }) => successor && id !== this.id);
        // While no worker runs, an emitter cannot know whether clients are going to recover.
        outbox.usesLog =
          this.hasRecovery ||
          this.cluster.workers.some((it) => it.recovery) ||
          this.cluster.workers.every((it) => it.emit_only);
        return outbox.producer.chooseLink();
      case "confirm":
        return outbox.producer.confirm(message.sequence);
      case "pause":
        link.pause(outbox.producer.sequence);
        return outbox.producer.chooseLink();
      case "attach":
        return this.#attach(new Client(this, link, message.client), message, payload.json);
      case "ack":
        return this.ackListeners.get(message.id)?.(internals.decode(payload, "ACK") ?? []);
      case "server_event":
        if (message.worker === this.id) return this.#ackProbe(link, message.id);
        this.serverEventCount++;
        this.#selections.skipUpTo(message.worker, message.calls ?? 0);
        return this.serverEvents.receive(link, message, payload);
      case "replaced":
        return this.#endReplacedConnection(message.sid, message.generation);
      case "check_handshake":
        return void this.handshakes.check(link, message.id, JSON.parse(payload.json));
      case "check_cors":
        return checkCors(this, JSON.parse(payload.json), (cors) =>
          link.send(encodeFrame({ type: "cors", id: message.id, ...cors })),
        );
      case "change_rooms":
      case "disconnect_sockets":
        return this.#selections.apply(link, message);
      default:
        return (link.clients.get(message.client) ?? link.releasedClients.get(message.client))?.receive(
          message,
          payload,
        );
    }
  }

  /** @param {Link} link @param {string} why */
  onClose(link, why) {
    if (link.clients.size > 0)
      this.settings.warn(`the link to ${link.origin} is lost, and its clients reconnect: ${why}`);
    this.outbox.producer.chooseLink();
    for (const client of link.clients.values()) client.end("transport close");
  }

  warnOfLateRemoval() {
    const advice = "To remove a user reliably, call socketsLeave or disconnectSockets";
    this.settings.warn(
      "socket.leave or socket.disconnect may have had no effect, " +
        `because the client had just recovered on another connection. ${advice}`,
    );
  }

  /**
   * Broadcasts an event that wants acks, and passes them on until the timeout.
   * @param {Message} message @param {unknown[]} data @param {number} timeoutMs
   * @param {(...args: unknown[]) => void} onAck @param {(count: number) => void} onCount
   */
  collectAcks(message, data, timeoutMs, onAck, onCount) {
    const id = this.outbox.nextId();
    const counts = this.outbox.request("all", { ...message, id }, this.internals.encode(data));
    let received = 0;
    /** @type {number | undefined} */
    let expected;
    const complete = new Promise((resolve) => {
      this.ackListeners.set(id, (args) => {
        if (++received === expected) resolve(undefined);
        onAck(...args);
      });
      void counts.then((all) => {
        expected = all.reduce((sum, count) => sum + count, 0);
        if (received >= expected) resolve(undefined);
        onCount(expected);
      });
    });
    this.unfinished++;
    void within(complete, timeoutMs).then(() => {
      this.unfinished--;
      this.ackListeners.delete(id);
    });
  }

  get heartbeatMessage() {
    return { type: "heartbeat", checks_handshakes: this.isReady && hasAdmissionChecks(this) };
  }

  get #recoveryMs() {
    if (!this.hasRecovery) return undefined;
    const ms = Math.round(this.internals.options.connectionStateRecovery.maxDisconnectionDuration ?? 120_000);
    return Math.min(Math.max(ms || 0, 0), Number.MAX_SAFE_INTEGER);
  }

  /** @param {any} io */
  #installAdapter(io) {
    const Adapter = createAdapter(this);
    io.adapter(Adapter);
    io.adapter = (/** @type {unknown[]} */ ...args) => {
      if (args.length > 0) throw new Error("moim: a worker needs no other adapter. Remove the call of io.adapter()");
      return Adapter;
    };
  }

  /** @param {Link} link @param {number} id */
  #ackProbe(link, id) {
    this.queries.afterReads(() =>
      this.outbox.ackProbe(link, { type: "server_ack", worker: this.id, id }, this.hasRecovery),
    );
  }

  /** @param {Client} client @param {Message} message @param {string} state */
  #attach(client, message, state) {
    const { moved } = message;
    const open = async () => {
      await this.#batch?.restored;
      await new Promise((resolve) => client.open(JSON.parse(state), resolve));
    };
    if (moved && this.#batch.isComplete) this.#batch = new Batch(this);
    void client.blockOn(moved ? new Arrival(client, message).run(this.#batch, state) : open());
  }

  /**
   * Ends a connection whose session has recovered elsewhere, because its node may hang.
   * @param {string} sid
   * @param {number} generation
   */
  #endReplacedConnection(sid, generation) {
    this.generations.record({ sid, generation });
    if (this.outbox.removals.isLate({ sid, generation })) this.warnOfLateRemoval();
    const binding = this.bindings.get(sid);
    if (binding && !binding.client.isBlocked && this.generations.isReplaced(binding.origin))
      binding.client.close("transport close");
  }

  #heartbeat() {
    for (const link of this.cluster.links) link.heartbeat(this.heartbeatMessage);
    this.namespaces.checkMain();
    this.handshakes.forgetExpired();
    this.serverEvents.forgetExpired();
    this.outbox.producer.heartbeat();
    this.outbox.removals.forgetConfirmed();
    this.generations.heartbeat();
    this.#selections.forgetEndedWorkers();
    // The sweep drops expired jobs, and finds data that a timer has changed through a reference of its own.
    const turn = this.#heartbeats++ % DATA_SWEEP_HEARTBEATS;
    for (const client of this.clients.filter(({ id }) => id % DATA_SWEEP_HEARTBEATS === turn)) {
      client.jobs.pending();
      for (const binding of client.bindings.values()) binding.saveData();
    }
  }
}

exports.Worker = Worker;
