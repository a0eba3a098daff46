// The events of `move.replay` that one socket has received, each with its outcome.
//
// A replay can take another path than the original: a name that was taken may be free now. The outcomes show that.
"use strict";

const { quote } = require("../common/jobs");

const EVENTS_MAX = 64;
const BYTES_MAX = 1 << 20;

/**
 * Whether the listeners joined a room at once or returned a promise, and the kind of their ack.
 * @typedef {{ hasJoined?: boolean, isAsync?: boolean, ack?: string }} Outcome
 */
/** @typedef {{ name: string, payload: string[], hasAck: boolean, at: number, outcome: Outcome }} RecordedEvent */

/** Tells the usual forms of success and failure apart, and ignores the values in them. @param {any[]} args */
function classifyAck([first]) {
  if (first === undefined || first === null || typeof first === "boolean") return String(first ?? null);
  return first.error || first.ok === false || first.success === false || first.status === "error"
    ? "error"
    : typeof first;
}

/** @param {Outcome} a @param {Outcome} b */
function haveDifferentAcks(a, b) {
  return a.ack !== undefined && b.ack !== undefined && a.ack !== b.ack;
}

/**
 * Throws if a replay had another outcome.
 * @param {RecordedEvent} event
 * @param {Outcome} replayed
 * @param {boolean} hasJoinedAtAll
 */
function checkOutcome({ name, outcome }, replayed, hasJoinedAtAll) {
  if (haveDifferentAcks(outcome, replayed))
    throw new Error(`the event ${quote(name)} got another kind of ack in its replay`);
  // A join may come before an `await` in one run and after it in the other.
  if (outcome.hasJoined ? hasJoinedAtAll : !replayed.hasJoined || outcome.isAsync) return;
  throw new Error(
    `the event ${quote(name)} joined a room ${outcome.hasJoined ? "the first time, but not" : "only"} in its replay`,
  );
}

/** Leaves out the attempts that the program refused before it accepted one. @param {RecordedEvent[]} events */
function withoutRefused(events) {
  return events.filter(({ name, outcome }, index) => {
    const isAcceptedRetry = (/** @type {RecordedEvent} */ later) =>
      later.name === name && later.outcome.hasJoined && haveDifferentAcks(outcome, later.outcome);
    return outcome.hasJoined || !events.slice(index + 1).some(isAcceptedRetry);
  });
}

/** @param {RecordedEvent[]} events */
function exceedsLimits(events) {
  const parts = events.flatMap(({ payload }) => payload);
  return events.length > EVENTS_MAX || parts.reduce((sum, part) => sum + part.length, 0) > BYTES_MAX;
}

/** @param {import("../nodes/frame").Payload} payload */
function encodePayload({ json, attachments }) {
  return [json, ...attachments.map((one) => one.toString("base64"))];
}

/** @param {string[]} parts */
function decodePayload([json, ...attachments]) {
  return { json, attachments: attachments.map((one) => Buffer.from(one, "base64")) };
}

exports.checkOutcome = checkOutcome;
exports.classifyAck = classifyAck;
exports.decodePayload = decodePayload;
exports.encodePayload = encodePayload;
exports.exceedsLimits = exceedsLimits;
exports.withoutRefused = withoutRefused;
