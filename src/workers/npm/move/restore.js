// Rebuilds a client with `move`.
//
//   its state ─▶ middleware ─▶ its state ─▶ `connection` ─▶ its state before the first recorded event ─▶ those events
//             ─▶ its state
"use strict";

const { Binding } = require("../clients/binding");
const { quote } = require("../common/jobs");
const { decodeRoom, encodeRoom } = require("../common/rooms");
const { deserialize, isPlain } = require("../common/values");
const { sleep, until } = require("../common/wait");
const { ADVICE_FOR_PROPERTY } = require("./guard");
const { checkOutcome, decodePayload } = require("./recording");
const { HIDDEN_WORK_TIMEOUT_MS, Rerun } = require("./rerun");

/** @import { SocketSnapshot, SocketState } from "./guard" */

/**
 * Time for the callbacks of a replay that has failed late. They may not expect the `disconnect` handlers before them.
 */
const LAST_CALLBACKS_MS = 250;

/** @type {import("../transfer/method").MoveMethod["rebuild"]} */
async function rebuild(client, batch, { request, sockets }, { rooms }) {
  const rerun = new Rerun(client, batch);
  try {
    let isOpen = false;
    const onResult = (/** @type {boolean} */ isAllowed) =>
      isAllowed ? (isOpen = true) : rerun.refuse(client, "refused it");
    await rerun.step(
      "io.engine.use or allowRequest",
      () => client.open(request, onResult),
      () => isOpen,
    );
    for (const snapshot of sockets) await restoreSocket(rerun, snapshot, rooms[snapshot.origin.id]);
  } finally {
    rerun.end();
  }
}

/**
 * @param {Rerun} rerun
 * @param {SocketSnapshot} snapshot
 * @param {string[] | undefined} rooms Undefined if the client has left meanwhile.
 */
async function restoreSocket(rerun, snapshot, rooms) {
  const { client } = rerun;
  const { bindings, internals } = client.worker;
  await rerun.batch.schedule(snapshot.handshake.issued);
  if (client.isClosed) return;
  if (bindings.has(snapshot.origin.sid)) throw new Error("it has recovered on another connection");
  /** Each restore gets its own copy, because the program changes the objects. @type {() => SocketState} */
  const state = () => deserialize(snapshot.state);
  const last = state();
  /** @type {SocketState} */
  const before = deserialize(snapshot.beforeReplay ?? snapshot.state);
  const restore = () => {
    const { socket, guard } = binding;
    Object.assign(socket.handshake, snapshot.handshake);
    internals.whileListed(socket, () =>
      applyState(rerun, binding, { ...state(), ownership: before.ownership, deleted: [] }, binding.rooms),
    );
    guard.hasEnteredRooms = true;
  };
  const binding = new Binding(client, { ...snapshot.origin, restore });
  // The snapshot has the order of the rooms, and the node has the later changes.
  const current = rooms && new Set(rooms);
  binding.rooms = new Set([...last.rooms.filter((room) => current?.has(room) ?? true), ...(rooms ?? [])]);
  await rerun.step("the middleware or the connection handler", () => binding.connect());
  const { socket, guard } = binding;
  const waitForListeners = async (/** @type {string} */ name, /** @type {number} */ count) => {
    const isRegistered = () => socket.listenerCount(name) >= count;
    if (!isRegistered() && !(await until(isRegistered, HIDDEN_WORK_TIMEOUT_MS)))
      throw new Error(`the new worker did not add its listener for ${quote(name)}`);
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
  const problem = guard.findDifference(snapshot);
  if (problem) {
    await sleep(LAST_CALLBACKS_MS);
    client.forbidRecovery();
    throw new Error(problem);
  }
  for (const name of snapshot.removedListeners) socket.removeAllListeners(name);
  const [missing] = applyState(rerun, binding, last, binding.rooms);
  guard.setUp.retain(last.ownership);
  if (missing)
    throw new Error(
      `its property ${quote(missing)} is not plain data, and the new worker did not set it. ${ADVICE_FOR_PROPERTY}`,
    );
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
  await rerun.step(`the event ${quote(event.name)}`, () =>
    binding.deliverEvent(data, event.hasAck ? -1 : undefined, outcome),
  );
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

exports.rebuild = rebuild;
