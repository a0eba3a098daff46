// Reads the code blocks of the manual's pages, for tests that run them as they are printed.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { marked } from "marked";

/// A page of Markdown. `path` begins at the repository's root.
export class Page {
  /// The code blocks in their order, without those inside a list or a quote. Each has its language `lang`, the `heading` above it,
  /// and its `text`, which lacks the last line break.
  blocks = [];

  constructor(path) {
    this.text = readFileSync(new URL(`../../../${path}`, import.meta.url), "utf8");
    let heading;
    for (const { type, lang, text } of marked.lexer(this.text)) {
      if (type === "heading") heading = text;
      if (type === "code") this.blocks.push({ lang, heading, text });
    }
  }

  /// Takes the next block, which must be in this language.
  next(language) {
    const block = this.blocks.shift();
    assert.equal(block?.lang, language, `the next block of the page: ${block?.text}`);
    return block.text;
  }

  /// The lines of all `console` blocks that begin with `$ `, each with the output below it.
  consoleCommands() {
    const steps = this.blocks.filter(({ lang }) => lang === "console").flatMap(({ text }) => text.split(/^\$ /m).slice(1));
    return steps.map((step) => step.split("\n")).map(([command, ...output]) => ({ command, output: output.join("\n") }));
  }
}

/// The code of a page's blocks in a language. `page` is a path from `src/docs/`.
export function codeOf(page, language) {
  return new Page(`src/docs/${page}`).blocks.filter(({ lang }) => lang === language).map(({ text }) => `${text}\n`);
}

/// The code below the comment `# title` or `// title`, from the first block that begins with it. `pages` are paths from `src/docs/`.
export function codeTitled(pages, title) {
  const blocks = pages.flatMap((page) => new Page(`src/docs/${page}`).blocks);
  const block = blocks.find(({ text }) => text.startsWith(`# ${title}\n`) || text.startsWith(`// ${title}\n`));
  assert.ok(block, `no block of ${pages.join(", ")} begins with the comment "${title}"`);
  return `${block.text.slice(block.text.indexOf("\n") + 1)}\n`;
}

/// The text and the steps of a page in `src/docs/operate/`. Each step has the `heading` above it, its `hostnames`, and its `code`.
/// A step that is a file also has `file`.
///
/// A step is a block whose first line says where it belongs: `# on b and c` for shell commands, and `# /etc/moim/moim.toml on a`
/// or `// hello.mjs on a` for a file. Other blocks are illustrations.
export function readPage(name) {
  const page = new Page(`src/docs/operate/${name}`);
  const steps = page.blocks.flatMap(({ heading, text }) => {
    const code = `${text}\n`;
    const [, file, where] = code.match(/^(?:#|\/\/) (?:(\S+) )?on (.*?)(?:, or .*)?\n/) ?? [];
    return where ? [{ heading, hostnames: where.split(/, | and /), code, file }] : [];
  });
  return { text: page.text, steps };
}
