// The table of a run of the company benchmark, with a column for each phase, and its timing targets.
import { count, figure } from "../page/markdown.mjs";

const SLOWDOWN_MAX = 2;
const ACK_P99_LIMIT_MS = 250;

const PHASE_TITLES = { arrival: "Arrival", restart: "Rolling restart", crash: "Leader killed" };
const seconds = (ms) => figure(ms / 1000);
const PHASE_ROWS = [
  ["Until all stores are up to date (s)", ({ durationMs, error }) => (error ? "over " : "") + seconds(durationMs)],
  ["Users with an up-to-date store", ({ settled }) => count(settled)],
  ["Bystanders' ack p99 (ms)", ({ ackP99Ms }) => figure(ackP99Ms)],
  ["Bystanders' longest wait for an ack (ms)", ({ ackMaxMs }) => figure(ackMaxMs)],
  ["Hook requests", ({ hookRequests }) => count(hookRequests)],
  ["Slowest hook response (ms)", ({ hookWaitMaxMs }) => figure(hookWaitMaxMs)],
  ["Presence events", ({ presenceEvents }) => count(presenceEvents)],
  ["Requests refused with `retry`", ({ refusals }) => count(refusals)],
  ["Requests timed out", ({ timeouts }) => count(timeouts)],
  ["Sessions kept", ({ reconnects, lostSessions }) => `${count(reconnects - lostSessions)} of ${count(reconnects)}`],
  ["Disconnects from nodes in service", ({ strayDisconnects }) => count(strayDisconnects)],
  ["Failed readiness probes", ({ failedProbes }) => count(failedProbes)],
  ["Slowest readiness probe (ms)", ({ probeMaxMs }) => figure(probeMaxMs)],
];

const verdict = (isReached) => (isReached ? "reached" : "not reached");

export const header = ({ users, roomsPerUser, hookRate }) => [
  `${count(users)} users, each in ${count(roomsPerUser)} of ${count(2 * roomsPerUser)} rooms; ${count(hookRate)} logins/s`,
  ...Object.values(PHASE_TITLES),
];

function arrivalRows(users, needs, { listed, lastListMs, ackP99Ms }) {
  const slowdown = listed === users ? lastListMs / needs.slowestMs : Infinity;
  return [
    ["Users with a room list", count(listed)],
    ["Last room list (s)", seconds(lastListMs)],
    ["Ratio to the slower of the hook and the nodes", figure(slowdown)],
    [`Target: ratio at most ${SLOWDOWN_MAX}`, verdict(slowdown <= SLOWDOWN_MAX)],
    [`Target: bystanders' ack p99 below ${ACK_P99_LIMIT_MS} ms`, verdict(ackP99Ms < ACK_P99_LIMIT_MS)],
  ];
}

/** The rows for whatever `measureCompany` has measured. */
export function rowsOf({ users }, { needs, phases, messages }) {
  if (!needs) return [];
  const needRows = [
    ["At leisure, the hook needs (s)", seconds(needs.hookMs)],
    ["At leisure, the nodes need (s)", seconds(needs.nodesMs)],
  ];
  const firstRows = [...needRows, ...(phases.arrival ? arrivalRows(users, needs, phases.arrival) : [])];
  const cells = (format) => Object.keys(PHASE_TITLES).map((name) => (phases[name] ? format(phases[name]) : "n/a"));
  const messageRows = messages && [
    ["Whole run: missed deliveries", count(messages.undelivered)],
    ["Whole run: acknowledged messages not stored", `${count(messages.unstored)} of ${count(messages.acked)}`],
  ];
  return [
    ...firstRows.map((row) => [...row, "", ""]),
    ...PHASE_ROWS.map(([label, format]) => [label, ...cells(format)]),
    ...(messageRows ?? []).map(([label, cell]) => [label, "", "", cell]),
  ];
}
