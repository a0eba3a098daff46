// What a socket has, and `handover` does not carry: its listeners, its middleware and its properties. The new socket must have them
// again, or the client reconnects. A variable in a closure cannot be found in this way.
"use strict";

const { quote } = require("../jobs");
const { isPlain, isRecord, sizeOf } = require("../values");

/** @import { Binding } from "../binding" */
/**
 * @typedef {object} Inventory
 * @property {[string, number][]} counts The numbers of listeners, by their description.
 * @property {string[]} set The paths of the properties that are truthy and not empty.
 * @property {[string, string][]} changed The primitive properties that have changed since the set-up, with their values.
 * @property {string[]} deletedData The keys that `socket.data` had after the set-up, and has no longer.
 */

/** The properties of each socket at the end of its set-up. The next set-up makes these again, but no later change. @type {WeakMap<Binding, { properties: Map<string, unknown>, dataKeys: string[] }>} */
const baselines = new WeakMap();

/** @param {Binding} binding @returns {Map<string, unknown>} */
function propertiesOf({ socket, data, worker: { internals } }) {
  const instances = Object.entries(data ?? {}).filter(([, value]) => !isPlain(value));
  const holders = [["socket", internals.propertiesOf(socket)], ...internals.innerPropertiesOf(socket), ["socket.data", instances]];
  return new Map(/** @type {[string, [string, unknown][]][]} */ (holders).flatMap(([holder, entries]) => entries.map(([key, value]) => [`${holder}.${key}`, value])));
}

/** @param {Binding} binding @returns {Map<string, number>} */
function countListeners({ socket, worker }) {
  const names = socket.eventNames().filter((name) => typeof name === "string");
  return new Map([
    ...names.map((name) => /** @type {const} */ ([`a listener for ${quote(name)}`, socket.listenerCount(name)])),
    ["a listener of onAny", socket.listenersAny().length],
    ["a listener of onAnyOutgoing", socket.listenersAnyOutgoing().length],
    ["a middleware of socket.use", worker.internals.countMiddleware(socket)],
  ]);
}

/** @param {unknown} value */
function isSet(value) {
  const isCollection = value instanceof Map || value instanceof Set || Array.isArray(value) || isRecord(value);
  return isCollection ? sizeOf(value) > 0 : Boolean(value);
}

/** A text that is equal for equal primitives. All falsy ones count as equal. @param {unknown} value */
function describeValue(value) {
  return !isSet(value) ? "" : Object(value) === value ? "object" : `${typeof value} ${String(value)}`;
}

/** @param {Binding} binding */
function recordBaseline(binding) {
  baselines.set(binding, { properties: propertiesOf(binding), dataKeys: Object.keys(binding.data ?? {}) });
}

/** @param {Binding} binding @returns {Inventory} */
function takeInventory(binding) {
  const properties = propertiesOf(binding);
  const baseline = baselines.get(binding) ?? { properties, dataKeys: [] };
  const paths = [...new Set([...properties.keys(), ...baseline.properties.keys()])];
  const isChanged = (/** @type {string} */ path) => {
    const value = properties.get(path);
    return Object(value) !== value && describeValue(value) !== describeValue(baseline.properties.get(path));
  };
  return {
    counts: [...countListeners(binding)].filter(([, count]) => count > 0),
    set: paths.filter((path) => isSet(properties.get(path))),
    changed: paths.filter(isChanged).map((path) => [path, describeValue(properties.get(path))]),
    deletedData: baseline.dataKeys.filter((key) => !Object.hasOwn(/** @type {object} */ (binding.data), key)),
  };
}

/** Describes each item of the old socket's inventory that this socket lacks. @param {Binding} binding @param {Inventory} inventory */
function findMissing(binding, { counts, set, changed }) {
  const [listeners, properties] = [countListeners(binding), propertiesOf(binding)];
  const unset = set.filter((path) => !isSet(properties.get(path)));
  const outdated = changed.filter(([path, value]) => !unset.includes(path) && describeValue(properties.get(path)) !== value);
  return [
    ...counts.filter(([listener, count]) => (listeners.get(listener) ?? 0) < count).map(([listener]) => listener),
    ...unset.map(quote),
    ...outdated.map(([path]) => `the last value of ${quote(path)}`),
  ];
}

exports.findMissing = findMissing;
exports.recordBaseline = recordBaseline;
exports.takeInventory = takeInventory;
