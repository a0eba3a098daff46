// First process of a sandbox: runs one trial, and writes its report.
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { networkInterfaces } from "node:os";

// A trial changes mounts, links and packet filters, which must never be those of the machine.
assert.ok(process.pid === 1 && Object.keys(networkInterfaces()).length === 0, "only sandbox.mjs may start this file");
const [reportFile, options] = process.argv.slice(2);
const { trial = "trial.mjs", ...trialOptions } = JSON.parse(options);
const { runTrial } = await import(`./${trial}`);
writeFileSync(reportFile, JSON.stringify(await runTrial(trialOptions)));
process.exit();
