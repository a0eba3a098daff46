"use strict";

// Figures of the whole chat: its traffic, its size, its retention and the webhook's backlog. A cluster that serves only
// workers shows their rooms and sockets instead.

/** Age of the webhook's oldest event from which the backlog is highlighted. */
const BACKLOG_LATE_MS = 60_000;
/** A limit from this value on stands for none. */
const UNLIMITED = Number.MAX_SAFE_INTEGER;

/** @param {number} number */
const formatNumber = (number) => number.toLocaleString("en", { maximumFractionDigits: number < 10 ? 1 : 0 });
/** @param {number} ms */
const formatLatency = (ms) => (ms < 10 ? `${formatNumber(ms)} ms` : duration(ms));

/** @param {number} bytes */
function formatBytes(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const power = Math.min(Math.floor(Math.log2(bytes || 1) / 10), units.length - 1);
  return `${formatNumber(bytes / 1024 ** power)} ${units[power]}`;
}

/** @param {{ messages: number, bytes: number, ttl_ms: number }} retention */
function retentionFigure({ messages, bytes, ttl_ms: ttl }) {
  const days = ttl / 86_400_000;
  const time = ttl >= UNLIMITED ? "forever" : Number.isInteger(days) ? count(days, "day") : duration(ttl);
  const limits = [
    messages < UNLIMITED && `${formatNumber(messages)} messages`,
    bytes < UNLIMITED && formatBytes(bytes),
  ].filter(Boolean);
  return [time, limits.length > 0 ? `retention; ${limits.join(" or ")} per room` : "retention"];
}

/** @param {{ events: number, bytes: number, bytes_max: number, age_ms: number }} webhook */
function backlogFigure({ events, bytes, bytes_max: max, age_ms: age }) {
  const details = events > 0 ? `; ${formatBytes(bytes)} of ${formatBytes(max)}, oldest ${duration(age)}` : "";
  return [count(events, "event"), `webhook backlog${details}`, age >= BACKLOG_LATE_MS || bytes > max / 2 ? "bad" : ""];
}

/** Qualifies a sum that lacks some nodes. @param {{ ready: boolean | null }[]} nodes */
const partialSuffix = (nodes) => (nodes.some(({ ready }) => ready === null) ? " on responding nodes" : "");

/** Each figure as its value, its label and its class. Nodes of an older version report none. */
function chatFigures(cluster) {
  const { nodes } = cluster;
  // A node that has not joined yet reports its own empty state.
  const chat = cluster.not_member ? null : cluster.chat;
  const traffic = nodes.map(({ vitals }) => vitals?.messages).filter(Boolean);
  const isComplete = traffic.length > 0 && nodes.every(({ ready, vitals }) => !ready || vitals?.messages);
  const active = traffic.filter((each) => each.ack_p50_ms !== null);
  // Percentiles cannot be added up, so the slowest node stands for all.
  const slowest = (percentile) => formatLatency(Math.max(...active.map((each) => each[percentile])));
  const total = (number) => (number == null ? unknown : formatNumber(number));
  // These figures leave out the traffic and the rooms of workers.
  const scope = nodes.some(({ workers }) => workers) ? "chat " : "";
  return {
    rate: [
      total(isComplete ? traffic.reduce((sum, each) => sum + each.per_second, 0) : null),
      `${scope}messages per second${partialSuffix(nodes)}`,
    ],
    acks:
      active.length > 0
        ? [slowest("ack_p50_ms"), `ack latency; 99 % within ${slowest("ack_p99_ms")}`]
        : [unknown, "ack latency"],
    rooms: [total(chat?.rooms), scope + (chat?.rooms === 1 ? "room" : "rooms")],
    users: [total(chat?.users), chat?.users === 1 ? "user" : "users"],
    retention: chat?.retention ? retentionFigure(chat.retention) : [unknown, "retention"],
    backlog: chat?.webhook ? backlogFigure(chat.webhook) : [unknown, chat ? "no webhook" : "webhook backlog"],
  };
}

/** The last response to `/v1/namespaces`, and when it was requested. */
const census = { response: null, requestedAt: -Infinity };

/** The counts are requested less often than the status, because each node scans its sockets for them. */
function workerFigures() {
  if (Date.now() - census.requestedAt >= REFRESH_INTERVAL) {
    census.requestedAt = Date.now();
    source.read(`/v1/namespaces?limit=${API_LIMIT_MAX}`).then(
      (response) => (census.response = response),
      () => (census.response = null),
    );
  }
  const { namespaces, next, unreachable } = census.response ?? {};
  const scope = next ? ` in the first ${namespaces.length} namespaces` : "";
  const suffix = scope + (unreachable?.length ? " on responding nodes" : "");
  const figure = (field, noun) => {
    const total = namespaces?.reduce((sum, row) => sum + row[field], 0);
    return [total === undefined ? unknown : formatNumber(total), `${noun}${total === 1 ? "" : "s"}${suffix}`];
  };
  return { rooms: figure("rooms", "room"), sockets: figure("sockets", "socket") };
}

function drawChatFigures(cluster) {
  const hasOnlyWorkers = cluster.chat?.rooms === 0 && cluster.nodes.some(({ workers }) => workers);
  const figures = hasOnlyWorkers ? workerFigures() : chatFigures(cluster);
  const ids = Object.keys(figures).map((name) => `chat-${name}`);
  if ([...$("chat-figures").children].some(({ id }) => !ids.includes(id))) $("chat-figures").replaceChildren();
  for (const [name, [value, label, className = ""]] of Object.entries(figures)) {
    const id = `chat-${name}`;
    if (!$(id)) $("chat-figures").append(Object.assign(element("div", "", element("dt"), element("dd")), { id }));
    // A number stays on one line with its unit.
    setText($(id).firstChild, label.replace(/(?<=\d) /g, "\u00a0"));
    setText($(id).lastChild, value);
    $(id).lastChild.className = className;
  }
}
