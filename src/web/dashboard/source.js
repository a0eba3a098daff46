"use strict";

// Requests to the cluster. Any node can answer them, so the page goes on when the node that it came from restarts.

const ANSWER_WITHIN = 3000;
const CHANGED_WITHIN = 10_000;

/// A node's answer that is an error.
class Refused extends Error {
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/** @param {Error} error */
const describeFailure = (error) => (error instanceof Refused ? error.message : "no node is responding");

/** @param {Error} error */
function nullIfNotFound(error) {
  if (error instanceof Refused && error.status === 404) return null;
  throw error;
}

const path = (strings, ...names) => String.raw({ raw: strings }, ...names.map(encodeURIComponent));

/// The path of a room, user or session, up to the query's first key. Browsers remove the names `.` and `..` from a path.
function resourcePath(kind, name, rest = "") {
  return /^\.\.?$/.test(name) ? path`/v1/${kind}/-` + `${rest}?name=${name}&` : path`/v1/${kind}/${name}` + `${rest}?`;
}

class Source {
  /// Address of the node that is asked.
  address = location.host;
  /// Nodes that this page may ask.
  nodes = [];
  token = sessionStorage.getItem("admin-token");
  #isSeeking = false;
  #isMoving = false;
  /// Addresses of the nodes that existed when the page was loaded. Its content security policy allows no others.
  #allowed;
  /// Address of a ready node that has joined since.
  #newcomer;

  /// Takes the addresses of the nodes from an answer to `/v1/cluster`, and leaves a node that is about to stop: a request to a
  /// closed port would be an error in the browser's console.
  learn(nodes) {
    const isAlone = ({ admin }) => nodes.filter((node) => node.admin === admin).length === 1;
    const known = nodes.filter((node) => node.admin && isAlone(node));
    // The other nodes answer a page only if it came from an address that the cluster knows.
    if (!known.some(({ admin }) => admin === location.host)) return this.#useNumber(known);
    this.#allowed ??= known.map(({ admin }) => admin);
    this.nodes = known.filter(({ admin }) => this.#allowed.includes(admin));
    this.#newcomer = known.find((node) => isSteady(node) && !this.nodes.includes(node))?.admin;
    const here = known.find(({ admin }) => admin === this.address);
    if (here && !isSteady(here)) this.address = this.nodes.find(isSteady)?.admin ?? this.address;
    if (!this.nodes.some(isSteady)) this.#moveToNewcomer();
  }

  /// Loads the page from a new node, because all that it may ask are being replaced.
  #moveToNewcomer() {
    if (!this.#newcomer || this.#isMoving) return;
    this.#isMoving = true;
    location.replace(`${location.protocol}//${this.#newcomer}/${location.hash}`);
  }

  /// Switches to a node that has a leader, if there is one. A partitioned node reports all the others as down.
  async seekMajority() {
    if (this.#isSeeking) return;
    this.#isSeeking = true;
    await Promise.allSettled(this.nodes.filter(({ ready }) => ready === null).map(async ({ admin }) => {
      if ((await this.ask(admin, "/v1/cluster")).leader) this.address = admin;
    }));
    this.#isSeeking = false;
  }

  /// Nodes give numbers as their addresses on this machine. A page that was opened by the name `localhost` moves there.
  #useNumber(known) {
    const number = `127.0.0.1:${location.port}`;
    if (location.hostname === "localhost" && known.some(({ admin }) => admin === number)) location.host = number;
  }

  /// True if the page goes on when the node that it came from is away.
  get isSafe() {
    return this.nodes.length > 1 || Boolean(this.#newcomer);
  }

  /// Reads JSON. Asks the next node if one does not answer.
  async read(path) {
    const others = this.nodes.map(({ admin }) => admin).filter((address) => address !== this.address);
    let failure;
    for (const address of [this.address, ...others]) {
      try {
        const answer = await this.ask(address, path);
        if (failure) this.address = address;
        return answer;
      } catch (error) {
        if (error instanceof Refused && error.status !== 503) throw error;
        failure = error;
      }
    }
    this.#moveToNewcomer();
    throw failure;
  }

  /// Reads JSON from one node.
  ask(address, path) {
    return this.#send(address, path, { signal: AbortSignal.timeout(ANSWER_WITHIN) });
  }

  /// Changes something. It is sent once: a node that does not answer may have done it.
  async change(path, body, method = "POST") {
    const options = { method, body: JSON.stringify(body), signal: AbortSignal.timeout(CHANGED_WITHIN) };
    try {
      return await this.#send(this.address, path, options);
    } catch (error) {
      if (error instanceof Refused) throw error;
      throw new Error("The node did not respond. The change may still have been made.");
    }
  }

  async #send(address, path, options) {
    const headers = this.token ? { authorization: `Bearer ${this.token}` } : {};
    if (options.body) headers["content-type"] = "application/json";
    const at = address === location.host ? base.slice(0, -1) : "";
    const answer = await fetch(`${location.protocol}//${address}${at}${path}`, { cache: "no-store", headers, ...options });
    const body = await answer.json();
    if (!answer.ok) throw new Refused(answer.status, body.error?.message ?? answer.statusText);
    return body;
  }
}

const isSteady = (node) => node.ready === true && !node.draining;
const source = new Source();
