// Help for tests of `moim export`, and of the import of its files.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { adminOf, moim } from "./cli.mjs";
import { unique } from "./client.mjs";
import { http } from "./http.mjs";

/// Exports through a node. Resolves to the file, its text and its parsed lines.
export async function exported(node, ...flags) {
  const file = join(node.cluster.folder, `${unique("export")}.jsonl`);
  await moim(["export", file, ...flags, ...adminOf(node)]);
  const text = readFileSync(file, "utf8");
  return {
    file,
    text,
    lines: text
      .trimEnd()
      .split("\n")
      .map((line) => JSON.parse(line)),
  };
}

export const importInto = (node, input, { flags = [], code = 0 } = {}) =>
  moim(["import", "-", ...flags, ...adminOf(node)], { input, code });

/// Sends a change over admin HTTP, which must succeed.
export async function change(node, path, body, method = "POST") {
  const { status, text, json } = await http(node.admin, path, { method, body });
  assert.equal(status, 200, text);
  return json;
}
