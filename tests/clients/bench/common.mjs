// Parts that several benchmarks share.
import { readFileSync } from "node:fs";

/// Processor time that a node has used, in milliseconds. Linux counts it in hundredths of a second.
export function processorTime({ pid }) {
  const [user, system] = readFileSync(`/proc/${pid}/stat`, "utf8").split(") ")[1].split(" ").slice(11, 13);
  return (Number(user) + Number(system)) * 10;
}

export const sum = (numbers) => numbers.reduce((a, b) => a + b, 0);
export const median = (numbers) => numbers.toSorted((a, b) => a - b)[numbers.length >> 1];

/// Prints figures, one on each line.
export function print(figures) {
  for (const [name, value] of Object.entries(figures)) console.log(`${name.padEnd(36)}${Number(value.toPrecision(6))}`);
}
