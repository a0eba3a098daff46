// Measures the named runs of a benchmark, and checks the ratios between their results.
import { skipWithoutRelease } from "../harness/releases.mjs";

/**
 * Calls `measure` with each named entry of `runs`, and returns the results by name. A run with a `release` is skipped unless that
 * release is built.
 */
export async function measureRuns(runs, names, measure) {
  const results = {};
  for (const name of names) {
    const skipped = runs[name].release && skipWithoutRelease(runs[name].release);
    if (skipped) console.log(`the run "${name}" is skipped: ${skipped}`);
    else results[name] = await measure(runs[name]);
  }
  return results;
}

/** Whether a run of this version has counted `faults`. Those of a release do not matter. */
export const hasFaults = (runs, results) =>
  Object.entries(results).some(([name, { faults }]) => !runs[name].release && faults > 0);

/**
 * Prints the ratios between the results of runs, and returns true if all are within their limits. Each limit is a row of: a figure,
 * the run that has it, the run that it is compared with, and the largest ratio.
 */
export function checkRatios(results, limits) {
  let areWithin = true;
  for (const [figure, run, base, max] of limits.filter(([, run, base]) => results[run] && results[base])) {
    const ratio = results[run][figure] / results[base][figure];
    console.log(`${figure}, ${run} / ${base}: ${ratio.toFixed(2)}, limit ${max}`);
    areWithin &&= ratio <= max;
  }
  return areWithin;
}
