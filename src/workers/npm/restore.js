// Rebuilds a client that another worker has released.
//
//   its state ─▶ middleware ─▶ its state ─▶ `connection` ─▶ its state before the first recorded event ─▶ those events ─▶ its state
"use strict";

const { Binding } = require("./binding");
const { quote } = require("./jobs");
const { checkOutcome, decodePayload } = require("./recording");
const { HIDDEN_WORK_TIMEOUT_MS, Rerun } = require("./rerun");
const { decodeRoom, encodeRoom } = require("./rooms");
const { deserialize, isPlain } = require("./values");
const { until } = require("./wait");

/** @import { Client } from "./client" */
/** @import { SocketSnapshot, SocketState } from "./guard" */

/** Version of the snapshot's format. Clients reconnect in a deploy that changes it. */
const SNAPSHOT_FORMAT = 1;
const SNAPSHOT_BYTES_MAX = 4 << 20;

/**
 * Throws the reason if sockets cannot move between two workers.
 * @typedef {{ move_version: string | null, recovery: boolean }} Switches
 * @param {Client} client @param {Switches} from @param {Switches} to
 */
function checkCompatible(client, from, to) {
  if (to.move_version === null) throw new Error("the next worker does not have the option move");
  if (from.move_version !== to.move_version) {
    client.forbidRecovery();
    throw new Error(`move.version has changed from ${quote(from.move_version)} to ${quote(to.move_version)}`);
  }
  if (from.recovery !== to.recovery) throw new Error("connectionStateRecovery was switched on or off");
}

/** Throws the reason if the client cannot be moved. @param {Client} client */
function takeSnapshot(client) {
  const { worker, bindings, request, connection } = client;
  const guards = Array.from(bindings.values(), (binding) => binding.guard);
  // The next worker checks this too, but only this one can run the `disconnect` handlers.
  const servers = worker.cluster.workers.filter(({ emit_only }) => !emit_only);
  const own = servers.find(({ id }) => id === worker.id);
  if (own) for (const other of servers) checkCompatible(client, own, other);
  const finding = guards.find((guard) => guard.finding)?.finding;
  if (finding) throw new Error(finding);
  const snapshot = JSON.stringify({
    format: SNAPSHOT_FORMAT,
    version: worker.settings.move.version,
    hasRecovery: worker.hasRecovery,
    request: { ...request, id: connection.id, transport: connection.transport.name },
    sockets: guards.map((guard) => guard.snapshot()),
  });
  if (snapshot.length > SNAPSHOT_BYTES_MAX) throw new Error("the data and the properties of its sockets exceed 4 MiB");
  return snapshot;
}

/** Restores a client, or makes it reconnect. @param {Client} client @param {import("./batch").Batch} batch @param {string} text @param {Record<number, string[]>} rooms The node's, by socket. */
async function restoreClient(client, batch, text, rooms) {
  const { worker } = client;
  /** @type {Rerun | undefined} */
  let rerun;
  try {
    const { format, version, hasRecovery, request, sockets } = JSON.parse(text);
    if (format !== SNAPSHOT_FORMAT) throw new Error("its last worker has another version of this package");
    client.movedEpochs = sockets.map((/** @type {SocketSnapshot} */ { origin }) => origin);
    checkCompatible(client, { move_version: version, recovery: hasRecovery }, { move_version: worker.settings.move?.version ?? null, recovery: worker.hasRecovery });
    // The rerun begins after the check, because a worker without `move` may run where its hooks are missing.
    rerun = new Rerun(client, batch);
    let isOpen = false;
    const onResult = (/** @type {boolean} */ isAllowed) => (isAllowed ? (isOpen = true) : rerun.refuse(client, "refused it"));
    await rerun.step("io.engine.use or allowRequest", () => client.open(request, onResult), () => isOpen);
    for (const snapshot of sockets) await restoreSocket(rerun, snapshot, rooms[snapshot.origin.id]);
    for (const binding of client.bindings.values()) binding.phase = "connected";
  } catch (error) {
    client.close("transport close", error.message);
  } finally {
    rerun?.end();
  }
}

