// The snapshot with which a client passes from one worker to the next, and the check that the two workers agree.
"use strict";

const { quote } = require("../common/jobs");

/** @import { Client } from "../clients/client" */
/**
 * Released versions of the package read these fields too.
 * @typedef {object} Snapshot
 * @property {string | number} format
 * @property {"handover" | "move"} [option] Released versions leave it out, and have only `move`.
 * @property {string} version
 * @property {boolean} hasRecovery
 * @property {import("../clients/connection").ClientRequest} request
 * @property {any[]} sockets
 * @property {number[]} [withCleanUp] The sockets that have `disconnect` handlers. Older versions leave it out.
 */
/**
 * The options on which two workers must agree.
 * @typedef {{ option?: "handover" | "move", version?: string, hasRecovery: boolean }} Switches
 */

const SNAPSHOT_BYTES_MAX = 4 << 20;

/** @param {import("../worker").Worker} worker @returns {Switches} */
function ownSwitches({ settings: { handover, move }, hasRecovery }) {
  return {
    option: handover ? "handover" : move ? "move" : undefined,
    version: (handover ?? move)?.version,
    hasRecovery,
  };
}

/** @param {import("../nodes/link").NodeStatus["workers"][0]} listed @returns {Switches} */
function listedSwitches({ handover_version: handover, move_version: move, recovery }) {
  const option = typeof handover === "string" ? "handover" : typeof move === "string" ? "move" : undefined;
  return { option, version: handover ?? move, hasRecovery: recovery };
}

/**
 * Throws the reason if sockets cannot move between two workers.
 * @param {Client} client
 * @param {Switches} from
 * @param {Switches} to
 */
function checkCompatible(client, from, to) {
  if (from.option !== to.option) throw new Error(`the next worker does not have the option ${from.option}`);
  if (from.version !== to.version) {
    client.forbidRecovery();
    throw new Error(`${from.option}.version has changed from ${quote(from.version)} to ${quote(to.version)}`);
  }
  if (from.hasRecovery !== to.hasRecovery) throw new Error("connectionStateRecovery was switched on or off");
}

/**
 * Checks the other workers before a client is released, because only its own worker is sure to have its `disconnect`
 * handlers.
 * @param {Client} client
 */
function checkOtherWorkers(client) {
  const { worker, link } = client;
  // A node of a released version does not list the option `handover`.
  if (worker.settings.handover && !link.knowsCommit) return;
  const servers = (link.status?.workers ?? []).filter(({ emit_only }) => !emit_only);
  // The node shortens a long version, so this worker's own is read from the list too.
  const own = servers.find(({ id }) => id === worker.id);
  if (own) for (const other of servers) checkCompatible(client, listedSwitches(own), listedSwitches(other));
}

/** Throws the reason if the client cannot be moved. @param {Client} client @param {unknown[]} sockets */
function encodeSnapshot({ worker, request, connection, bindings }, sockets) {
  const { option, version, hasRecovery } = ownSwitches(worker);
  const current = Object.assign({}, request, { id: connection.id, transport: connection.transport.name });
  const withCleanUp = [...bindings.keys()].filter((id) => bindings.get(id).hasDisconnectHandlers);
  const text = JSON.stringify({
    format: worker.method.format,
    option,
    version,
    hasRecovery,
    request: current,
    sockets,
    withCleanUp,
  });
  if (text.length > SNAPSHOT_BYTES_MAX) throw new Error("the state of its sockets exceeds 4 MiB");
  return text;
}

/**
 * Throws the reason if this worker cannot take the client.
 * @param {Client} client
 * @param {string} text
 * @returns {Snapshot}
 */
function decodeSnapshot(client, text) {
  const { worker } = client;
  /** @type {Snapshot} */
  const snapshot = JSON.parse(text);
  snapshot.option ??= "move";
  const own = ownSwitches(worker);
  if (snapshot.option === own.option && snapshot.format !== worker.method.format)
    throw new Error("its last worker has another version of this package");
  client.movedEpochs = snapshot.sockets.map(({ origin }) => origin);
  checkCompatible(client, snapshot, own);
  return snapshot;
}

exports.checkOtherWorkers = checkOtherWorkers;
exports.decodeSnapshot = decodeSnapshot;
exports.encodeSnapshot = encodeSnapshot;
