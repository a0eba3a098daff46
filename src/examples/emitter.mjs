// A replacement for @socket.io/redis-emitter: sends events to the clients of the chat or of workers from any Node.js process.
// It needs events.mjs beside it. The guide is src/docs/extend/recipes.md in moim's repository.
//
//   await new Emitter().to("lobby").except("user:ada").emit("notice", { in: 60 });
import { headers, nodes } from "./events.mjs";

/** A slow node is skipped quickly. The last node gets longer, because the event fails without it. */
const READY_TIMEOUT_MS = 1000;
const LAST_NODE_TIMEOUT_MS = 15_000;

/**
 * @typedef {object} Selection
 * @property {boolean} all true until `to` is called: the event goes to the whole namespace
 * @property {string[]} to
 * @property {string[]} except
 * @property {string} [ns]
 * @property {boolean} [volatile]
 */

/**
 * A room, "user:NAME" for all sockets of a user, or "sid:ID" for one socket; or an array of these.
 * @typedef {string | number | (string | number)[]} Names
 */

/** Each method that selects returns a new emitter, so an emitter can be stored and used again. */
export class Emitter {
  /** @type {Selection} */
  #selection = { all: true, to: [], except: [] };
  #isForWorkers;

  /** @param {{ workers?: boolean }} options With `workers`, every name is a room or a socket id, as in Socket.IO. */
  constructor({ workers = false } = {}) {
    this.#isForWorkers = workers;
  }

  /** @param {Partial<Selection>} changes */
  #with(changes) {
    const next = new Emitter({ workers: this.#isForWorkers });
    next.#selection = { ...this.#selection, ...changes };
    return next;
  }

  /** @param {string} namespace with or without its leading slash */
  of = (namespace) => this.#with({ ns: namespace.startsWith("/") ? namespace : `/${namespace}` });

  /** @param {Names} names */
  to = (names) => this.#with({ all: false, to: append(this.#selection.to, names) });

  in = this.to;

  /** @param {Names} names */
  except = (names) => this.#with({ except: append(this.#selection.except, names) });

  /** Does nothing. It exists so that code for the Redis emitter still runs. */
  compress = () => this;

  get volatile() {
    return this.#with({ volatile: true });
  }

  /**
   * Sends an event, and resolves to moim's response. Throws if moim refuses the event, or if no node is ready.
   * @param {string} event
   * @param {...unknown} args values that JSON can hold
   * @returns {Promise<{ ok: true, sockets: number, unreachable: unknown[] } | undefined>}
   */
  async emit(event, ...args) {
    const { to, except, ...options } = this.#selection;
    // `to([])` selects nobody. moim would refuse a request without a receiver.
    if (!options.all && to.length === 0) return undefined;

    const group = this.#isForWorkers ? (/** @type {string[]} */ rooms) => ({ rooms }) : groupByKind;
    /** @type {Record<string, unknown>} */
    const request = { ...options, ...group(to), event, args };
    if (except.length > 0) request.except = group(except);
    const body = JSON.stringify(request);

    // The request is sent only once, because a retry could deliver the event twice. So find a ready node first.
    const node = await findReadyNode();
    const response = await fetch(`${node}/v1/emit`, { method: "POST", headers, body });
    /** @type {any} */
    const result = await response.json();
    if (result.error) throw new Error(result.error.message);
    return result;
  }
}

/**
 * @param {string[]} list
 * @param {Names} names
 */
function append(list, names) {
  return [...list, ...[names].flat().map(String)];
}

/**
 * Sorts names into the three lists of POST /v1/emit.
 * @param {string[]} names
 */
function groupByKind(names) {
  const rooms = [];
  const users = [];
  const sids = [];
  for (const name of names) {
    if (name.startsWith("user:")) users.push(name.slice("user:".length));
    else if (name.startsWith("sid:")) sids.push(name.slice("sid:".length));
    else rooms.push(name);
  }
  return { rooms, users, sids };
}

/**
 * The last failure of each node that is failing, so that an outage is logged once and not for each event.
 * @type {Map<string, string>}
 */
const failures = new Map();

async function findReadyNode() {
  // A copy, because events.mjs reorders the list while this loop waits.
  const candidates = [...nodes];
  for (const node of candidates) {
    const failure = await probe(node, node === candidates.at(-1) ? LAST_NODE_TIMEOUT_MS : READY_TIMEOUT_MS);
    if (failure === null) {
      failures.delete(node);
      return node;
    }
    if (failures.get(node) !== failure) console.error(`moim: ${node} failed: ${failure}`);
    failures.set(node, failure);
  }
  throw new Error("no node of moim is ready");
}

/**
 * Resolves to null if the node is ready, and otherwise to the reason.
 * @param {string} node
 * @param {number} timeoutMs
 * @returns {Promise<string | null>}
 */
async function probe(node, timeoutMs) {
  try {
    const response = await fetch(`${node}/readyz`, { method: "HEAD", signal: AbortSignal.timeout(timeoutMs) });
    return response.ok ? null : `not ready, status ${response.status}`;
  } catch (/** @type {any} */ error) {
    // The error of `fetch` says only "fetch failed", and has the reason in `cause`.
    return error.cause?.message || error.cause?.code || error.message;
  }
}