/** @param {Rerun} rerun @param {SocketSnapshot} snapshot @param {string[] | undefined} rooms Undefined if the client has left meanwhile. */
async function restoreSocket(rerun, snapshot, rooms) {
  const { client } = rerun;
  const { bindings } = client.worker;
  await rerun.batch.schedule(snapshot.handshake.issued);
  if (client.isClosed) return;
  if (bindings.has(snapshot.origin.sid)) throw new Error("it has recovered on another connection");
  /** Each restore gets its own copy, because the program changes the objects. @type {() => SocketState} */
  const state = () => deserialize(snapshot.state);
  const last = state();
  /** @type {SocketState} */
  const before = deserialize(snapshot.beforeReplay ?? snapshot.state);
  /** @type {() => string[]} */
  const restore = () => {
    Object.assign(binding.socket.handshake, snapshot.handshake);
    return applyState(rerun, binding, { ...state(), ownership: before.ownership, deleted: [] }, binding.rooms);
  };
  const binding = new Binding(client, { ...snapshot.origin, restore });
  // The snapshot has the order of the rooms, and the node has the later changes.
  const current = rooms && new Set(rooms);
  binding.rooms = new Set([...last.rooms.filter((room) => current?.has(room) ?? true), ...(rooms ?? [])]);
  await rerun.step("the middleware or the connection handler", () => binding.connect());
  const { socket, guard } = binding;
  const waitForListeners = async (/** @type {string} */ name, /** @type {number} */ count) => {
    const isRegistered = () => socket.listenerCount(name) >= count;
    if (!isRegistered() && !(await until(isRegistered, HIDDEN_WORK_TIMEOUT_MS))) throw new Error(`the new worker did not add its listener for ${quote(name)}`);
  };

  if (snapshot.beforeReplay) {
    // A handler such as `if (socket.username) return` has to find the socket as it was the first time.
    const [known, values] = [new Set(before.paths), guard.values()];
    const deleted = last.paths.filter((path) => !known.has(path) && isPlain(values.get(path)));
    applyState(rerun, binding, { ...before, deleted }, new Set(before.rooms));
  }
  for (const event of snapshot.events) {
    if (snapshot.requiredListeners.some(([name]) => name === event.name)) await waitForListeners(event.name, 1);
    await replayEvent(rerun, binding, event);
  }
  for (const [name, count] of snapshot.requiredListeners) await waitForListeners(name, count);

  if (binding.phase === "ended") return;
  for (const name of snapshot.removedListeners) socket.removeAllListeners(name);
  const [missing] = applyState(rerun, binding, last, binding.rooms);
  guard.setUp.retain(last.ownership);
  if (missing) throw new Error(`its property ${quote(missing)} is not plain data, and the new worker did not set it. Add the event that sets it to move.replay, which repeats its writes`);
  Object.assign(socket, { recovered: snapshot.recovered });
  Object.assign(guard, { events: snapshot.events, beforeReplay: snapshot.beforeReplay });
  binding.origin.restore = undefined;
  binding.savedData = snapshot.savedData;
}

/** @param {Rerun} rerun @param {Binding} binding @param {import("./recording").RecordedEvent} event */
async function replayEvent(rerun, binding, event) {
  const { worker, guard } = binding;
  const data = worker.internals.decode(decodePayload(event.payload), "EVENT");
  /** @type {import("./recording").Outcome} */
  const outcome = {};
  await rerun.batch.schedule(event.at);
  const { joins } = guard;
  await rerun.step(`the event ${quote(event.name)}`, () => binding.deliverEvent(data, event.hasAck ? -1 : undefined, outcome));
  // A listener with callbacks has finished when it acks.
  if (event.outcome.ack && !outcome.ack && !outcome.isAsync) await until(() => outcome.ack, HIDDEN_WORK_TIMEOUT_MS);
  checkOutcome(event, outcome, guard.joins > joins);
}

/**
 * Changes the socket only in this process. That is muted, because the program may observe its rooms and its data.
 * @param {Rerun} rerun @param {Binding} binding @param {SocketState} state @param {Set<string>} rooms
 * @returns {string[]} The properties that are not plain, and that the socket lacks.
 */
function applyState(rerun, { socket, guard }, { fields, ownership, deleted }, rooms) {
  return rerun.runMuted(() => {
    const [missing, toJoin] = [guard.setUp.restore(socket, fields, ownership, new Set(deleted)), new Set(rooms)];
    for (const room of [...socket.rooms]) if (!toJoin.delete(encodeRoom(room))) socket.leave(room);
    socket.join(Array.from(toJoin, decodeRoom));
    return missing;
  });
}

exports.restoreClient = restoreClient;
exports.takeSnapshot = takeSnapshot;
