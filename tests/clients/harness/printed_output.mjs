// Compares the output that a page prints with the real output. Only ids, times, counts that depend on timing, and the choice of a
// node may differ. The numbers of lost clients and of missed messages may not.
import assert from "node:assert/strict";

/// What may differ between two runs, and the text that stands for it.
const VARIABLE = [
  [/\S*\/moim-dev-\w{6}/g, "FOLDER"],
  // The version of an optimised build names its commit.
  [/(\d+\.\d+\.\d+)\+\w+/g, "$1"],
  [/\bnode[1-3]\b/g, "NODE"],
  [/\bid: '\w{11}'/g, "id: ID"],
  [/\b(at:|term|applied|sent) \d+/g, "$1 N"],
  [/("(?:applied|entries)": ?)\d+/g, (_all, key) => `${key}0`],
  [/\b(after|took) \d+\.\d s/g, "$1 TIME"],
  [/^data \d+ KiB, [+-]\d+ KiB/gm, "data SIZE, GROWTH"],
  [/its log ends: .+/g, "its log ends: LINE"],
  // In a row of "moim status": the star of the leader, the lag and the uptime.
  [/^(NODE +voter)[ *]+(\w+) +\d+ (.*?) (\d+m )?\d+s$/gm, "$1 $2 N $3 TIME"],
  // The clients of a node in "moim rolling-restart". A slow machine makes the command wait, or report a client later.
  [/draining \(\d+ sockets?\)/g, "draining (N sockets)"],
  [/^NODE: draining \(\d+ sockets? left\)/gm, ""],
  [/\d+ clients? moved, \d+ reconnected/g, "N clients moved, N reconnected"],
  [/reconnected, \d+ not back yet/g, "reconnected, 0 lost"],
  [/gap p50 \d+ ms, p99 \d+ ms, max \d+ ms|no gaps/g, "GAPS"],
  [/^waiting: .*/gm, ""],
];
const SID = /(?<=sid )[\w-]{16}|(?<=")[\w-]{16}(?=")/g;

/// The lines of an output without what may differ. Sids are numbered as they first appear, so a changed sid is a difference.
function linesOf(output, sids) {
  const numbered = output.replace(SID, (sid) => `SID${sids.includes(sid) ? sids.indexOf(sid) : sids.push(sid) - 1}`);
  const general = VARIABLE.reduce((text, [pattern, replacement]) => text.replace(pattern, replacement), numbered);
  return general
    .split("\n")
    .map((line) => line.trim().replace(/ +/g, " "))
    .filter(Boolean);
}

/// Parses JSON, and sorts its lists of sessions, whose order follows from the random sids.
function parseJson(lines) {
  const keyOf = (item) => item.sid ?? item;
  const isSessions = (value) => Array.isArray(value) && value.every((item) => /^SID/.test(keyOf(item)));
  return JSON.parse(lines.join(""), (_key, value) =>
    isSessions(value) ? value.sort((a, b) => keyOf(a).localeCompare(keyOf(b))) : value,
  );
}

/// The comparisons of one page with one run.
export class PrintedOutput {
  #printedSids = [];
  #realSids = [];
  /// For each terminal: the number of its lines that were compared, and the lines of the last excerpt.
  #progress = new Map();

  /// Compares the whole output of a command. A page may break JSON into lines.
  assertEqual(real, printed) {
    const [actual, expected] = [linesOf(real, this.#realSids), linesOf(printed, this.#printedSids)];
    try {
      if (/^\{\s*"/.test(printed)) assert.deepEqual(parseJson(actual), parseJson(expected));
      else assert.deepEqual(actual, expected);
    } catch (error) {
      assert.fail(`${error.message}\nThe real output:\n${real}`);
    }
  }

  /// Waits until a program that keeps running has printed each line of the excerpt, and after them its last line.
  ///
  /// Timing decides the order of such lines and how often they come. So a line of the previous excerpt may come too, but no other.
  async awaitExcerpt(terminal, printed) {
    const expected = linesOf(printed, this.#printedSids);
    const { compared, previous } = this.#progress.get(terminal) ?? { compared: 0, previous: [] };
    const { lines, unknown } = await terminal.until(`the lines\n${printed}\n`, (text) => {
      const lines = linesOf(text.slice(0, text.lastIndexOf("\n") + 1), this.#realSids).slice(compared);
      const unknown = lines.filter((line) => !expected.includes(line) && !previous.includes(line));
      const isComplete = expected.every((line) => lines.includes(line)) && lines.at(-1) === expected.at(-1);
      return (unknown.length > 0 || isComplete) && { lines, unknown };
    });
    assert.deepEqual(
      unknown,
      [],
      `the page does not print ${JSON.stringify(unknown)}. The terminal shows:\n${terminal.text}`,
    );
    this.#progress.set(terminal, { compared: compared + lines.length, previous: expected });
  }
}
