// `npm test`: runs the client tests, or those in MOIM_TEST_FILES. Unlike `node --test`, which sorts its arguments, it starts the
// longest files first.
import { existsSync, globSync } from "node:fs";
import { availableParallelism, totalmem } from "node:os";
import { run } from "node:test";
import { spec } from "node:test/reporters";
import { concurrencyFor, longestFirst } from "./harness/schedule.mjs";

const TEST_TIMEOUT_MS = 600_000;

function refuse(message) {
  console.error(`npm test: ${message}`);
  process.exit(2);
}

function selectFiles() {
  const named = process.env.MOIM_TEST_FILES?.match(/\S+/g);
  const missing = named?.find((file) => !existsSync(file));
  if (missing) refuse(`there is no file ${missing}. Give MOIM_TEST_FILES paths relative to tests/clients`);
  return named ?? globSync("**/*.test.mjs", { exclude: ["node_modules", "nightly"] }).sort();
}

function chooseConcurrency() {
  const given = process.env.MOIM_TEST_CONCURRENCY;
  if (given) {
    if (!/^[1-9]\d*$/.test(given)) refuse(`MOIM_TEST_CONCURRENCY must be a positive whole number, not "${given}"`);
    return Number(given);
  }
  // A container's limit is reported as 0 if it is unknown.
  const memoryBytes = Math.min(totalmem(), process.constrainedMemory() || Infinity);
  return concurrencyFor({ cores: availableParallelism(), memoryBytes });
}

const files = longestFirst(selectFiles());
const concurrency = chooseConcurrency();
console.log(`running ${files.length} files, ${concurrency} at a time`);
run({ files, concurrency, timeout: TEST_TIMEOUT_MS, forceExit: true })
  .on("test:summary", ({ success }) => {
    if (!success) process.exitCode = 1;
  })
  .compose(spec)
  .pipe(process.stdout);
