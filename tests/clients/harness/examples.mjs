// The programs of src/examples, set up and started as the manual says.
import assert from "node:assert/strict";
import { copyFileSync, readFileSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { Page, codeOf } from "./manual.mjs";

export const EXAMPLES = fileURLToPath(new URL("../../../src/examples", import.meta.url));

/// Copies these examples into a folder, and gives them the packages of the tests.
export function copyExamples(folder, ...names) {
  symlinkSync(fileURLToPath(new URL("../node_modules", import.meta.url)), join(folder, "node_modules"));
  for (const name of names) copyFileSync(join(EXAMPLES, name), join(folder, name));
}

export const exampleText = (name) => readFileSync(join(EXAMPLES, name), "utf8");

/// The lines of a page's shell blocks.
export const commandsOf = (page) => codeOf(page, "sh").flatMap((code) => code.trim().split("\n"));

/// The command with which a page starts a script, as `{ env, program, args }`. The admin ports of `moim dev` become those of `nodes`.
export function commandOf(page, script, nodes = []) {
  const line = commandsOf(page).find((command) => command.endsWith(` ${script}`));
  assert.ok(line, `${page} starts ${script}`);
  const words = withAdminPorts(line, nodes).split(" ");
  const variables = words.filter((word) => word.includes("="));
  const [program, ...args] = words.slice(variables.length);
  return { env: Object.fromEntries(variables.map((word) => word.split("="))), program, args };
}

/// The output that a page shows for a script: the first `text` block after the command that starts it.
export function outputOf(page, script) {
  const { blocks } = new Page(`src/docs/${page}`);
  const start = blocks.findIndex(({ lang, text }) => lang === "sh" && text.endsWith(` ${script}`));
  assert.ok(start >= 0, `${page} starts ${script}`);
  return `${blocks.slice(start).find(({ lang }) => lang === "text").text}\n`;
}

/// Replaces the admin ports of `moim dev`. A cluster with fewer nodes stands in for all three.
export const withAdminPorts = (text, nodes) =>
  text.replace(/:310([123])\b/g, (_, n) => `:${nodes[(n - 1) % nodes.length].admin}`);
