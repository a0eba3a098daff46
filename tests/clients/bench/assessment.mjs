// Decides whether a benchmark passes, from the measurements of this version and of a release. There are three kinds of result:
//
// - An invariant is a count that must be 0 on any machine. It fails the benchmark, as does a measurement that ends in an error.
// - A regression fails it too: this version's best value exceeds the release's worst one by more than a tolerance.
// - A target depends on the machine, so it is only reported as reached or not.
//
// A measurement is `{ runs, error }`, where `runs` maps the name of each run to its figures. For every figure, lower is better.
import { median, round } from "./common.mjs";

/**
 * @typedef {object} Check
 * @property {string} figure
 * @property {string} run
 * @property {string} [base] Another run. The check is then about the ratio of the figure in `run` to that in `base`.
 * @property {number} [tolerance] The largest multiple of the release's value that is not a regression.
 * @property {number} [floor] Values up to this are never a regression, because ratios of small values are mostly noise.
 * @property {number} [target] The largest value that reaches the target.
 */

const nameOf = ({ figure, run, base }) => `${figure}, ${run}${base ? ` / ${base}` : ""}`;
const format = (values) => values.map((value) => round(value, 2)).join(", ") || "none";

function valuesOf(measurements, { figure, run, base }) {
  return measurements
    .map(({ runs }) => runs[run]?.[figure] / (base ? runs[base]?.[figure] : 1))
    .filter(Number.isFinite);
}

function brokenInvariants({ runs, error }, invariants) {
  const counts = Object.entries(runs).flatMap(([run, figures]) =>
    invariants.filter((figure) => figure in figures).map((figure) => ({ figure, run, count: figures[figure] })),
  );
  const broken = counts.filter(({ count }) => count !== 0).map((it) => `${nameOf(it)}: ${it.count} instead of 0`);
  if (error) return [...broken, error];
  const missing = invariants.filter((name) => !counts.some(({ figure }) => figure === name));
  return [...broken, ...missing.map((figure) => `${figure}: not measured`)];
}

/**
 * Assesses the measurements of this version (`current`) and of the release. Returns lists of lines: `faults` and `regressions` fail
 * the benchmark, `warnings` say where the release gave no sound comparison, and `report` has the comparisons and the targets.
 *
 * @param {{ invariants: string[], checks: Check[] }} criteria
 */
export function assess({ invariants, checks }, current, release) {
  const broken = (measurements) => measurements.flatMap((measurement) => brokenInvariants(measurement, invariants));
  const faults = broken(current);
  const warnings = broken(release).map((fault) => `fault of the release: ${fault}`);
  const regressions = [];
  const report = [];

  // The command line may have left runs out.
  const hasRun = (name) => current.some(({ runs }) => name in runs);
  for (const check of checks.filter(({ run, base = run }) => hasRun(run) && hasRun(base))) {
    const { figure, run, base = run, tolerance, floor = 0, target } = check;
    const values = valuesOf(current, check);
    const released = valuesOf(release, check);
    const comparison = `${nameOf(check)}: ${format(values)}; release ${format(released)}`;
    if (values.length === 0) {
      // A ratio to 0 has no value either, but is not a fault.
      const isMeasured = [run, base].every((name) => valuesOf(current, { figure, run: name }).length > 0);
      (isMeasured ? warnings : faults).push(`${nameOf(check)}: no value`);
      continue;
    }

    const parts = [comparison];
    if (tolerance && released.length > 0) {
      const limit = Math.max(tolerance * Math.max(...released), floor);
      parts.push(`limit ${format([limit])}`);
      // A ratio also grows when its base improves, which is not a regression.
      const isWorse = Math.min(...valuesOf(current, { figure, run })) > Math.max(...valuesOf(release, { figure, run }));
      if (isWorse && Math.min(...values) > limit) regressions.push(parts.join("; "));
    } else if (tolerance && release.length > 0) {
      warnings.push(`not compared: ${comparison}`);
    }
    if (target) parts.push(`target ${target} ${median(values) <= target ? "reached" : "not reached"}`);
    report.push(parts.join("; "));
  }
  return { faults, regressions, warnings, report };
}
