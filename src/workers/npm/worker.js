// One Socket.IO server as a worker: its start, the messages of the nodes, and its stop.
"use strict";

const { randomInt } = require("node:crypto");
const { createAdapter } = require("./adapter");
const { Batch } = require("./batch");
const { Client } = require("./client");
const { Cluster } = require("./cluster");
const { handOver } = require("./handover");
const { Internals } = require("./internals");
const { Outbox } = require("./outbox");
const { restoreClient } = require("./restore");
const { stopAtSignal } = require("./signals");
const { until, within } = require("./wait");

/** @import { Message, Payload } from "./frame" */
/** @import { Link } from "./link" */

const HEARTBEAT_INTERVAL_MS = 1000;
/** Time for which a server that listens, but has no `connection` handler, gets no clients. It may be about to add one. */
const HANDLER_GRACE_MS = 1000;
const NOT_READY_WARNING_MS = 5000;
const FINAL_SYNC_TIMEOUT_MS = 1500;
/** Number of heartbeats in which the data of every socket is compared once. */
const DATA_SWEEP_HEARTBEATS = 5;
/** Options of socket.io that have no effect, each with its replacement. */
const IGNORED_OPTIONS = {
  allowEIO3: "clients need socket.io 3 or later",
  connectTimeout: "the nodes wait 45 s",
  maxHttpBufferSize: "set limits.packet on the nodes",
  pingInterval: "set ping.interval on the nodes",
  pingTimeout: "set ping.timeout on the nodes",
};

/** @type {WeakSet<object>} */
const adopted = new WeakSet();

class Worker {
  id = randomInt(1, 2 ** 48);
  /** Sockets by their sid. @type {Map<string, import("./binding").Binding>} */
  bindings = new Map();
  /** Number of handlers that run and of broadcasts that wait for acks. */
  unfinished = 0;
  hasOutgoingListeners = false;
  isStopping = false;
  #isReady = false;
  #heartbeats = 0;
  #stopDeadline = 0;
  /** @type {Map<number, (args: unknown[]) => void>} */
  #ackListeners = new Map();
  /** @type {Promise<void> | undefined} */
  #stopped;
  /** The last batch of moved clients. New clients wait for it too. @type {Batch | undefined} */
  #batch;
  #timer;
  #signalRemovers;

  /** @param {import("socket.io").Server} io @param {import("./options").Settings} settings */
  constructor(io, settings) {
    if (adopted.has(io)) throw new Error("moim: this server is a worker already");
    this.settings = settings;
    this.internals = new Internals(io);
    this.hasRecovery = Boolean(this.internals.options.connectionStateRecovery);
    /** @type {Cluster} */
    this.cluster = new Cluster(settings, this);
    this.outbox = new Outbox(this.cluster);
    this.#install(io);
    this.#timer = setInterval(() => this.#heartbeat(), HEARTBEAT_INTERVAL_MS);
    this.#signalRemovers = settings.signals.map((signal) => stopAtSignal(signal, () => this.#stop()));
    adopted.add(io);
  }

  get clients() {
    return this.cluster.links.flatMap((link) => [...link.clients.values()]);
  }

  get serverCount() {
    return Math.max(1, this.cluster.workers.filter((worker) => !worker.emit_only).length);
  }

