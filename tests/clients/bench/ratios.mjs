// Prints what `scripts/bench-release.sh` has measured: for each figure the medians of both programs and their ratio. A ratio above 1
// means that the newer program takes more.
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { median } from "./common.mjs";

const FIGURES = [
  ["connect", "cpu_seconds_per_1000_connects", "processor time of a connect, ms"],
  ["connect", "p50_ms", "time of a connect, p50, ms"],
  ["connect", "kib_per_socket", "memory of an idle connection, KiB"],
  ["rooms", "cpu_seconds_per_1000_requests", "processor time of a join or leave, ms"],
  ["rooms", "p50_ms", "time of a join or leave, p50, ms"],
  ["fanout", "cpu_seconds_per_1000_deliveries", "processor time of 1000 deliveries, s"],
  ["fanout", "p50_ms", "time of a message, p50, ms"],
  ["fanout", "p99_ms", "time of a message, p99, ms"],
  ["storm", "cpu_seconds_per_1000_connects", "processor time of a reconnect in a storm, ms"],
  ["storm", "all_p50_ms", "time until all are back, ms"],
  // These rooms reach the default size of the history after a second.
  ["ramp", "at_2000_cpu_seconds_per_1000_messages", "processor time of a message, full room, ms"],
  ["ramp", "at_2000_p99_ms", "time of a message, full room, p99, ms"],
];

const folder = process.argv[2];

/// Reports of one program for one bench, a JSON object for each round.
function rounds(side, bench) {
  const objects = readFileSync(join(folder, `${side}.${bench}`), "utf8")
    .trim()
    .split(/(?<=^\})\n/m);
  return objects.map((object) => JSON.parse(object));
}

const cell = (value) => value.toPrecision(3).padStart(9);
console.log(`${"".padEnd(46)}${"old".padStart(9)}${"new".padStart(9)}${"ratio".padStart(9)}`);
for (const [bench, figure, name] of FIGURES) {
  // Memory counts in the first round only, because later rounds use the same memory again.
  const end = figure === "kib_per_socket" ? 1 : undefined;
  const [old, now] = ["old", "new"].map((side) =>
    rounds(side, bench)
      .slice(0, end)
      .map((report) => report[figure]),
  );
  const ratio = median(now) / median(old);
  console.log(`${name.padEnd(46)}${cell(median(old))}${cell(median(now))}${cell(ratio)}`);
}
