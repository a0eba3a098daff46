// Decides whether the program lets a client in: its Engine.IO middleware, `transports`, `allowRequest` and CORS headers, in that order.
"use strict";

const { quote } = require("../common/jobs");
const { buildRequest, buildResponse } = require("./connection");

/** @import { IncomingMessage } from "node:http" */
/** @import { ClientRequest } from "./connection" */
/** @import { Worker } from "../worker" */
/** @typedef {Record<string, unknown>} Headers Headers of a response, with names in lower case. */
/** @typedef {{ origin: boolean, credentials: boolean }} Cors Whether a browser lets the page read a response, and whether it may send credentials. */

/** The arguments of the engine's event `connection_error`. */
const REFUSALS = {
  transport: { code: 0, message: "Transport unknown" },
  middleware: { code: 3, message: "Bad request" },
  allowRequest: { code: 4, message: "Forbidden" },
};

/** Schemes of `Authorization` that a browser adds by itself. */
const BROWSER_LOGIN = /^(basic|digest|negotiate|ntlm) /i;
const HEADER_EVENTS = ["initial_headers", "headers"];

/** Runs the engine's middleware. @param {Worker} worker @param {IncomingMessage} request @param {(isAllowed: boolean, headers: Headers) => void} done */
function runMiddleware({ internals }, request, done) {
  let isDecided = false;
  const decide = (/** @type {boolean} */ isAllowed) => {
    if (isDecided) return;
    isDecided = true;
    done(isAllowed, response.getHeaders());
  };
  const response = buildResponse(request, () => decide(false));
  internals.applyMiddleware(request, response, (error) => {
    if (error) internals.effectiveEngine.emit("connection_error", { req: request, ...REFUSALS.middleware, context: { name: "MIDDLEWARE_FAILURE" } });
    decide(!error);
  });
}

/** The headers that the engine's listeners add to a handshake. @param {Worker} worker @param {IncomingMessage} request @returns {Headers} */
function collectHeaders({ internals }, request) {
  const headers = {};
  for (const event of HEADER_EVENTS) internals.effectiveEngine.emit(event, headers, request);
  return Object.fromEntries(Object.entries(headers).map(([name, value]) => [name.toLowerCase(), value]));
}

/** Decides as a browser does. @param {IncomingMessage} request @param {Headers} headers @param {unknown} withCredentials @returns {Cors} */
function readCors({ headers: { origin } }, headers, withCredentials) {
  const [allowed, allowsCredentials] = ["origin", "credentials"].map((name) => String(headers[`access-control-allow-${name}`]));
  const credentials = allowed === origin && allowsCredentials === "true";
  return { origin: credentials || (!withCredentials && (allowed === origin || allowed === "*")), credentials };
}

/** True if a browser seems to have made the request with credentials. @param {IncomingMessage} request */
function hasCredentials({ headers }) {
  return Boolean(headers.cookie) || BROWSER_LOGIN.test(headers.authorization ?? "");
}

/** @param {Worker} worker @param {IncomingMessage} request */
function warnOfRefusedOrigin({ settings }, request) {
  const option = hasCredentials(request) ? "cors, by its name and with credentials: true" : "cors";
  settings.warn(`a page of the origin ${quote(request.headers.origin)} is refused. If it is yours, allow it in the option ${option}, or in the nodes' setting origins`);
}

/**
 * Responds to a node that has the handshake of a page of another origin. Only the option `cors` runs here, because other
 * middleware must see a handshake only once. If that or a listener may still allow the page, `admit` decides instead.
 * @param {Worker} worker @param {ClientRequest} first @param {(cors?: Cors) => void} done
 */
function checkCors(worker, first, done) {
  const { internals } = worker;
  const request = buildRequest(first);
  const response = buildResponse(request, () => {});
  internals.applyCorsOption(request, response, () => {
    const cors = readCors(request, response.getHeaders(), request.headers.cookie);
    if (cors.origin) return done(cors);
    if (internals.hasEngineMiddleware() || HEADER_EVENTS.some((event) => internals.effectiveEngine.listenerCount(event) > 0)) return done();
    warnOfRefusedOrigin(worker, request);
    done(cors);
  });
}

/** @param {Worker} worker @param {ClientRequest} first @param {any} request @param {Headers} headers */
function passesCors(worker, { cross_origin, cors_checked }, request, headers) {
  const { origin, host, cookie } = request.headers;
  if (cross_origin === false || !origin || readCors(request, headers, cors_checked ? cookie : hasCredentials(request)).origin) return true;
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
  runMiddleware(worker, request, (isAllowed, ofMiddleware) => {
    const { transports, allowRequest } = engine.opts;
    const { transport } = request._query;
    const checkHeaders = () => {
      const headers = { ...ofMiddleware, ...collectHeaders(worker, request) };
      if (headers["set-cookie"]) worker.settings.warn("a cookie that the program sets in a Socket.IO handshake does not reach the client. Set it in a route of the program");
      done(passesCors(worker, first, request, headers));
    };
    if (!isAllowed) return done(false);
    if (!transports.includes(transport)) {
      worker.settings.warn(`a client is refused, because the option transports does not have ${quote(transport)}`);
      return refuse("transport", { transport });
    }
    if (!allowRequest) return checkHeaders();
    allowRequest(request, (/** @type {unknown} */ message, /** @type {boolean} */ isAllowed) => (isAllowed ? checkHeaders() : refuse("allowRequest", { message })));
  });
}

exports.admit = admit;
exports.checkCors = checkCors;
