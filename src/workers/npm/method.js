// The interface of the two ways to move a socket: the option `handover`, and the older option `move`. Each has a folder of its
// own, which is loaded only if the program uses that option.
"use strict";

/** @import { Batch } from "./batch" */
/** @import { Binding } from "./binding" */
/** @import { Client } from "./client" */
/** @import { Snapshot } from "./snapshot" */
/**
 * A function that throws makes the client reconnect. The error's message continues a sentence after "because".
 * @typedef {object} MoveMethod
 * @property {string | number} format The format of its snapshots. Clients reconnect in a deploy that changes it.
 * @property {(binding: Binding) => any} capture Returns the snapshot of one socket.
 * @property {(binding: Binding, captured: any, hasHeardWorkers: boolean) => void} compare Throws if the socket has changed since.
 *   `hasHeardWorkers` is true if an event of `serverSideEmit` has arrived meanwhile.
 * @property {(client: Client, batch: Batch, snapshot: Snapshot, arrival: ArrivalFacts) => Promise<void>} rebuild Makes the sockets
 *   on the new worker. The other clients of the batch wait for this.
 * @property {(client: Client, snapshot: Snapshot) => Promise<void>} [verify] Throws if the new sockets lack something.
 * @property {(worker: import("./worker").Worker, to: import("./outbox").Selection) => void} [beforeDisconnect] Is called before
 *   `disconnectSockets` reaches the nodes.
 * @property {(binding: Binding) => void} [onSetUp] Is called when a `connection` handler has returned, and when its promise has settled.
 * @property {(binding: Binding) => import("./move/guard").Guard} [guard]
 * @property {() => import("./move/rerun").Rerun | undefined} [currentRerun]
 */
/**
 * @typedef {object} ArrivalFacts
 * @property {Record<number, string[]>} rooms The current rooms on the node, by socket. A socket that has ended is missing.
 * @property {boolean} gap True if no worker had the client for a while.
 */

/** Undefined if the clients reconnect in a deploy. @param {import("./options").Settings} settings @returns {MoveMethod | undefined} */
function loadMoveMethod({ handover, move }) {
  if (handover) return require("./handover/index").method;
  return move && require("./move/index").loadMethod();
}

exports.loadMoveMethod = loadMoveMethod;