  async start() {
    const connected = this.cluster.connect();
    this.outbox.enqueue(() => connected.catch(() => this.#disconnect()));
    await connected;
    // This is not awaited, because the program may add its middleware and handlers after its own `await`.
    if (!this.settings.emitOnly) void this.#becomeReady();
  }

  /** @returns {Message} */
  hello() {
    const { name, emitOnly, move } = this.settings;
    const peers = this.cluster.workers.map(({ id }) => id);
    const { confirmed } = this.outbox.producer;
    return { type: "hello", worker: this.id, name, emit_only: emitOnly, move_version: move?.version, recovery_ms: this.#recoveryMs, confirmed, peers };
  }

  /** @param {Link} link @param {Message} message @param {Payload} payload */
  onMessage(link, message, payload) {
    const { outbox, internals } = this;
    switch (message.type) {
      case "welcome":
        if (this.#recoveryMs > message.session_ttl_ms) this.settings.warn("maxDisconnectionDuration is longer than session.ttl of the nodes, which limits it");
        if (this.#isReady && !this.isStopping) outbox.send(link, { type: "ready" });
        return;
      case "status":
        this.cluster.update(link, /** @type {any} */ (message));
        // While no worker runs, an emitter cannot know whether clients are going to recover.
        outbox.usesLog = this.hasRecovery || this.cluster.workers.some((it) => it.recovery) || this.cluster.workers.every((it) => it.emit_only);
        return outbox.producer.chooseLink();
      case "confirm":
        return outbox.producer.confirm(message.sequence);
      case "pause":
        link.pause(outbox.producer.sequence);
        return outbox.producer.chooseLink();
      case "attach":
        return this.#attach(new Client(this, link, message.client), message, payload.json);
      case "ack":
        return this.#ackListeners.get(message.id)?.(internals.decode(payload, "ACK") ?? []);
      case "server_event":
        return this.#receiveServerEvent(link, message, internals.decode(payload, "ACK"));
      default:
        return link.clients.get(message.client)?.receive(message, payload);
    }
  }

  /** @param {Link} link @param {string} why */
  onClose(link, why) {
    if (link.clients.size > 0) this.settings.warn(`the link to ${link.origin} is lost, and its clients reconnect: ${why}`);
    this.outbox.producer.chooseLink();
    for (const client of link.clients.values()) client.end("transport close");
  }

  /**
   * Sends an event that wants acks. Resolves to the number of those that are missing after the timeout.
   * @param {import("./outbox").Target} target @param {Message} message @param {unknown[]} data @param {number} timeoutMs
   * @param {(...args: unknown[]) => void} onAck @param {(count: number) => void} [onCount]
   * @returns {Promise<number | "all">}
   */
  collectAcks(target, message, data, timeoutMs, onAck, onCount) {
    const id = this.outbox.nextId();
    const counts = this.outbox.request(target, { ...message, id }, this.internals.encode(data));
    let received = 0;
    /** @type {number | undefined} */
    let expected;
    const complete = new Promise((resolve) => {
      this.#ackListeners.set(id, (args) => {
        if (++received === expected) resolve(undefined);
        onAck(...args);
      });
      void counts.then((all) => {
        if (all.length === 0) return;
        expected = all.reduce((sum, count) => sum + count);
        if (received >= expected) resolve(undefined);
        onCount?.(expected);
      });
    });
    this.unfinished++;
    return within(complete, timeoutMs).then(() => {
      this.unfinished--;
      this.#ackListeners.delete(id);
      return expected === undefined ? "all" : expected - received;
    });
  }

  get #recoveryMs() {
    if (!this.hasRecovery) return undefined;
    const ms = Math.round(this.internals.options.connectionStateRecovery.maxDisconnectionDuration ?? 120_000);
    return Math.min(Math.max(ms || 0, 0), Number.MAX_SAFE_INTEGER);
  }

  /** @param {any} io */
  #install(io) {
    const { internals, settings } = this;
    const Adapter = createAdapter(this);
    internals.closeOwnPort(() => {
      const advice = "Socket.IO clients must connect to the moim nodes, not to this worker. Make the balancer send /socket.io/ to them";
      settings.warn(advice);
      return advice;
    });
    io.adapter(Adapter);
    io.adapter = (/** @type {unknown[]} */ ...args) => {
      if (args.length > 0) throw new Error("moim: a worker needs no other adapter. Remove the call of io.adapter()");
      return Adapter;
    };
    const { close } = io;
    io.close = async (/** @type {() => void} */ callback) => {
      await this.#stop();
      await this.#flush();
      this.#disconnect();
      io.attach = () => {
        throw new Error("moim: a worker that was closed cannot listen again. Make a new Server");
      };
      return io.engine ? close.call(io, callback) : callback?.();
    };
    if (io.path() !== "/socket.io") settings.warn(`the nodes serve only the path /socket.io/. Make the balancer rewrite ${io.path()}/`);
    for (const [option, advice] of Object.entries(IGNORED_OPTIONS)) {
      if (Reflect.get(internals.options, option)) settings.warn(`the option ${option} has no effect in a worker: ${advice}`);
    }
  }

  /** Asks for clients when plain socket.io would get its first one. Before that, the program's middleware may be missing. */
  async #becomeReady() {
    const { internals, settings } = this;
    const canServe = () => this.isStopping || (internals.httpServer ? internals.httpServer.listening : internals.hasConnectionListener());
    while (!(await until(canServe, NOT_READY_WARNING_MS))) {
      settings.warn(`this worker gets no clients until ${internals.httpServer ? "its HTTP server listens" : "it has a connection handler"}. Set emitOnly if it needs none`);
    }
    await until(() => this.isStopping || internals.hasConnectionListener(), HANDLER_GRACE_MS);
    if (this.isStopping) return;
    this.#isReady = true;
    this.outbox.send("all", { type: "ready" });
    this.#batch = new Batch(this);
  }

