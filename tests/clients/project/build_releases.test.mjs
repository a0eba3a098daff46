// scripts/build-releases.sh, in a tiny repository with two releases.
import test from "node:test";
import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { cpSync, mkdirSync, mkdtempSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { skipWithout } from "../harness/installed.mjs";

const SCRIPT = "scripts/build-releases.sh";
const PACKAGE = 'name = "moim"\nversion = "0.1.0"\n';

test("released binaries are built from git", { skip: skipWithout("cargo", "git", "xz") }, async (t) => {
  const root = mkdtempSync(join(tmpdir(), "moim-releases-"));
  t.after(() => rmSync(root, { recursive: true }));
  const env = { ...process.env, PATH: `${root}/stubs:${process.env.PATH}`, MOIM_TEST_RELEASES: "" };
  const options = { cwd: root, env, encoding: "utf8" };
  const shell = (command) => execFileSync("sh", ["-ec", command], options).trim();
  const write = (path, text) => writeFileSync(join(root, path), text, { mode: 0o755 });
  const build = (...args) => spawnSync(SCRIPT, args, options);
  function commit() {
    shell("git add .; git -c user.name=ada -c user.email=ada@example.com commit -q --no-gpg-sign -m change");
    return shell("git rev-parse HEAD");
  }

  shell("git init -q");
  for (const folder of ["src", "tests", "stubs"]) mkdirSync(join(root, folder));
  for (const file of [SCRIPT, "rust-toolchain.toml"])
    cpSync(new URL(`../../../${file}`, import.meta.url), join(root, file));
  write("Cargo.toml", `[workspace]\n[package]\n${PACKAGE}`);
  write("Cargo.lock", `version = 4\n[[package]]\n${PACKAGE}`);
  const commits = ["old", "new"].map((name) => {
    write("src/main.rs", `fn main() { print!("${name} {}", env!("MOIM_COMMIT")) }`);
    return commit();
  });
  write("tests/releases.txt", `# Releases\n${commits.map((commit) => `${commit} 1.0.0\n`).join("")}`);
  commit();
  const [oldest, newest] = commits.map((id) => id.slice(0, 7));

  await t.test("a failed or interrupted build leaves no file", () => {
    for (const [program, code] of [
      ["cargo", "exit 1"],
      ["xz", "echo half; kill $PPID"],
    ]) {
      write(`stubs/${program}`, `#!/bin/sh\n${code}`);
      assert.notEqual(build().status, 0);
      assert.deepEqual(readdirSync(join(root, "target"), { recursive: true }), ["releases"]);
      rmSync(join(root, "stubs", program));
    }
  });

  await t.test("each binary comes from its own commit", () => {
    const { stdout, stderr } = build();
    const outputOf = (file) => shell(`xz -dc "${file}" >moim; chmod +x moim; ./moim`);
    assert.deepEqual(stdout.match(/.+/g)?.map(outputOf), [`old ${oldest}`, `new ${newest}`], stderr);
  });

  await t.test("a cached binary is not built again", () => {
    const { status, stdout, stderr } = build("newest");
    assert.deepEqual([status, stdout, stderr], [0, `target/releases/moim-${newest}.xz\n`, ""]);
  });

  await t.test("an unknown release and a shallow clone are refused", () => {
    assert.match(build("unknown").stderr, /lists no release unknown/);
    shell("git clone -q --no-local --depth 1 . shallow");
    const { status, stderr } = spawnSync(`shallow/${SCRIPT}`, options);
    assert.equal(status, 2);
    assert.match(stderr, /git fetch --unshallow/);
  });
});
