// Copies the data and the properties of a socket from one worker to the next.
//
// The next worker's set-up makes its own objects, which closures and maps may refer to. The *ownership* of each decides
// what happens to it:
//
//   "own"      The set-up made it for this socket alone. It is updated in place.
//   "shared"   The set-up gives it to several sockets, like a table of roles. It is left as it is.
//   neither    An event has put it there. A copy takes the place of the set-up's object.
"use strict";

const { isDeepStrictEqual } = require("node:util");
const { define, isPlain, isRecord, tryJson } = require("../common/values");

/** @typedef {[string, any][]} Entries */
/** @typedef {Record<string, "own" | "shared">} Ownership By path, which is a list of keys as JSON. */
/**
 * Plain values, partly plain records, and the other keys.
 * @typedef {{ plain: Entries, nested: [string, Fields][], opaque: string[] }} Fields
 */

const PATH_KEYS_MAX = 4;
const DATA_PATH = JSON.stringify(["data"]);
const SEVERAL = 0;

/** The number of the socket that has an object, or `SEVERAL`. @type {WeakMap<object, number>} */
const holders = new WeakMap();
let socketCount = 0;

/**
 * The values in these entries and in their records, by path.
 * @param {Entries} entries
 * @param {string[]} parents
 * @param {Map<string, any>} all
 */
function valuesByPath(entries, parents = [], all = new Map()) {
  for (const [key, value] of entries) {
    const keys = [...parents, key];
    all.set(JSON.stringify(keys), value);
    if (isRecord(value) && keys.length < PATH_KEYS_MAX) valuesByPath(Object.entries(value), keys, all);
  }
  return all;
}

/** @param {Entries} entries @returns {Fields} */
function captureFields(entries, seen = new Set()) {
  /** @type {Fields} */
  const fields = { plain: [], nested: [], opaque: [] };
  for (const [key, value] of entries) {
    if (isPlain(value)) fields.plain.push([key, value]);
    else if (isRecord(value) && !seen.has(value))
      fields.nested.push([key, captureFields(Object.entries(value), seen.add(value))]);
    else fields.opaque.push(key);
  }
  return fields;
}

/** What the middleware, the `connection` handlers and the events of `move.replay` have given one socket. */
class SetUp {
  #number = ++socketCount;
  /** @type {Map<string, { value: any, json?: string }>} */
  #values = new Map();

  /** @param {Map<string, any>} before @param {Map<string, any>} after */
  record(before, after) {
    for (const [path, value] of after) {
      if (before.has(path) && before.get(path) === value) continue;
      this.#values.set(path, { value, json: socketCount === 1 && isPlain(value) ? tryJson(value) : undefined });
      if (Object(value) === value) holders.set(value, this.#isHeldByOther(value) ? SEVERAL : this.#number);
    }
  }

  /** Forgets the objects that came as copies. @param {Ownership} ownership */
  retain(ownership) {
    for (const [path, entry] of this.#values) if (!ownership[path]) entry.value = undefined;
  }

  /** @param {Entries} entries */
  capture(entries) {
    const current = valuesByPath(entries);
    /** @type {Ownership} */
    const ownership = {};
    for (const [path, { value, json }] of this.#values) {
      if (Object(value) !== value || current.get(path) !== value) continue;
      // A process with one socket cannot tell what is shared. An object that has never changed may be a constant.
      if (holders.get(value) === SEVERAL) ownership[path] = "shared";
      else if (socketCount > 1 || path === DATA_PATH || tryJson(value) !== json) ownership[path] = "own";
    }
    const deleted = [...this.#values.keys()].filter((path) => !current.has(path));
    return { fields: captureFields(entries), paths: [...current.keys()], deleted, ownership };
  }

  /**
   * Writes captured fields. Returns the names of the values that are not plain, and that the target lacks.
   * @param {any} target
   * @param {Fields} fields
   * @param {Ownership} ownership
   * @param {Set<string>} deleted
   * @param {string[]} parents
   * @returns {string[]}
   */
  restore(target, { plain, nested, opaque }, ownership, deleted, parents = []) {
    const pathOf = (/** @type {string} */ key) => JSON.stringify([...parents, key]);
    const valueOf = (/** @type {string} */ key) => (Object.hasOwn(target, key) ? target[key] : undefined);
    const isShared = (/** @type {string} */ key) => ownership[pathOf(key)] === "shared" && valueOf(key);
    const isOwn = (/** @type {string} */ key) =>
      ownership[pathOf(key)] === "own" && !Object.isFrozen(valueOf(key)) && !this.#isHeldByOther(valueOf(key));
    const descend = (/** @type {string} */ key, /** @type {Fields} */ fields) =>
      this.restore(target[key], fields, ownership, deleted, [...parents, key]);
    if (deleted.size > 0)
      for (const key of Object.keys(target)) if (deleted.has(pathOf(key))) Reflect.deleteProperty(target, key);
    for (const [key, value] of plain) {
      const current = valueOf(key);
      if (isShared(key)) continue;
      if (isOwn(key) && isRecord(current) && isRecord(value))
        descend(key, { plain: Object.entries(value), nested: [], opaque: [] });
      else if (!isDeepStrictEqual(current, value) && !(isOwn(key) && refill(current, value)))
        define(target, key, value);
    }
    const missing = opaque.filter((key) => isPlain(target[key]));
    for (const [key, fields] of nested.filter(([key]) => !isShared(key))) {
      // A partly plain record is filled only after the program has made it. The program could take half of it for the
      // whole.
      if (!valueOf(key)) {
        missing.push([key, ...fields.opaque.slice(0, 1)].join("."));
        continue;
      }
      if (!isOwn(key)) define(target, key, { ...valueOf(key) });
      missing.push(...descend(key, fields).map((name) => `${key}.${name}`));
    }
    return missing;
  }

  /** @param {object} value */
  #isHeldByOther(value) {
    return (holders.get(value) ?? this.#number) !== this.#number;
  }
}

/**
 * Gives a collection the items of another. False if they are not of one kind.
 * @param {unknown} target
 * @param {unknown} source
 */
function refill(target, source) {
  if (Array.isArray(target) && Array.isArray(source)) {
    Object.assign(target, source).length = source.length;
  } else if (target instanceof Set && source instanceof Set) {
    target.clear();
    for (const item of source) target.add(item);
  } else if (target instanceof Map && source instanceof Map) {
    target.clear();
    for (const [key, item] of source) target.set(key, item);
  } else {
    return false;
  }
  return true;
}

exports.SetUp = SetUp;
exports.valuesByPath = valuesByPath;
