// The links of the README and the manual, as GitHub resolves them, and the paths of pages that source files name.
// Also the search terms that must lead to a guide.
import assert from "node:assert/strict";
import { existsSync, readdirSync, readFileSync } from "node:fs";
import { dirname, join, relative } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import GithubSlugger from "github-slugger";
import { marked } from "marked";

const ROOT = fileURLToPath(new URL("../../..", import.meta.url));
const INDEX = "src/docs/README.md";
const read = (path) => readFileSync(join(ROOT, path), "utf8");

/// The files below a folder, as paths from the root, without those that tools have made.
function filesIn(folder) {
  const entries = readdirSync(join(ROOT, folder), { withFileTypes: true });
  const written = entries.filter(({ name }) => !["node_modules", "target", "__pycache__"].includes(name));
  return written.flatMap((entry) =>
    entry.isDirectory() ? filesIn(join(folder, entry.name)) : [join(folder, entry.name)],
  );
}

const FILES = ["README.md", "Cargo.toml", ...[".ci", ".github", "raft", "scripts", "src", "tests"].flatMap(filesIn)];
const PAGES = FILES.filter((path) => path.endsWith(".md"));

function tokensOf(markdown, ...types) {
  const found = [];
  marked.walkTokens(marked.lexer(markdown), (token) => {
    if (types.includes(token.type)) found.push(token);
  });
  return found;
}

function anchorsOf(markdown) {
  const slugger = new GithubSlugger();
  const plain = (token) => token.tokens?.map(plain).join("") ?? token.text;
  return tokensOf(markdown, "heading").map((heading) => slugger.slug(plain(heading)));
}

/// The links of a page into the repository. A link such as `crate::Server` is checked by rustdoc.
function linksOf(page, markdown = read(page)) {
  const targets = tokensOf(markdown, "link", "image").map(({ href }) => href);
  return targets
    .filter((href) => !/^[a-z]+:/.test(href))
    .map((href) => {
      const [file, anchor] = href.split("#");
      return { href, anchor, path: file ? relative(ROOT, join(ROOT, dirname(page), decodeURI(file))) : page };
    });
}

function leadsSomewhere({ path, anchor }) {
  if (path.startsWith("..") || !existsSync(join(ROOT, path))) return false;
  return anchor === undefined || (path.endsWith(".md") && anchorsOf(read(path)).includes(anchor));
}

const brokenLinks = (page, markdown) =>
  linksOf(page, markdown)
    .filter((link) => !leadsSomewhere(link))
    .map(({ href }) => `${page}: ${href}`);

test("each link leads to a file, and to a heading in it", () => {
  assert.deepEqual(
    PAGES.flatMap((page) => brokenLinks(page)),
    [],
  );
});

test("a link to a missing file or heading is found, also in a table", () => {
  const markdown =
    "[a](../../README.md#licence) `[b](code.md)` ![c](gone.png)\n\n| x |\n| - |\n| [d](../../README.md#gone) |\n";
  assert.deepEqual(brokenLinks(INDEX, markdown), [`${INDEX}: gone.png`, `${INDEX}: ../../README.md#gone`]);
});

test("the index has each page", () => {
  const listed = linksOf(INDEX).map(({ path }) => path);
  assert.deepEqual(
    PAGES.filter((page) => !["README.md", INDEX, ...listed].includes(page)),
    [],
  );
});

test("each page that a source file names exists", () => {
  const named = (file) =>
    [...read(file).matchAll(/(src\/docs\/[\w/-]+\.md)(?:#([\w-]+))?/g)].map(([href, path, anchor]) => ({
      file,
      href,
      path,
      anchor,
    }));
  assert.deepEqual(
    FILES.flatMap(named)
      .filter((link) => !leadsSomewhere(link))
      .map(({ file, href }) => `${file}: ${href}`),
    [],
  );
});

test("the index begins with a path to a monitored, backed-up cluster", () => {
  const [firstList] = tokensOf(read(INDEX), "list");
  const pages = linksOf(INDEX, firstList.raw).map(({ path }) => path);
  for (const name of ["install", "monitoring", "backup"])
    assert.ok(pages.includes(`src/docs/operate/${name}.md`), name);
});

const GUIDES_BY_SEARCH_TERM = {
  permissions: "src/docs/chat/rights.md",
  GDPR: "src/docs/operate/moderation.md",
  DNS: "src/docs/operate/nodes.md",
  "disaster recovery": "src/docs/operate/backup.md",
  "high availability": "src/docs/operate/install.md",
  "zero downtime": "src/docs/operate/restart.md",
};

for (const [term, guide] of Object.entries(GUIDES_BY_SEARCH_TERM)) {
  test(`a search for "${term}" finds its guide`, () => {
    const mentionsTerm = ({ raw }) => raw.toLowerCase().includes(term.toLowerCase());
    const opening = ["heading", "paragraph"].map((type) => tokensOf(read(guide), type)[0]);
    assert.ok(opening.some(mentionsTerm), `missing from the title and first paragraph of ${guide}`);
    const links = tokensOf(read(INDEX), "list_item")
      .filter(mentionsTerm)
      .flatMap(({ raw }) => linksOf(INDEX, raw));
    assert.ok(
      links.some(({ path }) => path === guide),
      `missing from the index entry for ${guide}`,
    );
  });
}
