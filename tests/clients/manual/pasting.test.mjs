// Text that users paste from the manual and from moim's help: settings are accepted, and commands destroy no file.
import test, { after } from "node:test";
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, readdirSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { moim } from "../harness/cli.mjs";
import { BIN, withCluster } from "../harness/cluster.mjs";
import { codeOf, readPage } from "../harness/manual.mjs";
import { freePort } from "../harness/ports.mjs";
import { BUILT } from "../harness/program.mjs";
import { newSecret } from "../harness/tokens.mjs";

const ROOT = fileURLToPath(new URL("../../..", import.meta.url));
const filesIn = (directory, pattern) =>
  readdirSync(join(ROOT, directory), { recursive: true }).filter((name) => pattern.test(name));
const read = (...path) => readFileSync(join(ROOT, ...path), "utf8");
const PAGES = filesIn("src/docs", /\.md$/);

const folder = mkdtempSync(join(tmpdir(), "moim-pasting-"));
after(() => rmSync(folder, { recursive: true }));

/// Files that a command may overwrite, because running it again recreates them.
const DERIVED_FILES = ["before.json", "slack.jsonl", "smaller.jsonl", "CURRENT", "NEW"];

/// The redirections in `commands` that would empty a file that the reader still needs.
function unsafeRedirections(commands) {
  const redirections = commands.matchAll(/(?: >|(?<=curl .*) -o) ([\w/~][\w/.~-]*)(.*)/g);
  const isSafe = ({ 1: file, 2: rest, index }) => {
    const before = commands.slice(0, index);
    const subshell = before.slice(before.lastIndexOf("("));
    const isNoclobber = subshell.includes("set -C") && !subshell.includes(")");
    return isNoclobber || rest.startsWith(` && mv ${file} `) || DERIVED_FILES.includes(file);
  };
  return [...redirections].filter((match) => !isSafe(match)).map(([text]) => text);
}

test("no printed command overwrites a file before it has succeeded, or replaces a secret", async () => {
  const blocks = PAGES.flatMap((page) => read("src/docs", page).match(/```(sh|console)\n.*?```/gs) ?? []);
  const headers = filesIn("scripts/deploy", /\.ya?ml$/).map(
    (name) => read("scripts/deploy", name).match(/^(#.*\n)*/)[0],
  );
  const commands = (await moim(["--help"])).match(/(?<=^ {2})(?!moim|help)[a-z][a-z-]+/gm);
  assert.ok(commands.includes("backup"));
  const helps = await Promise.all([...new Set(commands)].map((command) => spawnSync(BIN, [command, "--help"]).stdout));
  const hint = await moim(["config", "check", "--auth", "jwt"], { code: 2 });
  assert.deepEqual([...blocks, ...headers, ...helps.map(String), hint].flatMap(unsafeRedirections), []);
});

test("the recipe for a compressed backup keeps the last one if it fails", async () => {
  const recipe = codeOf("operate/backup.md", "sh").find((code) => code.includes("gzip"));
  const file = join(folder, "chat.backup.gz");
  writeFileSync(file, "the last good backup");
  symlinkSync(BIN, join(folder, "moim"));
  const env = { PATH: `${folder}:${process.env.PATH}`, MOIM_ADMIN: `http://127.0.0.1:${await freePort()}` };
  const { status, stderr } = spawnSync("bash", ["-c", recipe], { cwd: folder, env, encoding: "utf8" });
  assert.equal(status, 1, stderr);
  assert.equal(readFileSync(file, "utf8"), "the last good backup");
});

test("the generated settings file accepts the manual's settings at its top and at its end", async () => {
  // The file sets only this, which some of the manual's settings would repeat.
  const [before, after] = (await moim(["config", "init"])).split("\nrights.rooms = []\n");
  assert.ok(after);
  const generated = `${before}\n${after}`;
  const blocks = PAGES.flatMap((page) => codeOf(page, "toml")).filter((code) => !code.includes("[dependencies]"));
  assert.ok(blocks.length > 10);
  const file = join(folder, "moim.toml");
  async function shownValues(text) {
    writeFileSync(file, text);
    return (await moim(["config", "show", "--config", file])).replaceAll(/:\d+:\d+$/gm, "");
  }
  for (const block of blocks) {
    const alone = await shownValues(block);
    assert.equal(await shownValues(block + generated), alone);
    assert.equal(await shownValues(generated + block), alone);
  }
});

for (const example of filesIn("src/examples", /^[^/]+\.rs$/).map((name) => name.replace(".rs", ""))) {
  test(
    `the example ${example} starts with the chat settings of the install guide`,
    withCluster({ nodes: 1, auth: null, start: false, program: `${BUILT}/${example}` }, async ({ cluster }) => {
      const { code } = readPage("install.md").steps.find(({ file }) => file?.endsWith("moim.toml"));
      const [node] = cluster.nodes;
      node.env.MOIM_CONFIG = join(cluster.folder, "moim.toml");
      writeFileSync(node.env.MOIM_CONFIG, code.split("# The chat\n")[1].replaceAll("/etc/moim", cluster.folder));
      writeFileSync(join(cluster.folder, "jwt.secret"), newSecret());
      node.start();
      await cluster.ready(node);
    }),
  );
}

test("the manual's Rust programs read all settings", () => {
  assert.deepEqual(
    PAGES.filter((page) => /\bConfig::from_env/.test(read("src/docs", page))),
    [],
  );
});
