// The properties that the program has given a socket, and their changes since its set-up. The next worker's set-up
// makes the properties again, but repeats no later change.
"use strict";

const { isPlain, isRecord, sizeOf } = require("../common/values");

/** @import { Binding } from "../clients/binding" */
/**
 * The path begins with a key of `propertiesOf`. The value is a result of `describeValue`.
 * @typedef {[path: string[], value: string]} Change
 */

/** Largest depth and size of an object whose fields are compared. */
const DEPTH_MAX = 2;
const FIELDS_MAX = 32;
const SEVERAL = 0;

/** The id of the connection whose set-up has got an object, or `SEVERAL`. @type {WeakMap<object, string | 0>} */
const holders = new WeakMap();

/**
 * The properties of a socket and of the objects behind it, and the keys of its `data` that are not carried.
 * @param {Binding} binding
 * @returns {Map<string, any>}
 */
function propertiesOf({ socket, data, worker: { internals } }) {
  const properties = new Map();
  for (const [key, value] of internals.propertiesOf(socket)) properties.set(`socket.${key}`, value);
  for (const [object, entries] of internals.innerPropertiesOf(socket))
    for (const [key, value] of entries) properties.set(`${object}.${key}`, value);
  for (const key of Object.keys(data ?? {})) if (!isPlain(data[key])) properties.set(`socket.data.${key}`, data[key]);
  return properties;
}

/** False for a value that a program reads as missing. The number 0 may be an index. @param {unknown} value */
function isSet(value) {
  const isCollection = value instanceof Map || value instanceof Set || Array.isArray(value) || isRecord(value);
  return isCollection ? sizeOf(value) > 0 : Boolean(value) || value === 0;
}

/**
 * A text that is equal for equal primitives and dates, and for collections with equal primitive items. Other objects
 * all count as equal.
 * @param {any} value
 * @returns {string}
 */
function describeValue(value, isItem = false) {
  if (!isSet(value)) return "";
  if (Object(value) !== value) return `${typeof value} ${String(value)}`;
  if (value instanceof Date) return `date ${value.getTime()}`;
  if (isItem || !(value instanceof Map || value instanceof Set || Array.isArray(value))) return "object";
  if (sizeOf(value) > FIELDS_MAX) return `${sizeOf(value)} items`;
  const items =
    value instanceof Map
      ? Array.from(value, (pair) => pair.map((item) => describeValue(item, true)).join())
      : Array.from(value, (item) => describeValue(item, true));
  return JSON.stringify(items.sort());
}

/**
 * The fields of a record or an instance. Timers and emitters have none, because they change by themselves.
 * @param {any} value
 * @returns {[string, unknown][]}
 */
function fieldsOf(value) {
  const hasFields =
    Object.prototype.toString.call(value) === "[object Object]" && !("hasRef" in value) && !("emit" in value);
  const fields = hasFields ? Object.entries(value) : [];
  return fields.length <= FIELDS_MAX ? fields : [];
}

/**
 * Describes a value and its fields, by their paths as JSON.
 * @param {any} value
 * @param {string[]} path
 * @param {(object: object) => boolean} isOwn
 * @param {Map<string, string>} all
 */
function describeDeeply(value, path, isOwn, all) {
  const isShared = Object(value) === value && !isOwn(value);
  all.set(JSON.stringify(path), isShared ? "shared" : describeValue(value));
  if (!isShared && path.length <= DEPTH_MAX)
    for (const [key, field] of fieldsOf(value)) describeDeeply(field, [...path, key], isOwn, all);
}

/** The properties of one socket at the end of its set-up. */
class Baseline {
  /** @type {Map<string, string>} */
  #values = new Map();

  /** @param {Binding} binding */
  constructor(binding) {
    const { id } = binding.client.connection;
    const claim = (/** @type {object} */ object) =>
      holders.set(object, (holders.get(object) ?? id) === id ? id : SEVERAL).get(object) === id;
    for (const [name, value] of propertiesOf(binding)) describeDeeply(value, [name], claim, this.#values);
    this.dataKeys = Object.keys(binding.data ?? {});
  }

  /**
   * The values that differ now. An object that several connections share is left out, because it is no state of this
   * socket. So are the fields of an object that came later, which only the program's `restore` can make again.
   * @param {Map<string, any>} properties @returns {Change[]}
   */
  findChanges(properties) {
    /** @type {Map<string, string>} */
    const now = new Map();
    for (const [name, value] of properties) {
      if (this.#values.has(JSON.stringify([name])))
        describeDeeply(value, [name], (object) => holders.get(object) !== SEVERAL, now);
      else if (Object(value) !== value) now.set(JSON.stringify([name]), describeValue(value));
    }
    const isShared = (/** @type {string[]} */ path) =>
      path.some((_, index) =>
        [now, this.#values].some((all) => all.get(JSON.stringify(path.slice(0, index + 1))) === "shared"),
      );
    const changed = [...new Set([...now.keys(), ...this.#values.keys()])].filter(
      (key) => (now.get(key) ?? "") !== (this.#values.get(key) ?? ""),
    );
    return changed
      .map((key) => /** @type {Change} */ ([JSON.parse(key), now.get(key) ?? ""]))
      .filter(([path]) => !isShared(path));
  }
}

/** @param {Map<string, any>} properties @param {Change} change */
function hasChange(properties, [[name, ...keys], value]) {
  return describeValue(keys.reduce((object, key) => object?.[key], properties.get(name))) === value;
}

exports.Baseline = Baseline;
exports.hasChange = hasChange;
exports.isSet = isSet;
exports.propertiesOf = propertiesOf;
