"use strict";

// The band: connected clients of each node over the last minutes, stacked. Its top stays flat if no client is lost in a restart.

/// Shortest and longest time that the band shows, in milliseconds. It begins with the first answer.
const SPAN_MIN = 20_000;
const SPAN_MAX = 180_000;
const STEPS = [5, 15, 60]; // seconds between two marks of the time axis
const LABEL_WIDTH = 90;
const COLOURS = 9;
const SILENT_MAX = 2000;
const UPGRADE_MAX = 15_000;
/// A longer time between two samples is left blank.
const SAMPLE_GAP_MAX = 5000;

/// Names of all nodes that were seen. Each keeps its colour, also while it is away.
const seen = [];
function colourOf(name) {
  if (!seen.includes(name)) seen.push(name);
  return `c${seen.indexOf(name) % COLOURS}`;
}

function shape(tag, attributes, text) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  if (text !== undefined) made.textContent = text;
  return made;
}

const sumOf = (sockets) => [...sockets.values()].reduce((sum, each) => sum + each, 0);

/** Round values for the vertical axis, from 0 to at least `max`. @param {number} max */
function scaleTicks(max) {
  const magnitude = 10 ** Math.max(Math.floor(Math.log10(max / 4)), 0);
  const step = [1, 2, 5, 10].map((factor) => factor * magnitude).find((each) => each * 4 >= max);
  return Array.from({ length: Math.ceil(max / step) + 1 }, (_, nth) => nth * step);
}

class Band {
  /// Each sample has a time and the number of sockets of each node, by name.
  samples = [];

  constructor(svg) {
    this.svg = svg;
    new ResizeObserver(() => this.draw()).observe(svg);
  }

  /// The last answer of each node, and its time.
  answered = new Map();

  add(nodes, at) {
    const isKnown = ({ sockets, restarts }) => sockets !== null && !restarts;
    for (const node of nodes.filter(isKnown)) this.answered.set(node.name, { at, ...node });
    const sockets = new Map(nodes.map((node) => [node.name, isKnown(node) ? node.sockets : 0]));
    // A busy node may answer late, and one that is upgraded in place is silent for a while. The band still shows those of their
    // clients that have not come to another node meanwhile.
    let missing = this.samples.length ? this.sum - sumOf(sockets) : 0;
    for (const { name, restarts } of nodes.filter((node) => !isKnown(node))) {
      const last = this.answered.get(name);
      const isRecent = last && at - last.at < (restarts && !last.draining ? UPGRADE_MAX : SILENT_MAX);
      sockets.set(name, isRecent ? Math.max(Math.min(last.sockets, missing), 0) : 0);
      missing -= sockets.get(name);
    }
    this.samples.push({ at, sockets });
    while (this.samples.length > 2 && this.samples[1].at < at - SPAN_MAX) this.samples.shift();
  }

  /// Number of connected clients now.
  get sum() {
    return sumOf(this.samples.at(-1).sockets);
  }

  draw() {
    const { clientWidth: width, clientHeight: height } = this.svg;
    if (!width || !this.samples.length) return;
    const now = latest ? this.samples.at(-1).at : Date.now();
    const sums = this.samples.map(({ sockets }) => sumOf(sockets));
    const ticks = scaleTicks(Math.max(...sums, 1));
    const top = ticks.at(-1) * 1.1;
    const left = formatNumber(ticks.at(-1)).length * 8 + 8;
    const span = Math.min(Math.max(now - this.samples[0].at, SPAN_MIN), SPAN_MAX);
    const x = (at) => width - Math.min((now - at) / span, 1) * (width - left);
    const y = (value) => height - 18 - (value / top) * (height - 18);
    const step = STEPS.find((seconds) => span / seconds < 5000) ?? STEPS.at(-1);
    const parts = [1, 2, 3, 4].map((nth) => nth * step).filter((ago) => x(now - ago * 1000) > left + 30).map((ago) =>
      shape("text", { x: x(now - ago * 1000), y: height - 4, class: "axis", "text-anchor": "middle" }, ago < 60 ? `${ago} s ago` : `${ago / 60} min ago`));
    let lower = this.samples.map(() => 0);
    for (const name of [...seen].sort()) {
      const upper = this.samples.map(({ sockets }, i) => lower[i] + (sockets.get(name) ?? 0));
      const line = (values) => values.map((value, i) => `${x(this.samples[i].at).toFixed(1)},${y(value).toFixed(1)}`);
      parts.push(shape("polygon", { points: [...line(upper), ...line(lower).reverse()].join(" "), class: colourOf(name) }));
      // The label is left out unless it fits into the node's colour, because the cards below say the same.
      const beneath = this.samples.map((_, i) => i).filter((i) => x(this.samples[i + 1]?.at ?? now) >= width - LABEL_WIDTH);
      const [from, to] = [Math.min(...beneath.map((i) => y(lower[i]))), Math.max(...beneath.map((i) => y(upper[i])))];
      const text = `${name}  ${upper.at(-1) - lower.at(-1)}`;
      if (latest && x(this.samples[0].at) <= width - LABEL_WIDTH && from - to > 16) parts.push(shape("text", { x: width - 8, y: (from + to) / 2 + 4, class: "label", "text-anchor": "end" }, text));
      lower = upper;
    }
    for (const [i, { at }] of this.samples.entries()) {
      const until = this.samples[i + 1]?.at ?? now;
      if (until - at <= SAMPLE_GAP_MAX) continue;
      parts.push(shape("rect", { x: x(at), width: x(until) - x(at), height: y(0), class: "gap" }));
      if (x(until) - x(at) > 50) parts.push(shape("text", { x: (x(at) + x(until)) / 2, y: y(0) - 8, "text-anchor": "middle" }, "no data"));
    }
    for (const tick of ticks) {
      parts.push(shape("line", { x1: left, x2: width, y1: y(tick), y2: y(tick), class: "grid" }));
      parts.push(shape("text", { x: left - 6, y: y(tick) + 4, class: "scale", "text-anchor": "end" }, formatNumber(tick)));
    }
    for (const { at, kind } of happenings) {
      if (at < now - span) continue;
      parts.push(shape("line", { x1: x(at), x2: x(at), y1: 0, y2: height - 18, class: `mark ${kind}` }));
      parts.push(shape("circle", { cx: x(at), cy: 5, r: 4, class: `mark ${kind}` }));
    }
    this.svg.replaceChildren(...parts);
  }
}
