// What makes a nightly benchmark fail, and what it only reports.
import test from "node:test";
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { assess } from "../bench/assessment.mjs";
import { skipWithout } from "../harness/installed.mjs";
import { listed } from "../harness/releases.mjs";

const GAP = { figure: "gap", run: "large", tolerance: 2, floor: 50 };
const RATIO = { figure: "gap", run: "large", base: "small", tolerance: 1.5 };

const measured = (gap, { lost = 0, small = 10 } = {}) => ({ runs: { large: { gap, lost }, small: { gap: small } } });
const assessOne = (check, current, release) => assess({ invariants: ["lost"], checks: [check] }, current, release);

function failuresOf(check, current, release) {
  const { faults, regressions } = assessOne(check, current, release);
  return [...faults, ...regressions];
}

test("a figure regresses above its tolerance and its floor", () => {
  assert.deepEqual(failuresOf(GAP, [measured(201)], [measured(100)]), ["gap, large: 201; release 100; limit 200"]);
  assert.deepEqual(failuresOf(GAP, [measured(200)], [measured(100)]), []);
  assert.deepEqual(failuresOf(GAP, [measured(51)], [measured(0)]), ["gap, large: 51; release 0; limit 50"]);
  assert.deepEqual(failuresOf(GAP, [measured(50)], [measured(0)]), []);
});

test("a ratio is compared with the release's ratio", () => {
  assert.deepEqual(failuresOf(RATIO, [measured(40)], [measured(20)]), ["gap, large / small: 4; release 2; limit 3"]);
  assert.deepEqual(failuresOf(RATIO, [measured(40, { small: 20 })], [measured(20)]), []);
});

test("an improvement of a ratio's base is not a regression", () => {
  assert.deepEqual(failuresOf(RATIO, [measured(20, { small: 1 })], [measured(20)]), []);
});

test("an outlier of either binary is not a regression", () => {
  assert.deepEqual(failuresOf(GAP, [measured(900), measured(100)], [measured(100), measured(100)]), []);
  assert.deepEqual(failuresOf(GAP, [measured(900), measured(900)], [measured(100), measured(900)]), []);
});

test("a broken invariant fails in any measurement, even if the release breaks it too", () => {
  const lossy = measured(100, { lost: 3 });
  assert.deepEqual(failuresOf(GAP, [lossy, measured(100)], [lossy]), ["lost, large: 3 instead of 0"]);
});

test("an error or a missing figure fails, but a run that was left out does not", () => {
  assert.deepEqual(failuresOf(GAP, [{ runs: {}, error: "timeout" }], []), ["timeout"]);
  assert.deepEqual(failuresOf(GAP, [{ runs: { large: {} } }], []), ["lost: not measured", "gap, large: no value"]);
  assert.deepEqual(failuresOf(RATIO, [{ runs: { large: { gap: 1, lost: 0 } } }], []), []);
});

test("a fault of the release is only a warning", () => {
  const release = [{ runs: { large: { lost: 3 } }, error: "timeout" }];
  assert.deepEqual(failuresOf(GAP, [measured(100)], release), []);
  assert.deepEqual(assessOne(GAP, [measured(100)], release).warnings, [
    "fault of the release: lost, large: 3 instead of 0",
    "fault of the release: timeout",
    "not compared: gap, large: 100; release none",
  ]);
});

test("a target is reported as reached or not, and never fails", () => {
  const check = { ...RATIO, target: 2 };
  const reportOf = (gap) => assessOne(check, [measured(gap)], [measured(30)]).report;
  assert.deepEqual(reportOf(20), ["gap, large / small: 2; release 3; limit 4.5; target 2 reached"]);
  assert.deepEqual(reportOf(30), ["gap, large / small: 3; release 3; limit 4.5; target 2 not reached"]);
  assert.deepEqual(failuresOf(check, [measured(30)], [measured(30)]), []);
});

/** A benchmark whose "binaries" are JSON files with their figures. */
const SCRIPT = `
  import { readFileSync } from "node:fs";
  import { compareWithRelease } from "${new URL("../bench/release_comparison.mjs", import.meta.url)}";
  await compareWithRelease({
    scenarios: ["chat"],
    measure: (record) => record("large", JSON.parse(readFileSync(process.env.MOIM_BIN, "utf8"))),
    invariants: ["lost"],
    checks: [${JSON.stringify({ ...GAP, target: 1 })}],
  });`;

const figures = (gap, lost = 0) => JSON.stringify({ gap, lost });
const OUTCOMES = {
  "passes without reaching a target": [figures(100), figures(100), 0, /target 1 not reached/],
  "passes if the release crashes": [figures(100), "no JSON", 0, /warning: chat: not compared/],
  "fails on a regression in three rounds": [figures(300), figures(100), 1, /regression: gap, large: 300, 300, 300;/],
  "fails on a broken invariant": [figures(100, 1), figures(100), 1, /failed: chat: lost, large: 1/],
  "fails if this version crashes": ["no JSON", figures(100), 1, /failed: chat: .* exit code 1/],
  "fails without the release": [figures(100), undefined, 1, /failed: the comparison needs release/],
};

for (const [name, [current, release, code, output]] of Object.entries(OUTCOMES)) {
  test(`a benchmark ${name}`, { skip: skipWithout("xz") }, (t) => {
    const folder = mkdtempSync(join(tmpdir(), "moim-test-"));
    t.after(() => rmSync(folder, { recursive: true }));
    writeFileSync(join(folder, "bench.mjs"), SCRIPT);
    writeFileSync(join(folder, "moim"), current);
    if (release) writeFileSync(join(folder, `moim-${listed.at(-1)}.xz`), spawnSync("xz", { input: release }).stdout);

    const env = { ...process.env, MOIM_BIN: join(folder, "moim"), MOIM_TEST_RELEASES: folder };
    const { status, stdout } = spawnSync(process.execPath, [join(folder, "bench.mjs")], { env, encoding: "utf8" });
    assert.match(stdout, output);
    assert.equal(status, code, stdout);
  });
}
