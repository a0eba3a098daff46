// Rebuilds a client with `handover`.
//
//   the carried state ─▶ middleware ─▶ `connection` ─▶ check that they kept that state ─▶ the program's `restore`
"use strict";

const { Binding } = require("../clients/binding");
const { quote } = require("../common/jobs");
const { isolate } = require("../common/listeners");
const { decodeRoom, encodeRooms } = require("../common/rooms");
const { until } = require("../common/wait");
const { recordBaseline } = require("./inventory");
const { decodeState, describeException, findChangedKey } = require("./state");

/** @import { Client } from "../clients/client" */
/** @import { SocketSnapshot } from "./index" */

const STEP_TIMEOUT_MS = 10_000;
const SET_UP = "its middleware or connection handler";

/** The clients that are being rebuilt, each with the snapshots of its sockets. @type {Map<Client, SocketSnapshot[]>} */
const arriving = new Map();

/** @type {import("../transfer/method").MoveMethod["rebuild"]} */
async function rebuild(client, batch, { request, sockets }, { rooms, gap }) {
  arriving.set(client, sockets);
  try {
    let isDecided = false;
    let isAllowed = false;
    isolate(() => client.open(request, (result) => ([isDecided, isAllowed] = [true, result])));
    await waitForStep(client, "io.engine.use or allowRequest", () => isDecided);
    if (!isAllowed) throw new Error("io.engine.use or allowRequest refused it on the new worker");
    for (const saved of sockets) {
      await batch.schedule(saved.handshake.issued);
      if (client.isClosed) return;
      const binding = await setUp(client, saved, rooms[saved.origin.id] ?? saved.rooms);
      await callRestore(binding, decodeState(saved.state).value, gap);
    }
  } catch (error) {
    client.reject("transport close", error.message);
  } finally {
    arriving.delete(client);
  }
}

/**
 * The set-up of a client may end its user's other sessions, and so select a socket of its own that does not exist here
 * yet. Its node would disconnect that one permanently.
 * @type {import("../transfer/method").MoveMethod["beforeDisconnect"]}
 */
function beforeDisconnect(worker, { ns, rooms, except }) {
  const isIn = (/** @type {SocketSnapshot} */ saved, /** @type {string[]} */ names) =>
    names.some((name) => saved.rooms.includes(name));
  const isSelected = (/** @type {SocketSnapshot} */ saved) =>
    saved.origin.ns === ns && (rooms.length === 0 || isIn(saved, rooms)) && !isIn(saved, except);
  for (const [client, sockets] of arriving) {
    if (client.worker === worker && sockets.some(isSelected))
      client.reject("transport close", "the program disconnected it on the new worker");
  }
}

/**
 * Throws if the step takes too long, or the move has ended.
 * @param {Client} client
 * @param {string} name
 * @param {() => boolean} isDone
 */
async function waitForStep(client, name, isDone) {
  if (!(await until(() => client.isClosed || isDone(), STEP_TIMEOUT_MS)))
    throw new Error(`${name} did not finish on the new worker within 10 s`);
  if (client.isClosed) throw new Error("its move has ended");
}

/**
 * Makes the socket with its carried state, and runs the middleware and the `connection` handlers.
 * @param {Client} client
 * @param {SocketSnapshot} saved
 * @param {string[]} roomsOfNode
 */
async function setUp(client, saved, roomsOfNode) {
  const { bindings, internals } = client.worker;
  if (bindings.has(saved.origin.sid)) throw new Error("it has recovered on another connection");
  // The snapshot has the order of the rooms, and the node has the later changes.
  const current = new Set(roomsOfNode);
  const rooms = new Set([...saved.rooms.filter((room) => current.has(room)), ...current]);
  const restore = () => {
    const { socket } = binding;
    binding.origin.restore = undefined;
    binding.data = decodeState(saved.state).data;
    Object.assign(socket, { recovered: true });
    Object.assign(socket.handshake, saved.handshake);
    internals.whileListed(socket, () => socket.join(Array.from(rooms, decodeRoom)));
  };
  const binding = Object.assign(new Binding(client, { ...saved.origin, restore }), {
    rooms,
    savedData: saved.savedData,
    defersRooms: true,
  });
  isolate(() => binding.connect());
  // An ack that no handler awaits does not count, because the client may never send it.
  await waitForStep(client, SET_UP, () => client.jobs.pending().every((job) => job.isAck));
  checkSetUp(binding, saved);
  return binding;
}

/**
 * Throws if the set-up has undone a change that the socket had on the old worker.
 * @param {Binding} binding
 * @param {SocketSnapshot} saved
 */
function checkSetUp(binding, { origin: { sid }, state, inventory }) {
  const { socket, rooms } = binding;
  const deleted = Object.fromEntries(inventory.deletedData.map((key) => [key, undefined]));
  const key = findChangedKey({ ...deleted, ...decodeState(state).data }, binding.data);
  if (key !== undefined)
    throw new Error(
      `${SET_UP} changed ${quote(`socket.data.${key}`)}. Skip that if socket.moved, or do it in handover.restore`,
    );
  // socket.io joins this room at each connect.
  if (!rooms.has(sid)) socket.leave(sid);
  const room = encodeRooms(socket.rooms).find((room) => !rooms.has(room));
  if (room !== undefined) {
    // The reason leaves the room out, so that the nodes count all such clients together.
    binding.worker.settings.warn(
      `a moved socket has joined the room ${quote(room)} during its set-up: ` +
        "in its own handlers, or through any socketsJoin of this worker",
    );
    throw new Error(
      `${SET_UP} joined a room that it was not in. Skip that if socket.moved, or do it in handover.restore`,
    );
  }
  binding.sendDeferredRooms();
}

/** @param {Binding} binding @param {unknown} value @param {boolean} gap */
async function callRestore(binding, value, gap) {
  const { restore } = binding.worker.settings.handover;
  if (!restore) return;
  /** @type {{ problem?: string } | undefined} */
  let outcome;
  isolate(async () => {
    try {
      outcome =
        (await restore(binding.socket, value, { gap })) === false ? { problem: "handover.restore declined it" } : {};
    } catch (error) {
      outcome = { problem: describeException(binding, "restore", error) };
    }
  });
  await waitForStep(binding.client, "handover.restore", () => Boolean(outcome));
  if (outcome.problem) throw new Error(outcome.problem);
  recordBaseline(binding);
}

exports.beforeDisconnect = beforeDisconnect;
exports.rebuild = rebuild;
