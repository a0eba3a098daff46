// Keeps one link to every node. It dials the configured addresses, and those that the nodes list. A configured name may
// stand for several nodes.
"use strict";

const http = require("node:http");
const https = require("node:https");
const { text } = require("node:stream/consumers");
const { sleep, until } = require("../common/wait");
const { Link } = require("./link");
const { Resolver, lookupReturning } = require("./resolver");

/** @import { LinkListener, NodeStatus } from "./link" */
/** @typedef {{ claim(node: string): boolean, onStatus(): void, onClose(): void }} ClusterObserver */

const PROTOCOL = "moim-worker/1";
const DIAL_TIMEOUT_MS = 3000;
const REDIAL_DELAY_MS = 250;
/** Delay between the attempts to resume a paused link, whose clients wait meanwhile. */
const RESUME_DELAY_MS = 10;
/** Time for which a node may be missing before a start continues without it, and before a warning. */
const MISSING_NODE_MS = 2000;

/** A response that a retry does not change. */
class Refusal extends Error {}

class Cluster {
  /** Links by the id of their node. @type {Map<string, Link>} */
  #links = new Map();
  /** The nodes of the last status. @type {NodeStatus["nodes"]} */
  #nodes = [];
  /**
   * These nodes by origin. Nodes that advertise the same address have one entry.
   * @type {Map<string, NodeStatus["nodes"][0]>}
   */
  #listed = new Map();
  /** Origins that are dialled, each with its last error. @type {Map<string, Error | undefined>} */
  #dialled = new Map();
  #isClosed = false;
  /** @type {ClusterObserver} */
  #observer;
  #resolver;
  #settings;
  #listener;

  /**
   * @param {import("../options").Settings} settings
   * @param {LinkListener & { hello(): import("./frame").Message }} listener
   */
  constructor(settings, listener) {
    this.#settings = settings;
    this.#listener = listener;
    this.#resolver = new Resolver(settings.warn);
  }

