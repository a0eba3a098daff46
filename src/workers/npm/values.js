// Encodes the program's values for other workers: names of rooms, `socket.data`, and the properties of a socket.
"use strict";

const { createHash } = require("node:crypto");
const v8 = require("node:v8");

/** Longest name of a room that a node gets. A longer one is replaced by its hash. */
const ROOM_CHARS_MAX = 16_384;
const DEPTH_MAX = 100;
const CLONE_PREFIX = "v8:";

/** Socket.IO tells the room 7 from "7", so a name that is no valid text becomes JSON behind a NUL. @param {unknown} room */
function encodeRoom(room) {
  const name = typeof room === "string" && !/^\0|\p{Surrogate}/u.test(room) ? room : `\0${tryJson(room) ?? (typeof room === "bigint" ? room : "")}`;
  return name.length > ROOM_CHARS_MAX ? createHash("sha256").update(name).digest("hex") : name;
}

/** @param {string} name @returns {string} */
function decodeRoom(name) {
  if (name === "\0") return undefined;
  return name.startsWith("\0") ? JSON.parse(name.slice(1)) : name;
}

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
 * The instances of classes among these entries and in their records, with their paths. Timers and connections are left out,
 * because they change by themselves.
 * @param {[string, any][]} entries @returns {[string, object][]}
 */
function findInstances(entries, prefix = "") {
  return entries.flatMap(([key, value]) => {
    if (isRecord(value)) return prefix ? [] : findInstances(Object.entries(value), `${key}.`);
    const isInstance = Object.prototype.toString.call(value) === "[object Object]" && !value.hasRef && !value.emit;
    return isInstance ? [[prefix + key, value]] : [];
  });
}

/** True if a copy of the value is as good as the value: it holds no function and no instance of the program's classes. @param {any} value @returns {boolean} */
function isPlain(value, depth = 0, seen = new Set()) {
  if (typeof value !== "object") return typeof value !== "function" && typeof value !== "symbol";
  if (value === null || seen.has(value) || value instanceof Date || value instanceof ArrayBuffer || ArrayBuffer.isView(value)) return true;
  seen.add(value);
  const items = isRecord(value) ? Object.values(value) : [Array, Map, Set].includes(value.constructor) && [...value];
  return Boolean(items) && depth < DEPTH_MAX && items.every((item) => isPlain(item, depth + 1, seen));
}

/** A copy without proxies, which V8 cannot serialize. Socket.IO's Admin UI wraps `socket.data` in them. @param {any} value @returns {unknown} */
function unwrap(value, copies = new Map()) {
  if (copies.has(value)) return copies.get(value);
  const copy = value instanceof Map ? new Map() : Array.isArray(value) ? [] : isRecord(value) && {};
  if (!copy) return value;
  copies.set(value, copy);
  if (copy instanceof Map) for (const [key, item] of value) copy.set(key, unwrap(item, copies));
  else for (const [key, item] of Object.entries(value)) define(copy, key, unwrap(item, copies));
  return copy;
}

/** True if JSON gives an exact copy. It is several times faster than V8's format. @param {any} value @returns {boolean} */
function isJson(value, depth = 0, seen = new Set()) {
  if (value === null || typeof value === "string" || typeof value === "boolean" || Number.isFinite(value)) return true;
  if (!(Array.isArray(value) || isRecord(value)) || seen.has(value) || depth > DEPTH_MAX) return false;
  seen.add(value);
  const items = Object.values(value);
  return (!Array.isArray(value) || items.length === value.length) && items.every((item) => isJson(item, depth + 1, seen));
}

/** @param {unknown} value */
function serialize(value) {
  if (isJson(value)) return JSON.stringify(value);
  try {
    return CLONE_PREFIX + v8.serialize(value).toString("base64");
  } catch {
    return CLONE_PREFIX + v8.serialize(unwrap(value)).toString("base64");
  }
}

/** Encodes `socket.data`. Instances of classes become JSON, as with the Redis adapter. Empty if that fails. @param {unknown} data */
function encodeData(data) {
  try {
    return isJson(data) || !isPlain(data) ? (JSON.stringify(data) ?? "") : serialize(data);
  } catch {
    return tryJson(data) ?? "";
  }
}

/** Reads the result of `serialize` or `encodeData`. @param {string} text */
function deserialize(text) {
  return text.startsWith(CLONE_PREFIX) ? v8.deserialize(Buffer.from(text.slice(CLONE_PREFIX.length), "base64")) : JSON.parse(text || "{}");
}

/** Sets an own property, also one that a client has named `__proto__`. @param {object} target @param {string} key @param {unknown} value */
function define(target, key, value) {
  if (Object.hasOwn(target, key)) Reflect.set(target, key, value);
  else Reflect.defineProperty(target, key, { value, writable: true, enumerable: true, configurable: true });
}

exports.decodeRoom = decodeRoom;
exports.define = define;
exports.deserialize = deserialize;
exports.encodeData = encodeData;
exports.encodeRoom = encodeRoom;
exports.findInstances = findInstances;
exports.isPlain = isPlain;
exports.isRecord = isRecord;
exports.serialize = serialize;
exports.sizeOf = sizeOf;
exports.tryJson = tryJson;
