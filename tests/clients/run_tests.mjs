// `npm test`: runs the client tests, or the files in its arguments or in MOIM_TEST_FILES. It replaces `node --test`, which has a fixed
// order and concurrency, with the decisions of `harness/schedule.mjs`.
import { existsSync, globSync } from "node:fs";
import { availableParallelism, cpus, totalmem } from "node:os";
import { run } from "node:test";
import { spec } from "node:test/reporters";
import { setTimeout as sleep } from "node:timers/promises";
import { SAMPLE_INTERVAL_MS, concurrencyRange, filesToStart, longestFirst } from "./harness/schedule.mjs";

const TEST_TIMEOUT_MS = 600_000;

function refuse(message) {
  console.error(`npm test: ${message}`);
  process.exit(2);
}

function selectFiles() {
  const named = process.argv.length > 2 ? process.argv.slice(2) : process.env.MOIM_TEST_FILES?.match(/\S+/g);
  const missing = named?.find((file) => !existsSync(file));
  if (missing)
    refuse(`there is no file ${missing}. Name files relative to tests/clients, or use node --test for its options`);
  return named ?? globSync("**/*.test.mjs", { exclude: ["node_modules", "nightly"] }).sort();
}

function chooseConcurrency() {
  const given = process.env.MOIM_TEST_CONCURRENCY;
  if (given) {
    if (!/^[1-9]\d*$/.test(given)) refuse(`MOIM_TEST_CONCURRENCY must be a positive whole number, not "${given}"`);
    return { min: Number(given), max: Number(given) };
  }
  // A container's limit is reported as 0 if it is unknown.
  const memoryBytes = Math.min(totalmem(), process.constrainedMemory() || Infinity);
  // Without MOIM_BIN, the harness uses the debug build.
  const isDebugBuild = process.env.MOIM_BIN?.endsWith("/debug/moim") ?? true;
  return concurrencyRange({ cores: availableParallelism(), memoryBytes, isDebugBuild });
}

/// Resolves to the average number of idle cores during the next sample.
async function sampleIdleCores() {
  const idleMs = () => cpus().reduce((sum, { times }) => sum + times.idle, 0);
  const began = performance.now();
  const before = idleMs();
  await sleep(SAMPLE_INTERVAL_MS, undefined, { ref: false });
  return (idleMs() - before) / (performance.now() - began);
}

/// Calls `start` for each file in turn, as soon as there is capacity, and waits for all of them.
async function schedule(files, range, start) {
  const waiting = [...files];
  const running = new Set();
  let sample = sampleIdleCores();
  let idleCores = 0;
  while (waiting.length > 0) {
    for (const file of waiting.splice(0, filesToStart(range, { running: running.size, idleCores }))) {
      const ended = start(file).then(() => void running.delete(ended));
      running.add(ended);
    }
    const sampled = await Promise.race([sample, ...running]);
    if (sampled !== undefined) sample = sampleIdleCores();
    idleCores = sampled ?? 0;
  }
  await Promise.all(running);
}

const reporter = new spec();
const totals = { tests: 0, pass: 0, fail: 0, cancelled: 0, skipped: 0 };
const print = (message) => reporter.write({ type: "test:diagnostic", data: { nesting: 0, message } });
const isTotal = ({ type, data }) => !data.file && (type === "test:diagnostic" || type === "test:summary");

/// Reports a file's results when it has ended, so that they do not mix with those of others.
async function runFile(file) {
  const events = await run({ files: [file], timeout: TEST_TIMEOUT_MS, forceExit: true }).toArray();
  const { counts, duration_ms: durationMs, success } = events.findLast(({ type }) => type === "test:summary").data;
  print(`${file} (${Math.round(durationMs / 1000)} s)`);
  for (const event of events) if (!isTotal(event)) reporter.write(event);
  const added = { ...counts, pass: counts.passed, fail: counts.failed };
  for (const name of Object.keys(totals)) totals[name] += added[name];
  if (!success) process.exitCode = 1;
}

const files = longestFirst(selectFiles());
const range = chooseConcurrency();
// Each running file adds listeners to the process.
process.setMaxListeners(0);
reporter.pipe(process.stdout);
await schedule(files, range, runFile);
for (const [name, count] of Object.entries(totals)) print(`${name} ${count}`);
reporter.end();
