// Resolves the names of the nodes without delaying the program's own look-ups. Node.js cannot cancel a look-up, and
// runs only two at a time. So the package has at most one pending look-up in the process, and dials a name's last
// addresses meanwhile.
"use strict";

const dns = require("node:dns");
const { isIP } = require("node:net");
const { within } = require("../common/wait");

/**
 * Time for which a dial waits for a look-up although it has earlier addresses. Those may belong to another host by now.
 */
const REFRESH_TIMEOUT_MS = 250;
const SLOW_LOOKUP_MS = 2000;
const BACKOFF_MIN_MS = 200;
const BACKOFF_MAX_MS = 30_000;
/** Largest backoff after a look-up that fails at once, as that of a pod does until the pod is back. */
const QUICK_FAILURE_BACKOFF_MAX_MS = 1000;
const ADVICE =
  "Check the name and the name servers in /etc/resolv.conf, or use IP addresses in MOIM_NODES and advertise-admin";

/**
 * The end of the queue of look-ups, and the name of the current one. All copies of the package share it.
 * @type {{ last: Promise<void>, host?: string }}
 */
const queue = (globalThis[Symbol.for("moim.lookups")] ??= { last: Promise.resolve() });

/**
 * @typedef {{
 *   addresses?: dns.LookupAddress[],
 *   pending?: Promise<void>,
 *   error?: string,
 *   failures: number,
 *   dueAt: number,
 * }} Name
 */

class Resolver {
  /** @type {Map<string, Name>} */
  #names = new Map();
  #isClosed = false;
  #warn;

  /** @param {(message: string) => void} warn */
  constructor(warn) {
    this.#warn = warn;
  }

  /**
   * The option `lookup` for one dial. The request keeps its host name, so that TLS verifies the name.
   * @param {string} origin @param {boolean} isUrgent true if earlier addresses are to be used at once
   * @returns {Promise<import("node:net").LookupFunction | undefined>}
   */
  async resolve(origin, isUrgent) {
    const addresses = await this.addressesOf(origin, isUrgent);
    return addresses && lookupReturning(addresses);
  }

  /**
   * The addresses of an origin's name, or undefined if it has an IP address.
   * @param {string} origin @param {boolean} isUrgent
   */
  async addressesOf(origin, isUrgent) {
    const host = new URL(origin).hostname.replace(/^\[|\]$/g, "");
    if (isIP(host)) return undefined;
    if (!this.#names.has(host)) this.#names.set(host, { failures: 0, dueAt: 0 });
    const name = this.#names.get(host);
    if (!name.pending && performance.now() >= name.dueAt)
      name.pending = queue.last = queue.last.then(() => this.#lookUp(host, name));
    if (name.pending && !(isUrgent && name.addresses))
      await within(name.pending, name.addresses ? REFRESH_TIMEOUT_MS : SLOW_LOOKUP_MS);
    const { addresses, error = `no response for ${queue.host} yet` } = name;
    if (!addresses)
      throw new Error(`cannot reach ${origin}, because the DNS resolver has no address for it (${error}). ${ADVICE}`);
    if (name.failures > 0)
      this.#warn(`the DNS resolver has no address for ${host} (${error}), so the worker dials the last one`);
    return addresses;
  }

  /** Drops the look-ups that have not begun. */
  close() {
    this.#isClosed = true;
  }

  /** @param {string} host @param {Name} name */
  async #lookUp(host, name) {
    if (this.#isClosed) return;
    const startedAt = performance.now();
    queue.host = host;
    const timer = setTimeout(
      () =>
        this.#warn(`the DNS resolver takes more than 2 s for ${host}, which delays the link to that node. ${ADVICE}`),
      SLOW_LOOKUP_MS,
    );
    try {
      name.addresses = await lookUpAll(host);
      name.failures = 0;
    } catch (error) {
      name.error = error.code;
      name.failures++;
    }
    clearTimeout(timer);
    name.dueAt = performance.now() + backoffMs(performance.now() - startedAt, name.failures);
    name.pending = undefined;
  }
}

/** @param {dns.LookupAddress[]} addresses @returns {import("node:net").LookupFunction} */
function lookupReturning(addresses) {
  return (_, { all }, callback) =>
    setImmediate(() => (all ? callback(null, addresses) : callback(null, addresses[0].address, addresses[0].family)));
}

/** Resolves a name as `net.connect` does. @param {string} host @returns {Promise<dns.LookupAddress[]>} */
function lookUpAll(host) {
  return new Promise((resolve, reject) => {
    dns.lookup(host, { all: true, hints: dns.ADDRCONFIG }, (error, addresses) =>
      error ? reject(error) : resolve(addresses),
    );
  });
}

/**
 * The delay before a name's next look-up. It is as long as the last one took, and doubles with each failure.
 * @param {number} tookMs
 * @param {number} failures
 */
function backoffMs(tookMs, failures) {
  const limit = tookMs < QUICK_FAILURE_BACKOFF_MAX_MS ? QUICK_FAILURE_BACKOFF_MAX_MS : BACKOFF_MAX_MS;
  return Math.min(Math.max(tookMs, BACKOFF_MIN_MS) * 2 ** failures, limit);
}

exports.Resolver = Resolver;
exports.lookupReturning = lookupReturning;
