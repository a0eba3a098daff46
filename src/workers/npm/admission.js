// Decides whether the program lets a client in: its Engine.IO middleware, `cors`, `transports` and `allowRequest`, in Engine.IO's order.
"use strict";

const { buildRequest, buildResponse } = require("./connection");
const { quote } = require("./jobs");

/** @import { IncomingMessage } from "node:http" */
/** @import { ClientRequest } from "./connection" */
/** @import { Worker } from "./worker" */
/** @typedef {{ origin: boolean, credentials: boolean }} Cors Whether a browser lets the page read a response, and whether it may send credentials. */

/** The arguments of the engine's event `connection_error`. */
const REFUSALS = {
  transport: { code: 0, message: "Transport unknown" },
  middleware: { code: 3, message: "Bad request" },
  allowRequest: { code: 4, message: "Forbidden" },
};

/**
 * Runs the engine's middleware, and then the listeners that add headers.
 * @param {Worker} worker @param {IncomingMessage} request @param {(isAllowed: boolean, headers: Record<string, unknown>) => void} done
 */
function runMiddleware({ internals }, request, done) {
  const engine = internals.effectiveEngine;
  let isDecided = false;
  const decide = (/** @type {boolean} */ isAllowed) => {
    if (isDecided) return;
    isDecided = true;
    /** @type {Record<string, unknown>} */
    const added = {};
    if (isAllowed) for (const event of ["initial_headers", "headers"]) engine.emit(event, added, request);
    done(isAllowed, { ...response.getHeaders(), ...Object.fromEntries(Object.entries(added).map(([name, value]) => [name.toLowerCase(), value])) });
  };
  const response = buildResponse(request, () => decide(false));
  internals.applyMiddleware(request, response, (error) => {
    if (error) engine.emit("connection_error", { req: request, ...REFUSALS.middleware, context: { name: "MIDDLEWARE_FAILURE" } });
    decide(!error);
  });
}

/** Decides as a browser does. A request with a cookie was made with credentials. @param {IncomingMessage} request @param {Record<string, unknown>} headers @returns {Cors} */
function readCors({ headers: { origin, cookie } }, headers) {
  const [allowed, allowsCredentials] = ["origin", "credentials"].map((name) => String(headers[`access-control-allow-${name}`]));
  const credentials = allowed === origin && allowsCredentials === "true";
  return { origin: credentials || (!cookie && (allowed === origin || allowed === "*")), credentials };
}

/** @param {Worker} worker @param {IncomingMessage} request */
function warnOfRefusedOrigin({ settings }, { headers }) {
  const option = headers.cookie ? "cors, with credentials: true" : "cors";
  settings.warn(`a page of the origin ${quote(headers.origin)} is refused. If it is yours, allow it in the option ${option}, or in the nodes' setting origins`);
}

/** Responds to a node that has the handshake of a page of another origin. @param {Worker} worker @param {ClientRequest} first @param {(cors: Cors) => void} done */
function checkCors(worker, first, done) {
  const request = buildRequest(first);
  runMiddleware(worker, request, (isAllowed, headers) => {
    const cors = readCors(request, headers);
    if (isAllowed && !cors.origin) warnOfRefusedOrigin(worker, request);
    done(cors);
  });
}

/** @param {Worker} worker @param {ClientRequest} first @param {any} request @param {Record<string, unknown>} headers */
function passesCors(worker, { cross_origin }, request, headers) {
  const { origin, host } = request.headers;
  if (cross_origin === false || !origin || readCors(request, headers).origin) return true;
  if (cross_origin) {
    warnOfRefusedOrigin(worker, request);
  } else if (request._query.transport === "polling" && origin.split("://")[1] !== host) {
    // A node of a released version does not say whether its setting `origins` has allowed the page.
    worker.settings.warn(`a page of the origin ${quote(origin)} has connected, although the option cors does not allow it. Set origins on the nodes, or upgrade them`);
  }
  return !cross_origin;
}

/** @param {Worker} worker @param {ClientRequest} first @param {any} request @param {(isAllowed: boolean) => void} done */
function admit(worker, first, request, done) {
  const engine = worker.internals.effectiveEngine;
  const refuse = (/** @type {keyof typeof REFUSALS} */ kind, /** @type {object} */ context) => {
    engine.emit("connection_error", { req: request, ...REFUSALS[kind], context });
    done(false);
  };
  runMiddleware(worker, request, (isAllowed, headers) => {
    const { transports, allowRequest } = engine.opts;
    const { transport } = request._query;
    if (!isAllowed || !passesCors(worker, first, request, headers)) return done(false);
    if (headers["set-cookie"]) worker.settings.warn("a cookie that the program sets in a Socket.IO handshake does not reach the client. Set it in a route of the program");
    if (!transports.includes(transport)) {
      worker.settings.warn(`a client is refused, because the option transports does not have ${quote(transport)}`);
      return refuse("transport", { transport });
    }
    if (!allowRequest) return done(true);
    allowRequest(request, (/** @type {unknown} */ message, /** @type {boolean} */ isAllowed) => (isAllowed ? done(true) : refuse("allowRequest", { message })));
  });
}

exports.admit = admit;
exports.checkCors = checkCors;
