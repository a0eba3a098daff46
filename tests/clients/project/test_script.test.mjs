// The decisions of scripts/test.sh: what it runs, what it installs, what it skips, and when a skip fails it. It runs in a temporary
// folder with stubs in place of the programs, so nothing is installed or compiled.
import test from "node:test";
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { findProgram, skipWithout } from "../harness/installed.mjs";
import { PATIENCE } from "../harness/wait.mjs";

const script = (name) => readFileSync(new URL(`../../../scripts/${name}`, import.meta.url), "utf8");
const PROGRAMS = script("setup.sh").match(/^\S+(?= +\| )/gm);
const UTILITIES =
  "awk bash cat cp cut dirname echo env find grep mkdir mkfifo mktemp rm rmdir sed sort tee true uniq xargs".split(" ");
const STUBS = {
  ...Object.fromEntries([...PROGRAMS, "cargo", "apt-get", "initdb", "umount"].map((name) => [name, ""])),
  cargo: 'case "$*" in *--list) cat rust-tests ;; *--ignored | *pretty*) cat ignored ;; esac',
  npm: `[ "$1" != test ] || echo clients $MOIM_TEST_FILES with "\${MOIM_BIN#$PWD/}" >>calls`,
  id: "echo 0",
  nproc: "echo 2",
  sudo: '"$@"',
  timeout: 'shift; "$@"',
  "apt-cache": 'echo "  Candidate: 1.0"',
};
const FILES = {
  "tests/areas.txt":
    "quick: few\n  clients/a node/*\nchat: talk\n  lib/chat clients/a doc/all\nstore: data\n  node/disk clients/b*\n  needs: mount mkfs.xfs\n",
  "tests/clients/a.test.mjs": "",
  "tests/clients/b.test.mjs": "",
  ignored: "",
  "rust-tests": `
     Running unittests src/lib.rs (target/debug/build/moim/0a1b/out/moim-0a1b)
chat::tests::talks: test
     Running tests/node/main.rs (target/debug/build/moim/2c3d/out/node-2c3d)
disk::fills: test
`,
};
const NO_SKIPS = { MOIM_TEST_NO_SKIPS: "1" };

/// Runs test.sh on a machine that has every program but those in `without`. `stubs` replaces the shell code of programs. Returns
/// the exit status, the output, and a line for each call of a stub. With `typed`, it runs on a terminal with that input.
function run({ system = "ID=debian", without = [], stubs = {}, env = {}, args = [], files = {}, typed }) {
  const root = mkdtempSync(join(tmpdir(), "moim-setup-"));
  const write = (path, text) => writeFileSync(join(root, path), text, { mode: 0o755 });
  const stub = (path, code) => write(path, `#!/bin/sh\necho "\${0##*/} $*" >>calls\n${code}\n`);
  try {
    for (const folder of ["bin", "sbin", "scripts", "tests/clients/folder", "tests/clients/store"])
      mkdirSync(join(root, folder), { recursive: true });
    for (const [path, text] of Object.entries({ ...FILES, ...files })) write(path, text);
    for (const name of UTILITIES) symlinkSync(findProgram(name), join(root, "bin", name));
    for (const [name, code] of Object.entries({ ...STUBS, ...stubs }))
      if (!without.includes(name)) stub(`bin/${name}`, code);
    write("calls", "");
    write("os-release", system);
    for (const name of ["test.sh", "areas.sh", "steps.sh"]) write(`scripts/${name}`, script(name));
    write(
      "scripts/setup.sh",
      script("setup.sh").replace("/etc/os-release", "os-release").replace("/usr/sbin:/sbin", "$PWD/sbin"),
    );
    stub("scripts/lint.sh", "");
    stub("scripts/licenses.sh", "");
    // A package brings the program of its own name, into a folder that is not in PATH.
    stub("scripts/apt-install.sh", 'for package; do cp scripts/lint.sh "sbin/$package"; done');
    const options = {
      env: { PATH: join(root, "bin"), POSTGRES_BIN: "bin", TMPDIR: root, ...env },
      input: typed,
      encoding: "utf8",
    };
    const command = [join(root, "scripts/test.sh"), ...args];
    const onTerminal = [findProgram("script"), "-qec", command.join(" "), "/dev/null"];
    // This gives the run its own process group, and ends all of it if it hangs.
    const [program, ...words] = typed ? onTerminal : [findProgram("timeout"), `${PATIENCE / 1000}`, ...command];
    const { status, stdout, stderr } = spawnSync(program, words, options);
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
  for (const [id, sudo] of [
    [0, ""],
    [1000, "sudo scripts/"],
  ]) {
    const { status, output, calls } = run({
      without: ["haproxy", "strace"],
      stubs: { id: `echo ${id}` },
      env: NO_SKIPS,
    });
    assert.equal(status, 0, output);
    assert.match(output, /installing with apt.*: haproxy strace$/m);
    assert.equal(calls.match(/.*apt-install.*/)[0], `${sudo}apt-install.sh haproxy strace`);
  }
});

