// Formats the figures and tables of the benchmark page.

/** A measured value, with three significant digits. */
export const figure = (value) =>
  Number.isFinite(value) ? value.toLocaleString("en-US", { maximumSignificantDigits: 3 }) : "n/a";

/** An exact number. */
export const count = (value) => value.toLocaleString("en-US");

/** The first column has labels, and the others are aligned to the right. */
export function table(header, rows) {
  const line = (cells) => `| ${cells.join(" | ")} |`.replace("|  |", "| |");
  const alignment = `|---|${"--:|".repeat(header.length - 1)}`;
  return [line(header), alignment, ...rows.map(line)].join("\n");
}
