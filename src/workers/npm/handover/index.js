// The option `handover`. It carries a socket's id, handshake, rooms and `data`, and the value that the program saves.
// The new worker runs the program's middleware and `connection` handlers as they are: nothing is replayed or muted.
//
//   state       what is carried
//   inventory   what is not carried, and only compared
//   properties  the part of that which can change
//   rebuild     the steps on the new worker
"use strict";

const { until } = require("../common/wait");
const { planPacedBatches } = require("../transfer/batch_plan");
const { findMissing, recordBaseline, takeInventory } = require("./inventory");
const { beforeDisconnect, rebuild } = require("./rebuild");
const { captureState, isSameState } = require("./state");

/** @import { Binding } from "../clients/binding" */
/** @typedef {ReturnType<typeof capture>} SocketSnapshot */

/** Time in which a callback of the set-up may still add a missing listener or property. */
const LATE_SET_UP_MS = 1000;
const LISTED_ITEMS_MAX = 4;
/** @type {import("../transfer/method").MoveRules} */
const RULES = {
  planBatches: planPacedBatches,
  needsFinalState: true,
  forbidsRecoveryIfUnsaved: true,
  hasLiveSetUp: true,
  ownsUntilCommit: true,
};

/** @param {Binding} binding */
function capture(binding) {
  const { id, ns, sid, generation, auth } = binding.origin;
  const { time, issued } = binding.socket.handshake;
  // `save` runs first, because it may remove listeners and properties that need not move.
  const state = captureState(binding);
  return {
    origin: { id, ns, sid, generation, auth },
    handshake: { time, issued },
    rooms: [...binding.rooms],
    savedData: binding.savedData,
    state,
    inventory: takeInventory(binding),
  };
}

/**
 * Rooms are not compared, because the node passes their changes to the new worker.
 * @param {Binding} binding
 * @param {SocketSnapshot} captured
 */
function compare(binding, { state, inventory }) {
  if (
    !isSameState(captureState(binding), state) ||
    JSON.stringify(takeInventory(binding)) !== JSON.stringify(inventory)
  ) {
    throw new Error("its state changed on the old worker during the move");
  }
}

/** @param {import("../clients/client").Client} client @param {{ sockets: SocketSnapshot[] }} snapshot */
async function verify(client, { sockets }) {
  const missing = () =>
    sockets.flatMap(({ origin, inventory }) =>
      client.bindings.has(origin.id) ? findMissing(client.bindings.get(origin.id), inventory) : [],
    );
  if (missing().length === 0 || (await until(() => missing().length === 0, LATE_SET_UP_MS))) return;
  const items = missing();
  const more = items.length > LISTED_ITEMS_MAX ? `, and ${items.length - LISTED_ITEMS_MAX} more` : "";
  client.reject(
    "transport close",
    `its new socket lacks ${items.slice(0, LISTED_ITEMS_MAX).join(", ")}${more}. ` +
      "Set that up again in handover.restore",
  );
}

/** @type {import("../transfer/method").MoveMethod} */
exports.method = {
  format: "handover/1",
  rules: RULES,
  capture,
  compare,
  rebuild,
  verify,
  beforeDisconnect,
  onSetUp: recordBaseline,
};
