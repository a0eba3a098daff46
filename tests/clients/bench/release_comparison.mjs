// Runs a benchmark with this version and with the last release, prints what `assessment.mjs` concludes, and exits with 1 if it fails.
//
// Each measurement is a new process of the benchmark's script, with the binary in MOIM_BIN. So both binaries get a fresh load
// generator, and a crash ends only that measurement. A single value on shared cores can be far off, so an apparent regression is
// measured again with both binaries, and counts only if it persists.
import { fork } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { BIN } from "../harness/cluster.mjs";
import { listed, skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { assess } from "./assessment.mjs";

const RELEASE = listed.at(-1);
const ROUNDS_MAX = 3;
const MEASUREMENT_TIMEOUT_MS = 3_600_000;

/** Prints a row for each figure, and a column for each run. */
function printTable(runs) {
  const rows = {};
  for (const [run, figures] of Object.entries(runs)) {
    for (const [figure, value] of Object.entries(figures)) rows[figure] = { ...rows[figure], [run]: value };
  }
  console.table(rows);
}

/** Measures a scenario with `release`, or with this version if none is named. */
async function measureInChild(scenario, release) {
  console.log(`== ${scenario}, ${release ? `release ${release}` : "this version"}`);
  const folder = mkdtempSync(join(tmpdir(), "moim-bench-"));
  try {
    const env = { ...process.env, MOIM_BIN: release ? unpack(release, folder) : BIN, TMPDIR: folder };
    // JSON would turn NaN into null, which counts as 0.
    const options = { env, timeout: MEASUREMENT_TIMEOUT_MS, serialization: "advanced" };
    const child = fork(process.argv[1], process.argv.slice(2), options);
    const runs = {};
    child.on("message", ({ run, figures }) => (runs[run] = { ...runs[run], ...figures }));
    child.send(scenario);
    const [code, signal] = await once(child, "close");
    printTable(runs);
    return { runs, error: code === 0 ? undefined : `the measurement ended with ${signal ?? `exit code ${code}`}` };
  } finally {
    // After a crash, the nodes still write for a moment.
    rmSync(folder, { recursive: true, maxRetries: 5 });
  }
}

async function measureForParent(measure) {
  process.on("disconnect", () => process.exit(1));
  const [scenario] = await once(process, "message");
  await measure((run, figures) => process.send({ run, figures }), scenario);
  process.exit(0);
}

async function assessScenario(scenario, criteria, hasRelease) {
  const current = [];
  const release = [];
  for (let round = 1; ; round++) {
    current.push(await measureInChild(scenario));
    if (hasRelease) release.push(await measureInChild(scenario, RELEASE));
    const assessment = assess(criteria, current, release);
    const { faults, regressions } = assessment;
    if (regressions.length === 0 || faults.length > 0 || round === ROUNDS_MAX) return assessment;
    for (const line of regressions) console.log(`measuring again: ${line}`);
  }
}

/**
 * `measure(record, scenario)` measures one of the `scenarios`, and calls `record(run, figures)` as soon as it has figures, so that an
 * error does not lose them. `invariants` and `checks` are those of `assess`.
 */
export async function compareWithRelease({ scenarios, measure, ...criteria }) {
  if (process.send) return measureForParent(measure);

  const failures = [];
  const warnings = [];
  const missing = skipWithoutRelease(RELEASE);
  if (missing) {
    failures.push(`the comparison ${missing}; run scripts/build-releases.sh newest, or set MOIM_TEST_RELEASES`);
    console.log(`this run will fail: ${failures[0]}`);
  }
  for (const scenario of scenarios) {
    const assessment = await assessScenario(scenario, criteria, !missing);
    for (const line of assessment.report) console.log(`${scenario}: ${line}`);
    warnings.push(...assessment.warnings.map((line) => `${scenario}: ${line}`));
    failures.push(...assessment.faults.map((line) => `${scenario}: ${line}`));
    failures.push(...assessment.regressions.map((line) => `${scenario}: regression: ${line}`));
  }
  for (const line of warnings) console.log(`warning: ${line}`);
  for (const line of failures) console.log(`failed: ${line}`);
  process.exitCode = failures.length > 0 ? 1 : 0;
}
