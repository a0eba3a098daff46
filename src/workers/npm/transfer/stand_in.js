// Runs the `disconnect` handlers of a socket that the old worker has released, and whose move failed before the new
// worker's `connection` handlers. Only those handlers add the listeners, so they run for a stand-in: a socket without a
// client. It skips the middleware, which may have refused the move, and gets copies of the properties that the
// middleware set on the old worker.
"use strict";

const { AsyncLocalStorage } = require("node:async_hooks");
const { Client } = require("../clients/client");
const { Connection } = require("../clients/connection");
const { quote } = require("../common/jobs");
const { callListeners } = require("../common/listeners");
const { define, deserialize, isPlain, serialize } = require("../common/values");

/** @import { Binding } from "../clients/binding" */
/**
 * A property that a middleware has set. If its value cannot be copied, it has only the names of its `fields`.
 * @typedef {{ owner: string, key: string, value?: string, fields?: string[] }} SavedProperty
 */

const VALUE_CHARS_MAX = 64 << 10;
/** A stand-in waits for no other client. @type {any} */
const NO_BATCH = { schedule: async () => {} };

/**
 * Receives the errors of the timers and promises that a stand-in's listener has started.
 * @type {AsyncLocalStorage<(error: any) => void>}
 */
const errorReporter = new AsyncLocalStorage();

/** Node.js calls this before it handles an uncaught error, in the async context of the code that threw it. */
function captureStandInError() {
  const report = errorReporter.getStore();
  if (report) process.once("uncaughtException", report);
}

/** @param {any} socket @param {string} owner A path such as "socket.request". */
function resolveOwner(socket, owner) {
  return owner.split(".").reduce((object, key) => object?.[key], /** @type {any} */ ({ socket }));
}

/**
 * Undefined if the socket has no listener that would need a stand-in.
 * @param {Binding} binding
 * @returns {SavedProperty[] | undefined}
 */
function saveForStandIn({ socket, middlewareProperties }) {
  if (socket.listenerCount("disconnect") + socket.listenerCount("disconnecting") === 0) return undefined;
  return middlewareProperties.flatMap(([owner, key]) => {
    const current = resolveOwner(socket, owner)?.[key];
    if (!isPlain(current)) return { owner, key, fields: Object.keys(current) };
    // The rest of the snapshot has the plain data.
    if (owner === "socket.data") return [];
    const value = serialize([current]);
    return value.length <= VALUE_CHARS_MAX ? { owner, key, value } : { owner, key, fields: [] };
  });
}

class StandIn extends Client {
  isStandIn = true;
  #request;
  #properties;

  /** @param {Client} failed @param {SavedProperty[]} properties */
  constructor({ worker, id, connection }, properties) {
    super(worker, /** @type {any} */ ({ clients: new Map() }), id);
    this.#request = connection?.request;
    this.#properties = properties;
  }

  /** @type {Client["open"]} */
  open(request, done) {
    this.request = request;
    this.connection = new Connection(this, request, this.#request);
    this.worker.internals.openConnection(this.connection);
    done(true);
  }

  /** @type {Client["prepareSocket"]} */
  prepareSocket(socket) {
    for (const { owner, key, value } of this.#properties)
      if (value) define(resolveOwner(socket, owner), key, deserialize(value)[0]);
  }

  /**
   * The listeners may depend on other work of the middleware, so their errors must not end the process.
   * @type {Client["emitEvent"]}
   */
  emitEvent(emitter, name, args) {
    const report = (/** @type {any} */ error) =>
      this.worker.settings.warn(
        `a ${quote(name)} handler threw while cleaning up after a failed move: ${error?.stack ?? error}`,
      );
    process.off("uncaughtExceptionMonitor", captureStandInError).on("uncaughtExceptionMonitor", captureStandInError);
    const catching = (/** @type {Function} */ listener) => async () => {
      try {
        await errorReporter.run(report, () => listener.apply(emitter, args));
      } catch (error) {
        report(error);
      }
    };
    return callListeners(emitter.rawListeners(name).map(catching), emitter, []);
  }

  send() {}

  forbidRecovery() {}

  /** The failed move has logged its reason already. @param {string} reason */
  end(reason) {
    super.end(reason);
  }
}

/**
 * A property that has no copy, and that the engine's middleware has not set again.
 * @param {Client} failed
 * @param {SavedProperty[]} properties
 */
function findMissingProperty({ connection }, properties) {
  return properties.find(({ owner, key, fields }) => {
    const current = resolveOwner({ request: connection?.request }, owner)?.[key];
    return fields && !(current && fields.every((field) => Object.hasOwn(current, field)));
  });
}

/**
 * @param {Client} failed
 * @param {import("./snapshot").Snapshot} snapshot
 * @param {import("./method").ArrivalFacts} facts
 */
async function disconnectUnrestoredSockets(failed, snapshot, facts) {
  const { worker } = failed;
  for (const saved of snapshot.sockets) {
    const properties = snapshot.standIns?.[saved.origin.id];
    if (!properties || failed.connecting.get(saved.origin.ns)?.hasConnected) continue;
    const missing = findMissingProperty(failed, properties);
    if (missing) {
      const name = quote(`${missing.owner}.${missing.key}`);
      worker.settings.warn(
        `no disconnect handler ran after a failed move, because ${name} cannot be copied. ` +
          "With handover, you can avoid this by starting the new worker before you stop the old one",
      );
      continue;
    }
    const standIn = new StandIn(failed, properties);
    const end = () => standIn.end("transport close");
    const ended = worker.method.rebuild(standIn, NO_BATCH, { ...snapshot, sockets: [saved] }, facts).then(end, end);
    // A recovery of the same session waits for this.
    void standIn.blockOn(ended);
    await ended;
  }
}

exports.disconnectUnrestoredSockets = disconnectUnrestoredSockets;
exports.saveForStandIn = saveForStandIn;