  get links() {
    return [...this.#links.values()].filter((link) => !link.isClosed);
  }

  /** The link to a node that knows the most workers. */
  get bestConnected() {
    return this.links
      .filter((link) => link.status)
      .sort((a, b) => b.status.workers.length - a.status.workers.length)[0];
  }

  get workers() {
    return this.bestConnected?.status.workers ?? [];
  }

  /** The reasons for which addresses cannot be dialled. */
  get errors() {
    return [...this.#dialled.values()].filter(Boolean).map(({ message }) => message);
  }

  /** The live nodes that have no open link which passes a test. @param {(link: Link) => unknown} test */
  liveNodesWithout(test) {
    const passes = (/** @type {Link | undefined} */ link) => link && !link.isClosed && test(link);
    return this.#nodes.filter(({ id, live }) => live && !passes(this.#links.get(id)));
  }

  /** @param {ClusterObserver} observer */
  connect(observer) {
    this.#observer = observer;
    for (const origin of this.#settings.nodes) {
      void this.#maintain(origin);
      void this.#searchAddresses(origin);
    }
    return this.#untilLinked();
  }

  /** Replaces all links, so that the nodes get a new `hello`. */
  reconnect() {
    for (const link of this.links) link.close("the worker connects again");
    return this.#untilLinked();
  }

  /** @param {Link} link @param {NodeStatus} status */
  update(link, status) {
    link.status = status;
    this.#nodes = status.nodes;
    // A live node comes last, because it may have taken over the address of a stopped one.
    const nodes = [...status.nodes].sort((a, b) => Number(a.live) - Number(b.live));
    this.#listed = new Map(nodes.map((node) => [`${new URL(link.origin).protocol}//${node.address}`, node]));
    for (const origin of this.#listed.keys()) void this.#maintain(origin);
    this.#observer.onStatus();
  }

  close() {
    this.#isClosed = true;
    this.#resolver.close();
    this.#observer?.onClose();
    for (const link of this.links) link.close("the worker stops");
  }

  /** Resolves when all live nodes are linked, or when one is and the others had their time. */
  async #untilLinked() {
    const errors = () => [...this.#dialled.values()];
    const refusal = () => errors().every(Boolean) && errors().find((error) => error instanceof Refusal);
    await until(() => this.#isClosed || this.bestConnected || refusal());
    if (!this.bestConnected && refusal()) throw new Error(`moim: ${refusal().message}`);
    await until(() => this.#isClosed || this.liveNodesWithout((link) => link.status).length === 0, MISSING_NODE_MS);
  }

  /**
   * Dials an address whenever its node has no connection. Several addresses may lead to one node.
   * @param {string} origin
   */
  async #maintain(origin) {
    if (this.#dialled.has(origin)) return;
    this.#dialled.set(origin, undefined);
    let node;
    let failingSince;
    let wasListed = false;
    while (!this.#isClosed && (this.#settings.nodes.includes(origin) || this.#listed.has(origin))) {
      wasListed ||= this.#listed.has(origin);
      node = this.#listed.get(origin)?.id ?? this.#nodeLinkedThrough(origin) ?? node;
      try {
        if (!this.#links.get(node)?.socket) {
          const lookup = await this.#resolver.resolve(origin, Boolean(this.#links.get(node)?.isPaused));
          if (this.#isClosed) break;
          node = this.#adopt(origin, await dial(origin, lookup, this.#settings));
        }
        this.#dialled.set(origin, (failingSince = undefined));
        const { socket } = this.#links.get(node) ?? {};
        if (socket) await new Promise((resolve) => socket.once("close", resolve));
      } catch (error) {
        this.#dialled.set(origin, error);
        failingSince ??= performance.now();
        const advice =
          this.#links.size === 0
            ? ". To run the program without a node, as in a unit test, set MOIM_ENABLED=false"
            : "";
        const hasLeftCluster = wasListed && !this.#listed.has(origin) && this.bestConnected;
        if (!this.#isClosed && !hasLeftCluster && performance.now() - failingSince > MISSING_NODE_MS)
          this.#settings.warn(`${error.message}. The worker keeps trying${advice}`);
      }
      await sleep(this.#links.get(node)?.isPaused ? RESUME_DELAY_MS : REDIAL_DELAY_MS, undefined, { ref: false });
    }
    this.#dialled.delete(origin);
  }

  /** @param {string} origin */
  #nodeLinkedThrough(origin) {
    return [...this.#links].find(([, link]) => link.origin === origin && link.socket)?.[0];
  }

  /**
   * Dials each address of a name that has several, while a node lacks a link. The first one that accepts may be frozen
   * or not in the cluster yet, and nodes that share one configuration advertise no address of their own.
   * @param {string} origin
   */
  async #searchAddresses(origin) {
    /** The node that was last reached at each address. @type {Map<string, string>} */
    const nodeAt = new Map();
    const pending = new Set();
    const dialAt = async (/** @type {import("node:dns").LookupAddress} */ entry) => {
      pending.add(entry.address);
      try {
        nodeAt.set(entry.address, this.#adopt(origin, await dial(origin, lookupReturning([entry]), this.#settings)));
      } catch {
        // `#maintain` reports the errors of the name, and of each listed node.
      }
      pending.delete(entry.address);
    };
    while (!this.#isClosed) {
      await sleep(REDIAL_DELAY_MS, undefined, { ref: false });
      if (this.bestConnected && this.liveNodesWithout((link) => link.socket).length === 0) continue;
      const addresses = await this.#resolver.addressesOf(origin, true).catch(() => []);
      if (!addresses) return;
      if (this.#isClosed || addresses.length < 2) continue;
      for (const entry of addresses)
        if (!pending.has(entry.address) && !this.#links.get(nodeAt.get(entry.address))?.socket) void dialAt(entry);
    }
  }

  /** @param {string} origin @param {Awaited<ReturnType<typeof dial>>} connection */
  #adopt(origin, { node, socket }) {
    const known = this.#links.get(node);
    if (this.#isClosed || known?.socket || !this.#observer.claim(node)) {
      socket.destroy();
      // The address is dialled again, because a name may still resolve to an address that another node has taken over.
      if ((this.#listed.get(origin)?.id ?? node) !== node)
        throw new Error(`${origin} leads to a different node from the one that advertises it. Check advertise-admin`);
      return node;
    }
    if (!known?.isPaused) {
      // The oldest link comes first, so that a node's return does not change `bestConnected`.
      this.#links.delete(node);
      this.#links.set(node, new Link(node, origin, this.#listener));
    }
    // The worker's own timer decides whether the process stays alive.
    this.#links.get(node).connect(socket.unref(), this.#listener.hello());
    return node;
  }
}

/**
 * @param {string} origin
 * @param {import("node:net").LookupFunction | undefined} lookup
 * @param {import("../options").Settings} settings
 * @returns {Promise<{ node: string, socket: import("node:net").Socket }>}
 */
function dial(origin, lookup, { token, ca }) {
  return new Promise((resolve, reject) => {
    const headers = { connection: "upgrade", upgrade: PROTOCOL, ...(token && { authorization: `Bearer ${token}` }) };
    const options = { headers, ca, lookup, autoSelectFamily: true, agent: false, timeout: DIAL_TIMEOUT_MS };
    const request = (origin.startsWith("https") ? https : http).get(`${origin}/v1/workers/link`, options);
    request.on("upgrade", (response, socket) => resolve({ node: String(response.headers["moim-node"]), socket }));
    request.on("timeout", () => request.destroy(new Error("timeout")));
    request.on("error", (/** @type {NodeJS.ErrnoException} */ error) => {
      reject(new Error(`cannot reach ${origin} (${error.code ?? error.message}). ${adviceFor(error.code)}`));
    });
    request.on("response", async (response) => {
      const body = await text(response)
        .then(JSON.parse)
        .catch(() => ({}));
      const status = response.statusCode;
      const why =
        status === 404 || !body?.error?.message
          ? "it is not the admin port of a moim version with workers"
          : body.error.message;
      const advice =
        status === 401 || status === 403 ? '. Set MOIM_TOKEN to a token from "moim token admin --role worker"' : "";
      reject(
        new (status < 500 ? Refusal : Error)(`${origin} refuses this worker with status ${status}: ${why}${advice}`),
      );
    });
  });
}

/** @param {string} [code] */
function adviceFor(code = "") {
  if (/CERT|SIGNATURE/.test(code))
    return "Set MOIM_ADMIN_CA to the authority that signed a certificate for this address";
  if (/^HPE_|EPROTO|SSL/.test(code))
    return "The addresses in MOIM_NODES need https:// if and only if the nodes have admin-tls";
  return "Check MOIM_NODES, and the node's admin and advertise-admin";
}

exports.Cluster = Cluster;
