// The state that `handover` carries: the plain keys of `socket.data`, and the value of the program's `save`.
"use strict";

const { isDeepStrictEqual, types } = require("node:util");
const { quote } = require("../common/jobs");
const { deserialize, isPlain, isRecord, serialize } = require("../common/values");

/** @import { Binding } from "../clients/binding" */

/**
 * Logs the stack of an exception in `save` or `restore`, and returns the reason for the reconnect.
 * @param {Binding} binding
 * @param {string} name
 * @param {any} error
 */
function describeException({ worker }, name, error) {
  if (error?.stack) worker.settings.warn(`handover.${name} threw ${error.stack}`);
  return `handover.${name} threw ${quote(error?.message ?? error)}`;
}

/** @param {Binding} binding */
function callSave(binding) {
  try {
    return binding.worker.settings.handover.save?.(binding.socket);
  } catch (error) {
    throw new Error(describeException(binding, "save", error), { cause: error });
  }
}

/** The path of the first part of a value that is not plain. @param {any} value @returns {string} */
function pathOfInstance(value, path = "", seen = new Set()) {
  const entries = (isRecord(value) || Array.isArray(value)) && !seen.has(value) ? Object.entries(value) : [];
  const [key, item] = entries.find(([, item]) => !seen.has(item) && !isPlain(item)) ?? [];
  return key === undefined ? path : pathOfInstance(item, path ? `${path}.${key}` : key, seen.add(value));
}

/** Returns the encoded state. Throws the reason if the socket cannot move. @param {Binding} binding */
function captureState(binding) {
  const value = callSave(binding);
  if (value === false) throw new Error("handover.save declined it");
  if (types.isPromise(value)) {
    value.catch(() => {});
    throw new Error("handover.save returned a promise. It must be synchronous");
  }
  if (!isPlain(value)) {
    const path = pathOfInstance(value);
    throw new Error(
      `handover.save returned a function or an instance of a class${path && ` in ${quote(path)}`}. Return plain values`,
    );
  }
  if (!isRecord(binding.data)) throw new Error("its socket.data is not a plain object");
  const data = Object.fromEntries(Object.entries(binding.data).filter(([, item]) => isPlain(item)));
  return serialize(value === undefined ? { data } : { data, value });
}

/** @param {string} state @returns {{ data: Record<string, unknown>, value: unknown }} */
function decodeState(state) {
  return deserialize(state);
}

/** @param {string} a @param {string} b */
function isSameState(a, b) {
  return a === b || isDeepStrictEqual(deserialize(a), deserialize(b));
}

/**
 * The first carried key that has another value in `data`.
 * @param {Record<string, unknown>} carried
 * @param {any} data
 */
function findChangedKey(carried, data) {
  // A value is compared as its copy, because a copy has lost some details, such as a missing prototype.
  const isSame = (/** @type {unknown} */ a, /** @type {unknown} */ b) =>
    isDeepStrictEqual(a, b) || (isPlain(b) && isSameState(serialize([a]), serialize([b])));
  return Object.keys(carried).find((key) => !isSame(carried[key], data?.[key]));
}

exports.captureState = captureState;
exports.decodeState = decodeState;
exports.describeException = describeException;
exports.findChangedKey = findChangedKey;
exports.isSameState = isSameState;
