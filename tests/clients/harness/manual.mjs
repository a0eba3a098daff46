// Reads the steps of a page for operators.
//
// A step is a block of code whose first line says where it belongs: `# on b and c` for shell commands, and `# /etc/moim/moim.toml on a`
// or `// hello.mjs on a` for a file. Other blocks are illustrations.
import { readFileSync } from "node:fs";

/// The text and the steps of a page in `src/docs/operate/`. Each step has the `heading` above it, its `hostnames`, and its `code`.
/// A step that is a file also has `file`.
export function readPage(name) {
  const text = readFileSync(new URL(`../../../src/docs/operate/${name}`, import.meta.url), "utf8");
  const steps = [];
  let heading;
  for (const [, title, code] of text.matchAll(/^#+ ([^\n]*)|^```\w*\n(.*?)^```/gms)) {
    heading = title ?? heading;
    const [, file, where] = code?.match(/^(?:#|\/\/) (?:(\S+) )?on (.*?)(?:, or .*)?\n/) ?? [];
    if (where) steps.push({ heading, hostnames: where.split(/, | and /), code, file });
  }
  return { text, steps };
}
