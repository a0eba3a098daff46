// Encodes the program's values for other workers: `socket.data`, and the properties of a socket.
"use strict";

const v8 = require("node:v8");

const DEPTH_MAX = 100;
const CLONE_PREFIX = "v8:";

/** @param {unknown} value */
function tryJson(value) {
  try {
    return JSON.stringify(value);
  } catch {
    return undefined;
  }
}

/** @param {any} value */
function isRecord(value) {
  return typeof value === "object" && value !== null && [Object.prototype, null].includes(Object.getPrototypeOf(value));
}

/** The number of items in a collection or a record; 0 for other values. @param {any} value @returns {number} */
function sizeOf(value) {
  if (value instanceof Map || value instanceof Set) return value.size;
  return (isRecord(value) ? Object.keys(value) : Array.isArray(value) ? value : []).length;
}

/**
 * The instances of classes among these entries and in their records, with their paths. Timers and connections are left
 * out, because they change by themselves.
 * @param {[string, any][]} entries @returns {[string, object][]}
 */
function findInstances(entries, prefix = "") {
  return entries.flatMap(([key, value]) => {
    if (isRecord(value)) return prefix ? [] : findInstances(Object.entries(value), `${key}.`);
    const isInstance = Object.prototype.toString.call(value) === "[object Object]" && !value.hasRef && !value.emit;
    return isInstance ? [[prefix + key, value]] : [];
  });
}

/** True for an object without parts that V8 copies exactly. @param {object} value */
function isBuiltInValue(value) {
  return value instanceof Date || value instanceof RegExp || value instanceof ArrayBuffer || ArrayBuffer.isView(value);
}

/**
 * True if a copy of the value is as good as the value: it holds no function and no instance of the program's classes.
 * @param {any} value
 * @returns {boolean}
 */
function isPlain(value, depth = 0, seen = new Set()) {
  if (typeof value !== "object") return typeof value !== "function" && typeof value !== "symbol";
  if (value === null || seen.has(value) || isBuiltInValue(value)) return true;
  seen.add(value);
  const items = isRecord(value) ? Object.values(value) : [Array, Map, Set].includes(value.constructor) && [...value];
  return Boolean(items) && depth < DEPTH_MAX && items.every((item) => isPlain(item, depth + 1, seen));
}

/**
 * A copy in which each instance of a class is its JSON, and each function is left out as in JSON. It has no proxies
 * either, which V8 cannot serialize: Socket.IO's Admin UI wraps `socket.data` in them.
 * @param {any} value @returns {unknown}
 */
function toPlain(value, copies = new Map()) {
  if (typeof value === "function" || typeof value === "symbol") return undefined;
  if (typeof value !== "object" || value === null || isBuiltInValue(value)) return value;
  if (copies.has(value)) return copies.get(value);
  const copy = value.toJSON
    ? undefined
    : value instanceof Map
      ? new Map()
      : value instanceof Set
        ? new Set()
        : Array.isArray(value)
          ? []
          : isRecord(value) && {};
  if (!copy) return JSON.parse(JSON.stringify(value) ?? "null");
  copies.set(value, copy);
  if (copy instanceof Map) for (const [key, item] of value) copy.set(toPlain(key, copies), toPlain(item, copies));
  else if (copy instanceof Set) for (const item of value) copy.add(toPlain(item, copies));
  else if (Array.isArray(copy)) for (const item of value) copy.push(toPlain(item, copies));
  else
    for (const [key, item] of Object.entries(value))
      if (typeof item !== "function") define(copy, key, toPlain(item, copies));
  return copy;
}

/**
 * True if JSON gives an exact copy. It is several times faster than V8's format.
 * @param {any} value
 * @returns {boolean}
 */
function isJson(value, depth = 0, seen = new Set()) {
  if (value === null || typeof value === "string" || typeof value === "boolean" || Number.isFinite(value)) return true;
  if (!(Array.isArray(value) || isRecord(value)) || seen.has(value) || depth > DEPTH_MAX) return false;
  seen.add(value);
  const items = Object.values(value);
  return (
    (!Array.isArray(value) || items.length === value.length) && items.every((item) => isJson(item, depth + 1, seen))
  );
}

/** @param {unknown} value */
function serialize(value) {
  return isJson(value) ? JSON.stringify(value) : serializeClone(value);
}

/** Writes V8's format. @param {unknown} value */
function serializeClone(value) {
  try {
    return CLONE_PREFIX + v8.serialize(value).toString("base64");
  } catch {
    return CLONE_PREFIX + v8.serialize(toPlain(value)).toString("base64");
  }
}

/**
 * Encodes `socket.data`. Instances of classes become JSON, as with the Redis adapter, and the values beside them keep
 * their types. Empty if that fails.
 * @param {unknown} data
 */
function encodeData(data) {
  try {
    if (isJson(data)) return JSON.stringify(data);
    return isPlain(data) ? serializeClone(data) : serialize(toPlain(data));
  } catch {
    return "";
  }
}

/** Reads the result of `serialize` or `encodeData`. @param {string} text */
function deserialize(text) {
  return text.startsWith(CLONE_PREFIX)
    ? v8.deserialize(Buffer.from(text.slice(CLONE_PREFIX.length), "base64"))
    : JSON.parse(text || "{}");
}

/**
 * Sets an own property, also one that a client has named `__proto__`.
 * @param {object} target
 * @param {string} key
 * @param {unknown} value
 */
function define(target, key, value) {
  if (Object.hasOwn(target, key)) Reflect.set(target, key, value);
  else Reflect.defineProperty(target, key, { value, writable: true, enumerable: true, configurable: true });
}

exports.define = define;
exports.deserialize = deserialize;
exports.encodeData = encodeData;
exports.findInstances = findInstances;
exports.isPlain = isPlain;
exports.isRecord = isRecord;
exports.serialize = serialize;
exports.sizeOf = sizeOf;
exports.tryJson = tryJson;
