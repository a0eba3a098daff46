// The clients that leave a stopping worker: their snapshots, and the removal of their sockets.
"use strict";

const { nextTurn } = require("../common/wait");
const { Departure } = require("./departure");
const { checkOtherWorkers, encodeSnapshot } = require("./snapshot");

/** @import { Binding } from "../clients/binding" */
/** @import { Client } from "../clients/client" */

/** Time for which the clients of other nodes wait for a node that does not respond. */
const SLOW_NODE_MS = 1000;
/** Time after a stop at which a process that still runs is probably waiting for its `disconnect` handlers. */
const EXIT_WARNING_MS = 2000;

class Departures {
  /** The clients that another worker has, or will get. @type {Client[]} */
  #released = [];
  /** The sockets of failed moves that have ended on the new worker. @type {Binding[]} */
  #claimed = [];
  #removedCount = 0;
  /** @type {Promise<unknown> | undefined} */
  #nextSync;
  #worker;

  /** @param {import("../worker").Worker} worker */
  constructor(worker) {
    this.#worker = worker;
  }

  /** Begins a move in two phases. @param {Client} client */
  releaseToSuccessor(client) {
    const saved = this.#save(client);
    if (!saved) return;
    client.send({ type: "release", client: client.id, overlap: true }, { json: saved.json });
    new Departure(client, saved.captured, this);
  }

  /**
   * Lets clients wait on their nodes for the next worker. Returns false, and releases none, if one of them had to
   * reconnect: its `disconnect` handlers may have changed the others.
   * @param {Client[]} clients
   */
  releaseTogether(clients) {
    const saved = clients.map((client) => this.#save(client));
    if (!saved.every(Boolean)) return false;
    clients.forEach((client, index) =>
      client.send({ type: "release", client: client.id }, { json: saved[index].json }),
    );
    for (const client of clients) this.#giveUp(client);
    if (!this.#worker.rules.removesSocketsLate) this.removeSockets();
    return true;
  }

  /** One sync for all clients that were restored in this turn. */
  sync() {
    return (this.#nextSync ??= nextTurn().then(() => {
      this.#nextSync = undefined;
      return this.#worker.outbox.sync(SLOW_NODE_MS);
    }));
  }

  /** @param {Client} client */
  onCommitted(client) {
    this.#giveUp(client);
    if (!this.#worker.rules.removesSocketsLate) this.removeSockets();
  }

  /** @param {Binding} binding */
  onClaimed(binding) {
    this.#claimed.push(binding);
  }

  /** Removes the released sockets from the program, and calls their `onRelease` listeners. */
  removeSockets() {
    const { internals, rules } = this.#worker;
    while (this.#removedCount < this.#released.length) {
      const { bindings, connection } = this.#released[this.#removedCount++];
      for (const binding of bindings.values()) {
        binding.release.run();
        binding.release.dropsEmits = Boolean(rules.removesSocketsLate);
      }
      internals.removeConnection(connection);
    }
  }

  /**
   * Forgets the released sockets when no handler runs any more. Until now their emits have reached the clients, and
   * their rooms have stayed, so that the leave of another socket could not raise `delete-room`.
   */
  finish() {
    const bindings = this.#released.flatMap((client) => [...client.bindings.values()]);
    for (const binding of bindings) binding.release.finish();
    for (const { link, id } of this.#released) link.releasedClients.delete(id);
    if (![...bindings, ...this.#claimed].some((it) => !it.release.hasListener && it.hasDisconnectHandlers)) return;
    const warning =
      "this process is still running after its sockets have moved. " +
      "They get no disconnect event, so stop their timers and forget them in socket.onRelease";
    setTimeout(this.#worker.settings.warn, EXIT_WARNING_MS, warning).unref();
  }

  /** Undefined if the client cannot move, and reconnects. @param {Client} client */
  #save(client) {
    if (client.isClosed) return undefined;
    try {
      checkOtherWorkers(client);
      return this.#takeSnapshot(client);
    } catch (error) {
      return void client.close("server shutting down", error.message);
    }
  }

  /**
   * Undefined if the program closes the client meanwhile. Throws the reason if its state cannot be saved.
   * @param {Client} client
   */
  #takeSnapshot(client) {
    const { method, rules } = this.#worker;
    try {
      for (const binding of client.bindings.values()) binding.saveData();
      const captured = new Map(Array.from(client.bindings.values(), (binding) => [binding, method.capture(binding)]));
      return client.isClosed ? undefined : { captured, json: encodeSnapshot(client, [...captured.values()]) };
    } catch (error) {
      if (rules.forbidsRecoveryIfUnsaved) client.forbidRecovery();
      throw error;
    }
  }

  /** @param {Client} client */
  #giveUp(client) {
    client.forget();
    client.link.releasedClients.set(client.id, client);
    for (const binding of client.bindings.values()) binding.phase = "released";
    this.#released.push(client);
  }
}

exports.Departures = Departures;
exports.SLOW_NODE_MS = SLOW_NODE_MS;
