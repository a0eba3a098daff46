// A client's Engine.IO connection and its first request, as socket.io and the program see them. A node holds the real
// ones.
"use strict";

const { randomBytes } = require("node:crypto");
const { EventEmitter } = require("node:events");
const { IncomingMessage, ServerResponse } = require("node:http");

/**
 * @typedef {object} ClientRequest
 * @property {string} url
 * @property {[string, string][]} headers
 * @property {string} address
 * @property {number} port
 * @property {boolean} secure
 * @property {string} transport
 * @property {boolean} [cross_origin] True if a page of another origin has made the request, and the program's `cors`
 *   decides.
 * @property {boolean} [cors_checked] True if the response to the handshake has allowed credentials only if `cors` does.
 * @property {number} [ticket] Identifies the handshake, if a worker was asked to check it.
 * @property {boolean} [shared] True if the connection may also carry the chat, so that no worker can refuse its
 *   handshake.
 * @property {string} [id] The id of the connection, if the client comes from another worker.
 */

/** Events of a connection that only the node could emit. */
const MISSING_EVENTS = new Set(["packet", "packetCreate", "heartbeat", "flush", "drain", "message", "upgrading"]);

class Connection extends EventEmitter {
  protocol = 4;
  readyState = "open";
  upgraded = false;
  /** Always empty, because packets wait on the node. @type {never[]} */
  writeBuffer = [];
  #client;

  /** @param {import("./client").Client} client @param {ClientRequest} request */
  constructor(client, request, incoming = buildRequest(request)) {
    super();
    this.#client = client;
    this.id = request.id ?? randomBytes(15).toString("base64url");
    this.remoteAddress = request.address;
    this.transport = this.#buildTransport(request.transport);
    this.request = incoming;
    this.server = client.worker.internals.effectiveEngine;
  }

  /** @param {string} event @param {(...args: any[]) => void} listener */
  on(event, listener) {
    if (MISSING_EVENTS.has(event))
      this.#client.worker.settings.warn(
        `socket.conn does not emit "${event}" in a worker. Use socket.onAny and socket.onAnyOutgoing`,
      );
    return super.on(event, listener);
  }

  /** @param {string} ns */
  bindingOf(ns) {
    return this.#client.connecting.get(ns);
  }

  /** Gets the one packet that has no socket: the CONNECT_ERROR for an unknown namespace. @param {string} packet */
  write(packet) {
    const [, ns, error] = /^4(\/[^,]*),(.*)$/s.exec(packet) ?? [];
    this.bindingOf(ns)?.refuse(JSON.parse(error));
  }

  close() {
    this.#client.closeForProgram();
  }

  markUpgraded() {
    this.upgraded = true;
    this.transport = this.#buildTransport("websocket");
    this.emit("upgrade", this.transport);
  }

  /** @param {string} name */
  #buildTransport(name) {
    return { name, writable: true, close: () => this.close() };
  }
}

/** @param {ClientRequest} request */
function buildRequest({ url, headers, address, port, secure }) {
  const socket = Object.assign(new EventEmitter(), {
    remoteAddress: address,
    remotePort: port,
    encrypted: secure || undefined,
    destroy() {},
  });
  const request = new IncomingMessage(/** @type {any} */ (socket));
  request.httpVersion = "1.1";
  request.httpVersionMajor = request.httpVersionMinor = 1;
  request.method = "GET";
  request.url = url;
  request.complete = true;
  // These loops are several times faster than `flat` and `Object.fromEntries`, which counts when thousands of clients
  // move.
  /** @type {Record<string, string>[]} */
  const [joined, query] = [{}, {}];
  for (const [name, value] of headers) {
    request.rawHeaders.push(name, value);
    joined[name] = Object.hasOwn(joined, name) ? `${joined[name]}${name === "cookie" ? ";" : ","} ${value}` : value;
  }
  new URLSearchParams(url.replace(/^[^?]*/, "")).forEach((value, name) => (query[name] = value));
  request.headers = joined;
  request.push(null);
  return Object.assign(request, { _query: query });
}

/**
 * A response for middleware. Its headers do not reach the client.
 * @param {IncomingMessage} request
 * @param {(body: unknown) => void} onEnd
 */
function buildResponse(request, onEnd) {
  const response = new ServerResponse(request);
  response.end = (/** @type {unknown} */ body) => (onEnd(body), response);
  Object.assign(request, { res: response });
  return response;
}

exports.Connection = Connection;
exports.buildRequest = buildRequest;
exports.buildResponse = buildResponse;
