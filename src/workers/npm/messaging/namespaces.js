// Announces the namespaces that this worker uses, so that emits and queries in others need not wait for it.
//
// An announcement is no faster than a join, so it has to precede the first one. A namespace therefore counts from its
// creation, and a dynamic one from that of its parent. Only "/" counts from its first use, because every server has it.
"use strict";

const { encodeFrame } = require("../nodes/frame");

/** @import { Link } from "../nodes/link" */

const ALL = "*";
/** A longer list is replaced by `ALL`, because the nodes search it for each fence. */
const ENTRIES_MAX = 64;

/**
 * An entry that covers at least the names which a parent namespace accepts.
 * @param {RegExp | Function} matcher
 */
function entryOf(matcher) {
  if (!(matcher instanceof RegExp) || /[im]/.test(matcher.flags)) return ALL;
  // Only an alternative outside all groups can bypass the start of the pattern.
  let depth = 0;
  for (const token of matcher.source.replaceAll(/\\.|\[(?:\\.|[^\]\\])*\]/g, "")) {
    if (token === "|" && depth === 0) return ALL;
    depth += Number(token === "(") - Number(token === ")");
  }
  const [, prefix = ""] = /^\^((?:(?:[\w-]|\\[-/.])(?![?*{]))*)/.exec(matcher.source) ?? [];
  return `${prefix.replaceAll("\\", "")}*`;
}

class UsedNamespaces {
  /** Names, and prefixes followed by "*". @type {string[]} */
  #entries = [];
  #worker;

  /** @param {import("../worker").Worker} worker */
  constructor(worker) {
    this.#worker = worker;
    worker.internals.onParentNamespace((matcher) => this.add(entryOf(matcher)));
  }

  /** @param {string} entry */
  add(entry) {
    const covers = (/** @type {string} */ known) =>
      known.endsWith("*") ? entry.startsWith(known.slice(0, -1)) : entry === known;
    if (this.#entries.some(covers)) return;
    this.#entries = this.#entries.length < ENTRIES_MAX ? [...this.#entries, entry] : [ALL];
    for (const link of this.#worker.cluster.links) this.announce(link);
  }

  /** Counts "/" before its first client if the program expects some. */
  checkMain() {
    if (this.#worker.internals.servesMainNamespace()) this.add("/");
  }

  /** Overtakes waiting output, and is written at once, because the program may block next. @param {Link} link */
  announce(link) {
    link.send(encodeFrame({ ...this.#worker.heartbeatMessage, namespaces: this.#entries }));
    link.flush();
  }
}

exports.UsedNamespaces = UsedNamespaces;
exports.entryOf = entryOf;
