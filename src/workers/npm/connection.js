// A client's Engine.IO connection and its first request, as socket.io and the program see them. A node holds the real ones.
"use strict";

const { randomBytes } = require("node:crypto");
const { EventEmitter } = require("node:events");
const { IncomingMessage, ServerResponse } = require("node:http");

/** @typedef {{ url: string, headers: [string, string][], address: string, port: number, secure: boolean, transport: string, id?: string }} ClientRequest */

class Connection extends EventEmitter {
  protocol = 4;
  readyState = "open";
  upgraded = false;
  #client;

  /** @param {import("./client").Client} client @param {ClientRequest} request */
  constructor(client, request) {
    super();
    this.#client = client;
    this.id = request.id ?? randomBytes(15).toString("base64url");
    this.remoteAddress = request.address;
    this.transport = { name: request.transport, writable: true };
    this.request = buildRequest(request);
  }

  /** A response for middleware. Nothing of it reaches the client. @param {() => void} onEnd */
  buildResponse(onEnd) {
    const response = new ServerResponse(this.request);
    response.end = () => (onEnd(), response);
    Object.assign(this.request, { res: response });
    return response;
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
    this.transport = { name: "websocket", writable: true };
    this.emit("upgrade", this.transport);
  }
}

/** @param {ClientRequest} request */
function buildRequest({ url, headers, address, port, secure }) {
  const socket = Object.assign(new EventEmitter(), { remoteAddress: address, remotePort: port, encrypted: secure || undefined, destroy() {} });
  const request = new IncomingMessage(/** @type {any} */ (socket));
  const joined = new Map();
  for (const [name, value] of headers) joined.set(name, joined.has(name) ? `${joined.get(name)}${name === "cookie" ? ";" : ","} ${value}` : value);
  request.push(null);
  const version = { httpVersion: "1.1", httpVersionMajor: 1, httpVersionMinor: 1 };
  return Object.assign(request, version, { method: "GET", url, complete: true, headers: Object.fromEntries(joined), rawHeaders: headers.flat() });
}

exports.Connection = Connection;
