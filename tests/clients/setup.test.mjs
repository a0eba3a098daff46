// The decisions of scripts/test.sh: what it installs, what it skips, and when a skip fails it. It runs in a temporary folder with
// stubs in place of the programs, so nothing is installed or compiled.
import test from "node:test";
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { findProgram } from "./harness/installed.mjs";

const script = (name) => readFileSync(new URL(`../../scripts/${name}`, import.meta.url), "utf8");
const PROGRAMS = script("setup.sh").match(/^\S+(?= +\| )/gm);
const UTILITIES = "awk bash cp cut dirname echo env grep mktemp nice rm rmdir sed sort tee true uniq xargs".split(" ");
const STUBS = {
  ...Object.fromEntries([...PROGRAMS, "cargo", "apt-get", "initdb", "umount"].map((name) => [name, ""])),
  id: "echo 0",
  sudo: '"$@"',
  timeout: 'shift; "$@"',
  "apt-cache": 'echo "  Candidate: 1.0"',
};
const NO_SKIPS = { MOIM_TEST_NO_SKIPS: "1" };

/// Runs test.sh on a machine that has every program but those in `without`. `stubs` replaces the shell code of programs. Returns
/// the exit status, the output, and a line for each call of a stub.
function run({ system = "ID=debian", without = [], stubs = {}, env = {} }) {
  const root = mkdtempSync(join(tmpdir(), "moim-setup-"));
  const write = (path, text) => writeFileSync(join(root, path), text, { mode: 0o755 });
  const stub = (path, code) => write(path, `#!/bin/sh\necho "\${0##*/} $*" >>calls\n${code}\n`);
  try {
    for (const folder of ["bin", "sbin", "scripts"]) mkdirSync(join(root, folder));
    for (const name of UTILITIES) symlinkSync(findProgram(name), join(root, "bin", name));
    for (const [name, code] of Object.entries({ ...STUBS, ...stubs })) if (!without.includes(name)) stub(`bin/${name}`, code);
    write("calls", "");
    write("os-release", system);
    write("scripts/test.sh", script("test.sh"));
    write("scripts/setup.sh", script("setup.sh").replace("/etc/os-release", "os-release").replace("/usr/sbin:/sbin", "$PWD/sbin"));
    stub("scripts/lint.sh", "");
    // A package brings the program of its own name, into a folder that is not in PATH.
    stub("scripts/apt-install.sh", 'for package; do cp scripts/lint.sh "sbin/$package"; done');
    const options = { env: { PATH: join(root, "bin"), POSTGRES_BIN: "bin", ...env }, stdio: ["ignore", "pipe", "pipe"], encoding: "utf8" };
    const { status, stdout, stderr } = spawnSync(join(root, "scripts/test.sh"), options);
    return { status, output: stdout + stderr, calls: readFileSync(join(root, "calls"), "utf8") };
  } finally {
    rmSync(root, { recursive: true });
  }
}

test("a machine with every program installs and skips nothing", () => {
  const { status, output, calls } = run({ env: NO_SKIPS });
  assert.equal(status, 0, output);
  assert.doesNotMatch(calls, /apt-|sudo|install/);
});

test("missing packages are named and installed, with sudo for an ordinary user", () => {
  for (const [id, sudo] of [[0, ""], [1000, "sudo scripts/"]]) {
    const { status, output, calls } = run({ without: ["haproxy", "strace"], stubs: { id: `echo ${id}` }, env: NO_SKIPS });
    assert.equal(status, 0, output);
    assert.match(output, /installing with apt.*: haproxy strace$/m);
    assert.equal(calls.match(/.*apt-install.*/)[0], `${sudo}apt-install.sh haproxy strace`);
  }
});

test("a package that the distribution lacks is replaced by its alternative, or left out", () => {
  const stubs = { "apt-cache": '[ "$2" = prometheus ] && echo "  Candidate: 2.42" || echo "  Candidate: (none)"' };
  const { output, calls } = run({ system: "ID=ubuntu", without: ["chromium", "promtool"], stubs });
  assert.match(calls, /^apt-install.sh prometheus$/m);
  assert.match(output, /needs chromium: +chat page/);
});

test("Node.js comes from npm if the distribution's is too old, and the Rust tests run without it", () => {
  const { status, output, calls } = run({ stubs: { node: "exit 1" } });
  assert.equal(status, 0, output);
  assert.match(calls, /^npm install --prefix .*target\/tools .* node@/m);
  assert.match(calls, /^cargo test/m);
  assert.doesNotMatch(calls, /^npm test/m);
});

for (const [where, machine] of Object.entries({
  "on another system": { system: "ID=fedora" },
  "without the right to use sudo": { stubs: { id: "echo 1000", sudo: "exit 1" } },
  "with MOIM_TEST_INSTALL=0": { env: { MOIM_TEST_INSTALL: "0" } },
})) {
  test(`${where}, the tests run and the skipped groups are listed`, () => {
    const { status, output, calls } = run({ without: ["haproxy"], ...machine });
    assert.equal(status, 0, output);
    assert.doesNotMatch(calls, /apt-/);
    assert.match(calls, /^npm test/m);
    assert.match(output, /== skipped:\n +needs haproxy: +clients behind HAProxy\n== all passed, except/);
  });
}

test("nothing runs without a C compiler", () => {
  const { status, output } = run({ system: "ID=fedora", without: ["cc"] });
  assert.deepEqual([status, output], [2, "test.sh: missing: cc\n"]);
});

test("MOIM_TEST_NO_SKIPS fails on a missing program", () => {
  assert.equal(run({ system: "ID=fedora", without: ["strace"], env: NO_SKIPS }).status, 1);
});

test("MOIM_TEST_NO_SKIPS fails on a skipped test, unless it needs released binaries", () => {
  for (const [reason, expected] of [["needs luck", 1], ["MOIM_TEST_RELEASES is not set", 0]]) {
    // The report is that of the real test runner, because test.sh depends on its format.
    const npm = `[ "$1" != test ] || "${process.execPath}" --test-reporter=spec -e 'require("node:test")("a test", { skip: "${reason}" })'`;
    const { status, output } = run({ stubs: { npm }, env: NO_SKIPS });
    assert.equal(status, expected, output);
    assert.ok(output.includes(`1 in tests/clients: ${reason}`), output);
  }
});

test("a failed client test fails the run", () => {
  assert.equal(run({ stubs: { npm: '[ "$1" != test ]' } }).status, 1);
});
