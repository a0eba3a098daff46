// The workers of this process, so that two programs never share a cluster. The nodes cannot tell two servers apart that
// state the same path and no name, and released nodes compare nothing.
"use strict";

/** @typedef {{ path?: string, program?: string }} Identity The identity that a worker states for its program. */
/**
 * Other versions of the package read an entry too, so its fields must keep their meaning.
 * @typedef {object} Entry
 * @property {string[]} origins The addresses in the option `nodes`.
 * @property {Set<string>} nodes The ids of the nodes that the worker has dialled.
 * @property {() => Identity & { serves: boolean }} describe
 */

/** All copies of the package share this set. @type {Set<Entry>} */
const registry = (globalThis[Symbol.for("moim.workers")] ??= new Set());

/**
 * Says why a worker cannot run beside another one of this process.
 * @param {Entry} entry
 * @returns {string | undefined}
 */
function findConflict(entry) {
  const own = entry.describe();
  for (const other of registry) {
    const sharesCluster =
      other.origins.some((it) => entry.origins.includes(it)) || [...other.nodes].some((it) => entry.nodes.has(it));
    if (other === entry || !sharesCluster || canShare(own, other.describe())) continue;
    return (
      `this process has another Server${label(other.describe())} for the same cluster, ` +
      `so this one${label(own)} would share its clients. ` +
      "A cluster serves one program: use a cluster for each, or one Server with namespaces. " +
      "If both are the same program, give them the same program and path options"
    );
  }
  return undefined;
}

/** @param {ReturnType<Entry["describe"]>} a @param {ReturnType<Entry["describe"]>} b */
function canShare(a, b) {
  const differs = (/** @type {keyof Identity} */ key) =>
    a[key] !== undefined && b[key] !== undefined && a[key] !== b[key];
  if (differs("path") || differs("program")) return false;
  return !(a.serves && b.serves) || (a.program !== undefined && b.program !== undefined);
}

/** @param {Identity} identity */
function label({ path, program }) {
  const parts = [program !== undefined && `program "${program}"`, path !== undefined && `path ${path}/`].filter(
    Boolean,
  );
  return parts.length > 0 ? ` (${parts.join(", ")})` : "";
}

exports.findConflict = findConflict;
exports.registry = registry;