  /** @param {Client} client @param {Message} message @param {string} state */
  #attach(client, { moved, rooms }, state) {
    const open = async () => {
      await this.#batch?.restored;
      await new Promise((resolve) => client.open(JSON.parse(state), resolve));
    };
    if (moved && this.#batch.isComplete) this.#batch = new Batch(this);
    void client.blockOn(moved ? this.#batch.add(restoreClient(client, this.#batch, state, rooms)) : open());
  }

  /** @param {Link} link @param {Message} message @param {unknown[] | undefined} args */
  #receiveServerEvent(link, { ns, worker, id }, args) {
    if (!args) return this.settings.warn("an event of serverSideEmit was dropped, because socket.io's parser refuses it");
    let isAcked = false;
    const ack = (/** @type {unknown} */ response) => {
      if (!isAcked) this.outbox.send(link, { type: "server_ack", worker, id }, this.internals.encode([response]));
      isAcked = true;
    };
    this.internals.deliverServerEvent(ns, id === null ? args : [...args, ack]);
  }

  #heartbeat() {
    for (const link of this.cluster.links) link.heartbeat();
    this.outbox.producer.heartbeat();
    // The sweep drops expired jobs, and finds data that a timer has changed through a reference of its own.
    const turn = this.#heartbeats++ % DATA_SWEEP_HEARTBEATS;
    for (const client of this.clients.filter(({ id }) => id % DATA_SWEEP_HEARTBEATS === turn)) {
      client.jobs.pending();
      for (const binding of client.bindings.values()) binding.saveData();
    }
  }

  /** Gives up all clients. The links stay open for emits, but no longer keep the process alive. */
  #stop() {
    if (this.#stopped) return this.#stopped;
    for (const client of this.clients) client.jobs.pending();
    this.#stopDeadline = performance.now() + this.settings.stopTimeout;
    this.isStopping = true;
    return (this.#stopped = handOver(this)
      .then(() => this.#flush())
      .finally(() => this.#timer.unref()));
  }

  async #flush() {
    const { producer } = this.outbox;
    const { sequence } = producer;
    if (this.cluster.links.length === 0 && producer.confirmed === sequence) return;
    const responses = await this.outbox.sync(Math.max(FINAL_SYNC_TIMEOUT_MS, this.#stopDeadline - performance.now()));
    if (!responses || (responses.length === 0 && producer.confirmed < sequence)) {
      this.settings.warn("a node has not confirmed the last events of this worker, so they may be lost");
    }
  }

  #disconnect() {
    clearInterval(this.#timer);
    for (const remove of this.#signalRemovers) remove();
    this.cluster.close();
  }
}

exports.Worker = Worker;
