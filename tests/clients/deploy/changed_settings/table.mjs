// The table of settings, read from its page. A Rust test keeps the page equal to `src/config/keys.rs`.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";

export const STAY = "stay";
export const RECHECK = "recheck";
export const RECONNECT = "reconnect";

const PAGE = new URL("../../../../src/docs/reference/settings.md", import.meta.url);
const HEADER = "| setting | value | default | open connections | meaning |";

/// The cells of a row, without backticks and escapes.
const cells = (line) =>
  line
    .split(/(?<!\\)\|/)
    .slice(1, -1)
    .map((cell) => cell.replace(/[`\\]/g, "").trim());

function parseRow(line) {
  const [name, kind, , openConnections] = cells(line);
  assert.ok(
    [STAY, RECHECK, RECONNECT].includes(openConnections),
    `${name} says "${openConnections}" about open connections`,
  );
  return { name, kind, openConnections };
}

/// Every setting as `{ name, kind, openConnections }`. `kind` is the placeholder of its value, such as `TIME` or `NAME,…`.
export function readSettings() {
  const tables = readFileSync(PAGE, "utf8")
    .split("\n\n")
    .filter((block) => block.startsWith(HEADER));
  assert.ok(tables.length > 0, `the page of settings has no table that begins with ${HEADER}`);
  return tables.flatMap((table) => table.trim().split("\n").slice(2).map(parseRow));
}
