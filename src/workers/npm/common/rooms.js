// The names of rooms on the nodes. Socket.IO takes any value as a room, and a node takes only text.
//
// A value that is no valid text becomes JSON behind a NUL, because Socket.IO tells the room 7 from "7". An object whose
// JSON is a text, such as an ObjectId, is also in the room of that text: it is that text in `socket.data` after a
// recovery.
"use strict";

const { createHash, randomUUID } = require("node:crypto");
const { isRecord, tryJson } = require("./values");

/** Longest name of a room that a node gets. A longer one is replaced by its hash. */
const ROOM_CHARS_MAX = 16_384;

/** Names of the objects that JSON cannot tell apart. @type {WeakMap<object, string>} */
const identities = new WeakMap();

/** @param {unknown} room */
function toJson(room) {
  if (typeof room === "bigint") return String(room);
  if (typeof room === "symbol") return JSON.stringify(room.toString());
  const json = tryJson(room);
  if (Object(room) !== room || (json !== undefined && (json !== "{}" || isRecord(room)))) return json ?? "";
  const object = /** @type {object} */ (room);
  if (!identities.has(object)) identities.set(object, JSON.stringify(randomUUID()));
  return identities.get(object);
}

/** @param {unknown} room */
function encodeRoom(room) {
  const name = typeof room === "string" && !/^\0|\p{Surrogate}/u.test(room) ? room : `\0${toJson(room)}`;
  return name.length > ROOM_CHARS_MAX ? createHash("sha256").update(name).digest("hex") : name;
}

/** @param {string} name @returns {any} */
function decodeRoom(name) {
  if (!name.startsWith("\0")) return name;
  if (name === "\0") return undefined;
  const room = JSON.parse(name.slice(1));
  return typeof room === "number" && `\0${room}` !== name ? BigInt(name.slice(1)) : room;
}

/**
 * The name that a room has after a recovery. It differs only for an object whose JSON is a text.
 * @param {string} name
 */
function canonicalName(name) {
  return name.startsWith('\0"') ? encodeRoom(decodeRoom(name)) : name;
}

/** All names of these rooms. @param {Iterable<unknown>} rooms */
function encodeRooms(rooms) {
  const names = new Set();
  for (const name of Array.from(rooms, encodeRoom)) names.add(name).add(canonicalName(name));
  return [...names];
}

/**
 * The further names that these rooms have for a socket which has joined them as objects. A leave needs them too.
 * @param {string[]} names
 */
function objectNames(names) {
  return names
    .filter((name) => !name.startsWith("\0"))
    .map((name) => `\0${JSON.stringify(name)}`)
    .filter((name) => !names.includes(name));
}

exports.canonicalName = canonicalName;
exports.decodeRoom = decodeRoom;
exports.encodeRoom = encodeRoom;
exports.encodeRooms = encodeRooms;
exports.objectNames = objectNames;
