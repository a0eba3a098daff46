// The interface of the two ways to move a socket: the option `handover`, and the older option `move`. Each has a folder
// of its own, which is loaded only if the program uses that option.
"use strict";

const { planLargeBatches } = require("./batch_plan");

/** @import { Batch } from "./batch" */
/** @import { Binding } from "../clients/binding" */
/** @import { Client } from "../clients/client" */
/** @import { Snapshot } from "./snapshot" */
/**
 * A function that throws makes the client reconnect. The error's message continues a sentence after "because".
 * @typedef {object} MoveMethod
 * @property {string | number} format The format of its snapshots. Clients reconnect in a deploy that changes it.
 * @property {MoveRules} rules
 * @property {(binding: Binding) => any} capture Returns the snapshot of one socket.
 * @property {(binding: Binding, captured: any, hasHeardWorkers: boolean) => void} compare Throws if the socket has
 *   changed since. `hasHeardWorkers` is true if an event of `serverSideEmit` has arrived meanwhile.
 * @property {(client: Client, batch: Batch, snapshot: Snapshot, arrival: ArrivalFacts) => Promise<void>} rebuild Makes
 *   the sockets on the new worker. The other clients of the batch wait for this.
 * @property {(client: Client, snapshot: Snapshot) => Promise<void>} [verify] Throws if the new sockets lack something.
 * @property {(worker: import("../worker").Worker, to: import("../messaging/outbox").Selection) => void}
 *   [beforeDisconnect] Is called before `disconnectSockets` reaches the nodes.
 * @property {(binding: Binding) => void} [onSetUp] Is called when a `connection` handler has returned, and when its
 *   promise has settled.
 * @property {(binding: Binding) => import("../move/guard").Guard} [guard]
 * @property {() => import("../move/rerun").Rerun | undefined} [currentRerun]
 */
/**
 * The differences between the methods in the steps that they share.
 * @typedef {object} MoveRules
 * @property {import("./batch_plan").BatchPlanner} planBatches The plan for clients that can leave while others stay.
 * @property {boolean} [needsFinalState] No change after a snapshot may be lost. Only a commit notices such a change, so
 *   without a successor all clients are saved at one instant, when no handler runs.
 * @property {boolean} [forbidsRecoveryIfUnsaved] A client whose state could not be saved reconnects as a new one.
 * @property {boolean} [hasLiveSetUp] The calls of a moved socket's middleware and `connection` handlers take effect.
 * @property {boolean} [ownsUntilCommit] The old worker runs the `disconnect` handlers of a failed move unless the
 *   new one claims them, and commits only a restored client. Otherwise the set-up may outlast the old worker.
 * @property {boolean} [removesSocketsLate] Released sockets stay in the program for as long as possible, so that the
 *   handlers of other clients find them. After that their emits are dropped without a warning.
 * @property {boolean} [waitsWhileBatchProgresses] The timeout for the slow clients of a batch begins again with each
 *   restored client.
 */
/**
 * @typedef {object} ArrivalFacts
 * @property {Record<number, string[]>} rooms The current rooms on the node, by socket. A socket that has ended is
 *   missing.
 * @property {boolean} gap True if no worker had the client for a while.
 */

/** The rules of a worker without a method, whose clients reconnect. @type {MoveRules} */
const RECONNECT_RULES = { planBatches: planLargeBatches };

/**
 * Undefined if the clients reconnect in a deploy.
 * @param {import("../options").Settings} settings
 * @returns {MoveMethod | undefined}
 */
function loadMoveMethod({ handover, move }) {
  if (handover) return require("../handover/index").method;
  return move && require("../move/index").loadMethod();
}

exports.RECONNECT_RULES = RECONNECT_RULES;
exports.loadMoveMethod = loadMoveMethod;
