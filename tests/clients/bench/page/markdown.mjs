// Formats the figures and tables of the benchmark page.
import { median } from "../common.mjs";

/** A measured value, with three significant digits. */
export const figure = (value) =>
  Number.isFinite(value) ? value.toLocaleString("en-US", { maximumSignificantDigits: 3 }) : "n/a";

/** An exact number. */
export const count = (value) => value.toLocaleString("en-US");

/** The median of several runs, followed by their range. Runs without a value are ignored. */
export function medianAndRange(runs) {
  const values = runs.filter(Number.isFinite);
  const range = values.length > 1 ? ` (${figure(Math.min(...values))}–${figure(Math.max(...values))})` : "";
  return figure(median(values)) + range;
}

/** The cells of a row with moim's value, the peer's and their ratio. */
export const comparisonRow = (label, [ours, theirs]) => [
  label,
  figure(ours),
  figure(theirs),
  (ours / theirs).toFixed(2),
];

/** The first column has labels, and the others are aligned to the right. */
export function table(header, rows) {
  const line = (cells) => `| ${cells.join(" | ")} |`.replace("|  |", "| |");
  const alignment = `|---|${"--:|".repeat(header.length - 1)}`;
  return [line(header), alignment, ...rows.map(line)].join("\n");
}
