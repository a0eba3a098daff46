// `npm test` and its schedule: which files run, in which order, how many at once, and the exit status.
import test from "node:test";
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { existsSync, mkdirSync, mkdtempDisposableSync, readFileSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { LONG_FILES, concurrencyRange, filesToStart } from "../harness/schedule.mjs";
import { PATIENCE } from "../harness/wait.mjs";

const CLIENTS = join(import.meta.dirname, "..");
const GIB = 2 ** 30;

/// Runs `npm test` in a folder with these files, each given as the body of its test. Returns the files in the order in which they ran.
function run(bodies, env = {}, args = []) {
  using folder = mkdtempDisposableSync(join(tmpdir(), "moim-run-tests-"));
  const record = join(folder.path, "started");
  writeFileSync(record, "");
  for (const [file, body] of Object.entries(bodies)) {
    mkdirSync(dirname(join(folder.path, file)), { recursive: true });
    const source = `import test from "node:test";
      import { appendFileSync, existsSync } from "node:fs";
      import { setTimeout as sleep } from "node:timers/promises";
      appendFileSync("started", "${file} ");
      test("a test", async (t) => { ${body} });`;
    writeFileSync(join(folder.path, file), source);
  }
  const { status, stdout, stderr } = spawnSync(process.execPath, [join(CLIENTS, "run_tests.mjs"), ...args], {
    cwd: folder.path,
    env: { MOIM_TEST_CONCURRENCY: "1", ...env },
    encoding: "utf8",
    timeout: PATIENCE,
  });
  return { status, output: stdout + stderr, started: readFileSync(record, "utf8").match(/\S+/g) ?? [] };
}

test("the long files start first, and the nightly ones not at all", () => {
  const files = [LONG_FILES[0], LONG_FILES[1], "a.test.mjs", "z/deep/z.test.mjs"];
  const others = ["nightly/n.test.mjs", "node_modules/m/m.test.mjs"];
  const { status, output, started } = run(Object.fromEntries([...files, ...others].map((file) => [file, ""])));
  assert.equal(status, 0, output);
  assert.deepEqual(started, files);
});

test("each of the long files exists", () => {
  assert.deepEqual(
    LONG_FILES.filter((file) => !existsSync(join(CLIENTS, file))),
    [],
  );
});

test("a failed test or a crashed file fails the run, and the other files still run", () => {
  for (const failure of ['throw new Error("failed")', 'process.kill(process.pid, "SIGKILL")']) {
    const { status, output, started } = run({ "a.test.mjs": failure, "b.test.mjs": "" });
    assert.deepEqual([status, started], [1, ["a.test.mjs", "b.test.mjs"]], output);
    assert.match(output, /^ℹ tests 2\nℹ pass 1\nℹ fail 1\n.*failing tests:.*a\.test\.mjs/ms);
  }
});

test("a file that leaves a timer behind ends, and a skip is reported as scripts/test.sh expects", () => {
  const { status, output } = run({ "a.test.mjs": 'setInterval(() => {}, 1000); t.skip("needs luck")' });
  assert.equal(status, 0, output);
  assert.match(output, /﹣ a test .* # needs luck$/m);
});

test("arguments or MOIM_TEST_FILES select files, and wrong values are refused", () => {
  const files = { "a.test.mjs": "", "b.test.mjs": "" };
  assert.deepEqual(run(files, { MOIM_TEST_FILES: "b.test.mjs\n" }).started, ["b.test.mjs"]);
  assert.deepEqual(run(files, {}, ["b.test.mjs"]).started, ["b.test.mjs"]);
  for (const [env, error] of [
    [{ MOIM_TEST_FILES: "a.test.mjs c.test.mjs" }, /there is no file c\.test\.mjs/],
    [{ MOIM_TEST_CONCURRENCY: "0" }, /must be a positive whole number/],
  ]) {
    const { status, output, started } = run(files, env);
    assert.deepEqual([status, started], [2, []]);
    assert.match(output, error);
  }
});

test("files run at the same time", () => {
  const meet = (own, other) => `appendFileSync("${own}", ""); while (!existsSync("${other}")) await sleep(5)`;
  const files = { "a.test.mjs": meet("a", "b"), "b.test.mjs": meet("b", "a") };
  const { status, output } = run(files, { MOIM_TEST_CONCURRENCY: "2" });
  assert.equal(status, 0, output);
});

test("the range of concurrency follows the cores, within the memory and the ports", () => {
  for (const [cores, gib, min, max] of [
    [1, 24, 1, 3],
    [2, 24, 2, 6],
    [16, 8, 8, 8],
    [16, 64, 16, 24],
    [2, 0.5, 1, 1],
  ]) {
    assert.deepEqual(concurrencyRange({ cores, memoryBytes: gib * GIB }), { min, max }, `${cores} cores, ${gib} GiB`);
  }
});

test("a debug build gets one file per core", () => {
  assert.deepEqual(concurrencyRange({ cores: 2, memoryBytes: 24 * GIB, isDebugBuild: true }), { min: 2, max: 2 });
});

test("within its range, files start only while cores are idle", () => {
  for (const [running, idleCores, expected] of [
    [0, 0, 2],
    [2, 0.1, 0],
    [2, 0.5, 1],
    [2, 1.8, 2],
    [7, 1.8, 1],
    [8, 2, 0],
  ]) {
    assert.equal(filesToStart({ min: 2, max: 8 }, { running, idleCores }), expected, `${running}, ${idleCores} idle`);
  }
});