test("on a terminal, sudo is used only after a yes", { skip: skipWithout("script") }, () => {
  for (const typed of ["y\n", "n\n", "\n"]) {
    const { status, output, calls } = run({ without: ["haproxy"], stubs: { id: "echo 1000" }, typed });
    assert.equal(status, 0, output);
    assert.match(output, /missing packages: haproxy.*\[y\/N\]/s);
    assert.equal(calls.includes("sudo"), typed === "y\n");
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
  for (const [reason, expected] of [
    ["needs luck", 1],
    ["needs release 0123abc", 0],
  ]) {
    // The report is that of the real test runner, because test.sh depends on its format.
    const npm = `[ "$1" != test ] || "${process.execPath}" --test-reporter=spec -e 'require("node:test")("a test", { skip: "${reason}" })'`;
    const { status, output } = run({ stubs: { npm }, env: NO_SKIPS });
    assert.equal(status, expected, output);
    assert.ok(output.includes(`1 in tests/clients: ${reason}`), output);
    assert.equal(output.includes("scripts/build-releases.sh"), expected === 0);
  }
});

test("a failed client test fails the run", () => {
  assert.equal(run({ stubs: { npm: '[ "$1" != test ]' } }).status, 1);
});

/// The Rust tests, and then the client tests, which run beside them.
const testsIn = (calls) => [
  ...calls.match(/(?<=--include-ignored --exact ).*|--doc$/gm),
  ...calls.match(/^clients .*/gm),
];

test("an area runs its own Rust and client tests, and no argument runs all", () => {
  assert.deepEqual(testsIn(run({ args: ["store"] }).calls), [
    "disk::fills",
    "clients b.test.mjs with target/debug/moim",
  ]);
  assert.deepEqual(testsIn(run({}).calls), [
    "chat::tests::talks",
    "disk::fills",
    "--doc",
    "clients a.test.mjs b.test.mjs with target/checked/moim",
  ]);
});

test("an area uses the debug build, unless MOIM_TEST_PROFILE or MOIM_BIN names another", () => {
  for (const [env, profile, binary] of [
    [{}, "dev", "target/debug/moim"],
    [{ MOIM_TEST_PROFILE: "checked" }, "checked", "target/checked/moim"],
    [{ MOIM_BIN: "/bin/other" }, "dev", "/bin/other"],
  ]) {
    const { calls } = run({ args: ["store"], env });
    assert.deepEqual([...new Set(calls.match(/(?<=--profile )\S+/g))], [profile]);
    assert.equal(testsIn(calls).at(-1), `clients b.test.mjs with ${binary}`);
  }
  const { status, output } = run({ args: ["store"], env: { MOIM_TEST_PROFILE: "release" } });
  assert.deepEqual([status, output], [2, 'test.sh: MOIM_TEST_PROFILE must be dev or checked, not "release"\n']);
});

/// Stubs in which `code` runs when cargo's arguments match `pattern`.
const whenCargo = (pattern, code) => ({ cargo: `${STUBS.cargo}; case "$*" in ${pattern}) ${code} ;; esac` });

test("the client tests run at the same time as the Rust tests, and as the lints", () => {
  for (const pattern of ["*disk::fills", "clippy*", "fmt*"]) {
    // Each end of the pipe blocks until the other is open.
    const npm = "case $1 in ci) mkfifo pipe ;; test) cat pipe ;; esac";
    const { status, output } = run({ stubs: { npm, ...whenCargo(pattern, "echo both are running >pipe") } });
    assert.equal(status, 0, output);
    assert.match(output, /^both are running$/m);
  }
});

test("each lint fails the run, and the tests still run", () => {
  for (const lint of ["fmt", "clippy", "check", "doc", "deny"]) {
    const { status, output, calls } = run({ stubs: whenCargo(`${lint}*`, "echo a finding; exit 1") });
    assert.equal(status, 1, output);
    assert.match(output, new RegExp(`a finding\n.*steps failed:\n +cargo ${lint} `, "s"));
    assert.equal(testsIn(calls).length, 4);
  }
});

test("a failed build fails the run without running a test", () => {
  const { status, output, calls } = run({ stubs: whenCargo("*--no-run*", "exit 1") });
  assert.equal(status, 1);
  assert.match(output, /1 steps failed:\n +cargo test --no-run/);
  assert.doesNotMatch(calls, /--exact|^npm test/m);
});

test("a killed subshell fails the run, and its output is printed", () => {
  const { status, output } = run({ stubs: whenCargo("*disk::fills", "echo last words; kill -9 $PPID") });
  assert.equal(status, 1, output);
  assert.match(output, /^last words$/m);
});

test("a failure that cannot be written down, as on a full disk, still fails the run", () => {
  const npm = '[ "$1" != test ] || { mkdir "$(echo "$TMPDIR"/tmp.*)/failed"; exit 1; }';
  const { status, output } = run({ stubs: { npm } });
  assert.match(output, /failed: Is a directory/);
  assert.equal(status, 1, output);
});

test("Ctrl-C ends the parallel steps too", () => {
  // A shell cannot trap a signal that was ignored when it started.
  const interrupt = 'trap "echo interrupted >>calls; exit 1" INT; kill -INT 0';
  for (const stubs of [whenCargo("*disk::fills", interrupt), { npm: `[ "$1" != test ] || { ${interrupt}; }` }]) {
    const { status, output, calls } = run({ stubs, args: ["store"] });
    assert.notEqual(status, 0, output);
    assert.match(calls, /^interrupted$/m);
  }
});

test("the number of Rust test threads follows the cores, unless it is set", () => {
  const stubs = { nproc: "echo 16", ...whenCargo("*disk::fills", 'echo "$RUST_TEST_THREADS threads"') };
  assert.match(run({ stubs }).output, /^32 threads$/m);
  assert.match(run({ stubs, env: { RUST_TEST_THREADS: "3" } }).output, /^3 threads$/m);
});

test("a client test belongs to the area that its directory names", () => {
  const files = { "tests/clients/store/c.test.mjs": "" };
  for (const [area, tests] of [
    ["store", "b.test.mjs store/c.test.mjs"],
    ["chat", "a.test.mjs"],
  ]) {
    const { status, output, calls } = run({ args: [area], files });
    assert.equal(status, 0, output);
    assert.equal(testsIn(calls).at(-1), `clients ${tests} with target/debug/moim`);
  }
});

test("quick uses neither sudo nor an optimised build, and misses no third-party program", () => {
  const { status, output, calls } = run({
    args: ["quick"],
    without: ["haproxy"],
    stubs: { id: "echo 1000" },
    env: NO_SKIPS,
  });
  assert.equal(status, 0, output);
  assert.doesNotMatch(calls, /sudo|apt-|--profile checked/);
  assert.deepEqual(testsIn(calls), ["disk::fills", "clients a.test.mjs with target/debug/moim"]);
});

test("an ignored Rust test runs if its needs are met, and is a skip otherwise", () => {
  for (const [reason, runs, expected] of [
    ["needs root, strace", true, 0],
    ["needs root, luck", false, 1],
    ["a child", false, 0],
  ]) {
    const files = { ignored: `disk::fills: test\ntest disk::fills ... ignored, ${reason}\n` };
    const { status, output, calls } = run({ args: ["store"], files, env: NO_SKIPS });
    assert.deepEqual([calls.includes("--include-ignored"), status], [runs, expected], output);
    assert.equal(output.includes("1 in Rust: needs luck"), expected === 1);
  }
});

test("an area installs and lists only the missing programs that concern it", () => {
  assert.match(run({ without: ["haproxy", "mkfs.xfs"], args: ["store"] }).calls, /^apt-install.sh xfsprogs$/m);
  const machine = { system: "ID=fedora", without: ["cargo-deny", "mkfs.xfs"] };
  assert.match(run({ ...machine, args: ["chat"] }).output, /== all passed\n$/);
  assert.match(run({ ...machine, args: ["store"] }).output, /== skipped:\n +needs mkfs.xfs: .*\n== all passed, except/);
});

test("quick does not pass without Node.js", () => {
  const { status, output, calls } = run({ args: ["quick"], without: ["node", "npm"], stubs: { id: "echo 1000" } });
  assert.equal(status, 2);
  assert.match(output, /missing: node npm/);
  assert.doesNotMatch(calls, /sudo/);
});

test("a test without an area and a pattern without a test fail each kind of run", () => {
  for (const [files, error] of [
    [{ "tests/clients/ab.test.mjs": "" }, /clients\/ab belongs to no area/],
    [{ "tests/clients/folder/a.test.mjs": "" }, /clients\/folder\/a belongs to no area/],
    [
      { "rust-tests": `${FILES["rust-tests"]}disks::only_in_quick: test\n` },
      /node\/disks::only_in_quick belongs to no area/,
    ],
    [{ "tests/areas.txt": `${FILES["tests/areas.txt"]}  lib/gone\n` }, /lib\/gone matches no test/],
  ]) {
    for (const args of [[], ["quick"], ["chat"]]) {
      const { status, output } = run({ files, args });
      assert.equal(status, 1, output);
      assert.match(output, error);
    }
  }
});

test("a failed Rust test fails the run, and the client tests still run", () => {
  const { status, calls } = run({ stubs: whenCargo("*disk::fills", "exit 1") });
  assert.equal(status, 1);
  assert.match(calls, /^npm test/m);
});

test("an unknown area is refused with the list of areas", () => {
  for (const args of [["chats"], ["c.*"], [""], ["chat", "store"]]) {
    const { status, output, calls } = run({ args });
    assert.deepEqual([status, calls], [2, ""]);
    assert.match(output, /there is no area.*store +data/s);
  }
});
