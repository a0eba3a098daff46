// What a socket has, and `handover` does not carry: its listeners, its middleware and its properties. The new socket
// must have them again, or the client reconnects. A variable in a closure cannot be found in this way.
"use strict";

const { quote } = require("../common/jobs");
const { Baseline, hasChange, isSet, propertiesOf } = require("./properties");

/** @import { Binding } from "../clients/binding" */
/**
 * @typedef {object} Inventory
 * @property {[string, number][]} counts The numbers of listeners, by their description.
 * @property {string[]} set The properties that have a value.
 * @property {import("./properties").Change[]} changed The values that have changed since the set-up.
 * @property {string[]} deletedData The keys that `socket.data` had after the set-up, and has no longer.
 */

/** @type {WeakMap<Binding, Baseline>} */
const baselines = new WeakMap();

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

/** @param {Binding} binding */
function recordBaseline(binding) {
  baselines.set(binding, new Baseline(binding));
}

/** @param {Binding} binding @returns {Inventory} */
function takeInventory(binding) {
  const [properties, baseline] = [propertiesOf(binding), baselines.get(binding)];
  return {
    counts: [...countListeners(binding)].filter(([, count]) => count > 0),
    set: [...properties.keys()].filter((name) => isSet(properties.get(name))),
    changed: baseline?.findChanges(properties) ?? [],
    deletedData: baseline?.dataKeys.filter((key) => !Object.hasOwn(/** @type {object} */ (binding.data), key)) ?? [],
  };
}

/**
 * Describes each item of the old socket's inventory that this socket lacks.
 * @param {Binding} binding
 * @param {Inventory} inventory
 */
function findMissing(binding, { counts, set, changed }) {
  const [listeners, properties] = [countListeners(binding), propertiesOf(binding)];
  const unset = set.filter((name) => !isSet(properties.get(name)));
  const outdated = changed.filter((change) => !unset.includes(change[0][0]) && !hasChange(properties, change));
  return [
    ...counts.filter(([listener, count]) => (listeners.get(listener) ?? 0) < count).map(([listener]) => listener),
    ...unset.map(quote),
    ...outdated.map(([path]) => `the last value of ${quote(path.join("."))}`),
  ];
}

exports.findMissing = findMissing;
exports.recordBaseline = recordBaseline;
exports.takeInventory = takeInventory;
