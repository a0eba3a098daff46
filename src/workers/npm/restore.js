// Rebuilds a client that another worker has released.
//
//   its state ─▶ middleware ─▶ its state ─▶ `connection` ─▶ its state before the first recorded event ─▶ those events ─▶ its state
"use strict";

const { Binding } = require("./binding");
const { quote } = require("./jobs");
const { HIDDEN_WORK_TIMEOUT_MS, Rerun } = require("./rerun");
const { decodeRoom, deletePath, deserialize, encodeRoom, restoreFields, serialize } = require("./values");
const { until } = require("./wait");

/** @import { Client } from "./client" */
/** @import { SocketSnapshot, SocketState } from "./guard" */

/** Version of the snapshot's format. Clients reconnect in a deploy that changes it. */
const SNAPSHOT_FORMAT = 1;
const SNAPSHOT_BYTES_MAX = 4 << 20;

/** Throws the reason if the client cannot be moved. @param {Client} client */
function takeSnapshot({ worker, bindings, request, connection }) {
  const guards = Array.from(bindings.values(), (binding) => binding.guard);
  const finding = guards.find((guard) => guard.finding)?.finding;
  if (finding) throw new Error(finding);
  const snapshot = serialize({
    format: SNAPSHOT_FORMAT,
    version: worker.settings.move.version,
    hasRecovery: worker.hasRecovery,
    request: { ...request, id: connection.id, transport: connection.transport.name },
    sockets: guards.map((guard) => guard.snapshot()),
  });
  if (snapshot.length > SNAPSHOT_BYTES_MAX) throw new Error("the data and the properties of its sockets exceed 2 MiB");
  return snapshot;
}

/** Restores a client, or makes it reconnect. @param {Client} client @param {string} text @param {Record<number, string[]>} rooms The node's, by socket. */
async function restoreClient(client, text, rooms) {
  const { worker } = client;
  const rerun = new Rerun(client);
  try {
    const { format, version, hasRecovery, request, sockets } = deserialize(text);
    if (format !== SNAPSHOT_FORMAT) throw new Error("its last worker has another version of this package");
    if (!worker.settings.move) throw new Error("this worker does not have the option move");
    if (version !== worker.settings.move.version) throw new Error(`move.version has changed from ${quote(version)} to ${quote(worker.settings.move.version)}`);
    if (hasRecovery !== worker.hasRecovery) throw new Error("connectionStateRecovery was switched on or off");
    /** @type {boolean | undefined} */
    let isAllowed;
    await rerun.step("the engine's middleware", () => client.open(request, (result) => (isAllowed = result)), () => isAllowed !== undefined);
    if (!isAllowed) throw new Error("io.engine.use or allowRequest refused it on the new worker");
    for (const snapshot of sockets) await restoreSocket(rerun, snapshot, rooms[snapshot.origin.id]);
    for (const binding of client.bindings.values()) binding.phase = "connected";
  } catch (error) {
    client.close("transport close", error.message);
  } finally {
    rerun.end();
  }
}

/** @param {Rerun} rerun @param {SocketSnapshot} snapshot @param {string[] | undefined} rooms Undefined if the client has left meanwhile. */
async function restoreSocket(rerun, snapshot, rooms) {
  const { client } = rerun;
  const { internals, bindings } = client.worker;
  if (bindings.has(snapshot.origin.sid)) throw new Error("it has recovered on another connection");
  /** Each use gets its own copy, because the program changes the objects. @type {() => SocketState} */
  const state = () => deserialize(snapshot.state);
  /** @type {() => string[]} */
  const restore = () => {
    Object.assign(binding.socket.handshake, snapshot.handshake);
    setRooms(rerun, binding, binding.rooms);
    return restoreFields(binding.socket, state().fields);
  };
  const binding = new Binding(client, { ...snapshot.origin, restore });
  // The snapshot has the order of the rooms, and the node has the later changes.
  const current = rooms && new Set(rooms);
  binding.rooms = new Set([...state().rooms.filter((room) => current?.has(room) ?? true), ...(rooms ?? [])]);
  await rerun.step("the middleware or the connection handler", () => binding.connect());
  const { socket, guard } = binding;
  const waitForListeners = async (/** @type {string} */ name, /** @type {number} */ count) => {
    const isRegistered = () => socket.listenerCount(name) >= count;
    if (!isRegistered() && !(await until(isRegistered, HIDDEN_WORK_TIMEOUT_MS))) throw new Error(`the new worker did not add its listener for ${quote(name)}`);
  };

  if (snapshot.beforeReplay) {
    // A handler such as `if (socket.username) return` has to find the socket as it was the first time.
    /** @type {SocketState} */
    const before = deserialize(snapshot.beforeReplay);
    const known = new Set(before.paths);
    for (const path of state().paths) if (!known.has(path)) deletePath(socket, path);
    restoreFields(socket, before.fields);
    setRooms(rerun, binding, new Set(before.rooms));
  }
  for (const [index, { name, payload, hasAck }] of snapshot.events.entries()) {
    if (snapshot.requiredListeners.has(name)) await waitForListeners(name, 1);
    const data = internals.decode({ ...payload, attachments: payload.attachments.map((one) => Buffer.from(one)) }, "EVENT");
    await rerun.step(`the event ${quote(name)}`, () => internals.deliverEvent(socket, data, hasAck ? -1 - index : undefined));
  }
  for (const [name, count] of snapshot.requiredListeners) await waitForListeners(name, count);

  if (binding.phase === "ended") return;
  for (const name of snapshot.removedListeners) socket.removeAllListeners(name);
  for (const path of snapshot.deletedPaths) deletePath(socket, path);
  const [missing] = restore();
  if (missing) throw new Error(`its property ${quote(missing)} is not plain data, and the new worker did not set it. Add the event that sets it to move.replay`);
  Object.assign(socket, { recovered: snapshot.recovered });
  Object.assign(guard, { events: snapshot.events, beforeReplay: snapshot.beforeReplay });
  binding.origin.restore = undefined;
  binding.savedData = snapshot.savedData;
}

/** Changes the rooms only in this process. @param {Rerun} rerun @param {Binding} binding @param {Set<string>} rooms */
function setRooms(rerun, { socket }, rooms) {
  rerun.runMuted(() => {
    const missing = new Set(rooms);
    for (const room of [...socket.rooms]) if (!missing.delete(encodeRoom(room))) socket.leave(room);
    socket.join(Array.from(missing, decodeRoom));
  });
}

exports.restoreClient = restoreClient;
exports.takeSnapshot = takeSnapshot;
