// What scripts/release.sh refuses, in a small repository of its own. `nightly/packaging/` makes and tries the files of a release.
import test from "node:test";
import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { skipWithout } from "../harness/installed.mjs";

const read = (path) => readFileSync(new URL(`../../../${path}`, import.meta.url), "utf8");
const SCRIPT = read("scripts/release.sh");
const skip = skipWithout("cc", "git", "dpkg-shlibdeps");

/// A repository whose only commit has the version 1.2.3 and the tag v1.2.3.
function taggedRepository(t, script = SCRIPT) {
  const root = mkdtempSync(join(tmpdir(), "moim-test-release-"));
  t.after(() => rmSync(root, { recursive: true }));
  const options = { cwd: root, env: { PATH: process.env.PATH }, encoding: "utf8" };
  const git = (...args) =>
    execFileSync("git", ["-c", "user.name=test", "-c", "user.email=", ...args], { ...options, stdio: "pipe" }).trim();
  const write = (path, text) => {
    mkdirSync(dirname(join(root, path)), { recursive: true });
    writeFileSync(join(root, path), text, { mode: 0o755 });
  };
  write("scripts/release.sh", script);
  write("Cargo.toml", 'version = "1.2.3"\n');
  write("src/workers/npm/package.json", '{ "version": "1.2.3" }');
  write(".gitignore", "moim\ntarget\n");
  for (const command of ["init", "add .", "commit -m first", "tag v1.2.3"]) git(...command.split(" "));

  /// Compiles a program that reports a version and contains `text`. Returns its name.
  const program = ({ version = `1.2.3+${git("rev-parse", "--short", "HEAD")}`, text = "" } = {}) => {
    const input = `int puts(const char *); const char *text = "${text}"; int main(void) { puts("moim ${version}"); }`;
    execFileSync("cc", ["-xc", "-o", "moim", "-"], { ...options, input });
    return "moim";
  };
  const assertRefused = (args, reason) => {
    const { status, stderr } = spawnSync("scripts/release.sh", args, options);
    assert.match(stderr, reason);
    assert.equal(status, 2);
    assert.ok(!existsSync(join(root, "target/artifacts")));
  };
  return { git, write, program, assertRefused };
}

test("a tag that differs from a version is refused before the build", { skip }, (t) => {
  const { write, assertRefused } = taggedRepository(t);
  for (const tag of ["v1.2.4", "1.2.3", "v1.2", "v1.2.3-rc1"]) assertRefused([tag], /Use the tag v1\.2\.3,/);
  write("src/workers/npm/package.json", '{ "version": "1.2.2" }');
  assertRefused(["v1.2.3"], /package\.json to 1\.2\.3/);
});

test("files that are not those of the tag are refused", { skip }, (t) => {
  const { git, write, assertRefused } = taggedRepository(t);
  git("config", "status.showUntrackedFiles", "no");
  write("src/workers/npm/new.js", "");
  assertRefused(["v1.2.3"], /the files differ from the tag/);
  git("add", ".");
  git("commit", "-m", "second");
  assertRefused(["v1.2.3"], /names another commit/);
  git("tag", "--force", "v1.2.3");
  write(".git/index", "damaged");
  assertRefused(["v1.2.3"], /its files cannot be checked/);
  write(".git/config", "[damaged");
  assertRefused(["v1.2.3"], /git cannot read this checkout/);
});

test("a program of another version or commit, or with a path of its build, is refused", { skip }, (t) => {
  const { program, assertRefused } = taggedRepository(t);
  assertRefused(["v1.2.3", "missing"], /no executable file/);
  assertRefused(["v1.2.3", program({ version: "1.2.2" })], /reports "moim 1\.2\.2"/);
  assertRefused(["v1.2.3", program({ version: "1.2.3+0123abc" })], /the tag's commit/);
  assertRefused(["v1.2.3", program({ text: "cargo/registry/src/index/tokio/lib.rs" })], /contains paths/);
});

test("a program that needs a newer glibc than the manual names is refused", { skip }, (t) => {
  const [setting, oldest] = SCRIPT.match(/^OLDEST_GLIBC=(.*)/m);
  assert.ok(read("src/docs/operate/install.md").includes(`glibc ${oldest} or later`));
  const { program, assertRefused } = taggedRepository(t, SCRIPT.replace(setting, "OLDEST_GLIBC=2.1"));
  assertRefused(["v1.2.3", program()], /needs glibc 2\.\d+.* runs on 2\.1\./);
});

// npm and image caches would keep the old code of a version that two releases share.
test("the binary and the npm package have a version that no release has", () => {
  const [, version] = read("Cargo.toml").match(/^version = "(.*)"/m);
  assert.equal(JSON.parse(read("src/workers/npm/package.json")).version, version);
  for (const line of read("tests/releases.txt").match(/^\w.*/gm)) {
    const [commit, released] = line.split(" ");
    assert.ok(released, `add the version of ${commit} to tests/releases.txt`);
    assert.notEqual(version, released, `${commit} was released as ${version}: raise the version`);
  }
});
