// scripts/bench.sh: its refusals, and some of its sections on a small scale. Nothing here depends on the machine's speed.
import test from "node:test";
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { BIN } from "../harness/cluster.mjs";
import { skipWithout } from "../harness/installed.mjs";

const SCRIPT = fileURLToPath(new URL("../../../scripts/bench.sh", import.meta.url));
const skip = skipWithout("redis-server", "haproxy");

/** Runs the script after the shell commands in `before`. */
function bench(args, { env, before = "" } = {}) {
  const options = { env: { ...process.env, MOIM_BIN: BIN, ...env } };
  return new Promise((resolve) => {
    execFile("bash", ["-c", `${before}\nexec "$@"`, "bash", SCRIPT, ...args], options, (error, stdout, stderr) =>
      resolve({ code: error ? error.code : 0, stdout, stderr }),
    );
  });
}

async function assertRefused(running, reason) {
  const { code, stdout, stderr } = await running;
  assert.match(stderr, reason);
  assert.deepEqual({ code, stdout }, { code: 2, stdout: "" });
}

test("the deploy section shows that moim misses nothing and keeps every session", { skip }, async () => {
  const { code, stdout, stderr } = await bench(["--quick", "deploy"]);
  assert.equal(code, 0, stderr);
  const [environment, heading, table] = stdout.trim().split("\n\n");
  assert.match(environment, /^moim \d.*; \d{4}-\d\d-\d\d; .*, \d+ cores, \d+ GiB .*Node\.js \d.*Redis \d.*HAProxy \d/);
  assert.equal(heading, "## Rolling restart and crash");
  const [header, , ...rows] = table.split("\n").map((line) => line.slice(2, -2).split(" | "));
  assert.deepEqual(header, [
    "60 clients, 100 messages/s, 1 run",
    "moim, client module",
    "moim, plain client",
    "Node.js with Redis Streams",
  ]);
  assert.deepEqual(
    rows.map(({ length }) => length),
    Array(22).fill(4),
  );
  for (const column of [1, 2]) {
    const moim = Object.fromEntries(rows.map((row) => [row[0], row[column]]));
    assert.match(moim["Upgrade in place: missed deliveries"], /^0 of [1-9]/);
    assert.equal(moim["Upgrade in place: clients disconnected"], "0");
    for (const event of ["Crash", "Rolling restart", "Busy restart"]) {
      assert.match(moim[`${event}: missed deliveries`], /^0 of [1-9]/);
      // The client library may repeat an event that arrives just as its connection drops.
      assert.match(moim[`${event}: duplicate deliveries`], /^\d+$/);
      assert.match(moim[`${event}: sessions kept`], /^([1-9]\d*) of \1$/);
      for (const time of ["median gap", "p99 gap", "longest wait"])
        assert.match(moim[`${event}: ${time} (ms)`], /^[\d,.]+$/);
    }
  }
  const peer = Object.fromEntries(rows.map((row) => [row[0], row[3]]));
  assert.equal(peer["Upgrade in place: longest wait (ms)"], "n/a");
  assert.match(peer["Crash: sessions kept"], /^0 of [1-9]/, "a killed Node.js server has stored no sessions");
});

test("the memory section takes both sides through a replay and a history page", { skip }, async () => {
  const { code, stdout, stderr } = await bench(["--quick", "memory"]);
  assert.equal(code, 0, stderr);
  assert.match(stdout, /^\| Total with used clients \(MiB\)( \| [\d,.]+){3} \|$/m);
  assert.match(stdout, /^\| Growth per used client \(KiB\)( \| -?[\d,.]+){2} \|/m);
});

test("in the company section, everybody loads their rooms and misses nothing in a restart and a crash", async () => {
  const { code, stdout, stderr } = await bench(["--quick", "company"]);
  assert.equal(code, 0, stdout + stderr);
  const [, heading, table] = stdout.trim().split("\n\n");
  assert.equal(heading, "## A company logs in");
  const rows = table.split("\n").map((line) =>
    line
      .split("|")
      .slice(1, -1)
      .map((cell) => cell.trim()),
  );
  const cells = (label) => rows.find(([first]) => first === label).slice(1);
  assert.deepEqual(cells("Users with a room list"), ["60", "", ""]);
  assert.deepEqual(cells("Users with an up-to-date store"), ["60", "60", "60"]);
  assert.deepEqual(cells("Disconnects from nodes in service"), ["0", "0", "0"]);
  assert.deepEqual(cells("Failed readiness probes"), ["0", "0", "0"]);
  assert.ok(Number(cells("Hook requests")[0]) >= 60, table);
  const [, kept, reconnects] = cells("Sessions kept")[1].match(/^(\d+) of (\d+)$/);
  assert.ok(Number(reconnects) >= 60 && kept === reconnects, table);
  assert.equal(cells("Whole run: missed deliveries")[2], "0");
  assert.match(cells("Whole run: acknowledged messages not stored")[2], /^0 of [1-9]/);
  assert.match(cells("Target: ratio at most 2")[0], /^(not )?reached$/);
});

test("the scale section compares both clusters, and takes the large one through its long work", async () => {
  const { code, stdout, stderr } = await bench(["--quick", "--messages", "3000", "scale"]);
  assert.equal(code, 0, stdout + stderr);
  const [, , comparison, longWork] = stdout.trim().split("\n\n");
  assert.match(comparison, /^\| Messages in 100 rooms \| 2,000 \| 3,000 \|/);
  assert.match(comparison, /^\| Disk writes per message and node, with snapshots \(kB\)( \| [\d,.]+){3} \| ratio /m);
  assert.equal(longWork.match(/^\| [^|]+( \| ([\d,.]+|n\/a)){5} \| (not )?reached \|$/gm).length, 6, longWork);
});

test("a failed section is reported, and the next one still runs", { skip }, async (t) => {
  // A failed section keeps its logs.
  const TMPDIR = mkdtempSync(join(tmpdir(), "moim-test-bench-"));
  t.after(() => rmSync(TMPDIR, { recursive: true }));
  const { code, stdout } = await bench(["--quick", "deploy", "comparison"], {
    env: { MOIM_BIN: "/bin/false", TMPDIR },
  });
  assert.equal(code, 1);
  assert.match(stdout, /## Rolling restart and crash\n\n\*\*Failed:\*\* .+\n\n## Comparison .+\n\n\*\*Failed:\*\* /);
});

test("--help lists the sections", async () => {
  const { code, stdout } = await bench(["--help"]);
  assert.equal(code, 0);
  assert.match(stdout, /^ {2}deploy .+\n {2}comparison .+\n {2}memory .+\n {2}sizing .+\n {2}company /m);
});

test("an unknown section or option is refused", async () => {
  await assertRefused(bench(["deploy", "speed"]), /^bench\.sh: there is no section speed; choose from deploy, /);
  await assertRefused(bench(["--fast"]), /^bench\.sh: .*--fast/);
  await assertRefused(bench(["--runs", "0"]), /^bench\.sh: --runs is a whole number from 1/);
});

test("a missing program is refused with its package", async () => {
  await assertRefused(bench(["sizing"], { env: { HAPROXY_BIN: "no-haproxy" } }), /apt-get install haproxy$/m);
});

test("a low limit of open files is refused", { skip }, async () => {
  await assertRefused(bench(["sizing"], { before: "ulimit -n 512" }), /needs 20000 open files, but the limit is 512/);
});
