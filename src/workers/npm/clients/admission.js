// Decides whether the program lets a client in: its Engine.IO middleware, `transports`, `allowRequest` and CORS
// headers, in that order.
"use strict";

const { quote } = require("../common/jobs");
const { tryJson } = require("../common/values");
const { buildRequest, buildResponse } = require("./connection");

/** @import { IncomingMessage } from "node:http" */
/** @import { ClientRequest } from "./connection" */
/** @import { Worker } from "../worker" */
/** @typedef {Record<string, unknown>} Headers Headers of a response, with names in lower case. */
/**
 * Whether a browser lets the page read a response, and whether it may send credentials.
 * @typedef {{ origin: boolean, credentials: boolean }} Cors
 */
/**
 * The response to a refused handshake. `isDenial` is true if the program denied access, as opposed to failing to
 * decide.
 * @typedef {{ status: number, body: string, isDenial?: boolean }} Refusal
 */

/** The arguments of the engine's event `connection_error`. */
const REFUSALS = {
  transport: { code: 0, message: "Transport unknown" },
  middleware: { code: 3, message: "Bad request" },
  allowRequest: { code: 4, message: "Forbidden" },
};

/** Schemes of `Authorization` that a browser adds by itself. */
const BROWSER_LOGIN = /^(basic|digest|negotiate|ntlm) /i;
const HEADER_EVENTS = ["initial_headers", "headers"];
const BODY_BYTES_MAX = 16 << 10;

/** True if the program may refuse a handshake for a reason other than its origin. @param {Worker} worker */
function hasAdmissionChecks({ internals }) {
  const { allowRequest, transports } = internals.effectiveEngine.opts;
  return (
    Boolean(allowRequest) ||
    internals.hasEngineMiddleware() ||
    !["polling", "websocket"].every((name) => transports.includes(name))
  );
}

/** @param {unknown} body */
function toText(body) {
  return typeof body === "string" || body instanceof Uint8Array
    ? Buffer.from(body).toString("utf8", 0, BODY_BYTES_MAX)
    : "";
}

/**
 * The headers that the engine's listeners add to a handshake.
 * @param {Worker} worker
 * @param {IncomingMessage} request
 * @returns {Headers}
 */
function collectHeaders({ internals }, request) {
  const headers = {};
  for (const event of HEADER_EVENTS) internals.effectiveEngine.emit(event, headers, request);
  return Object.fromEntries(Object.entries(headers).map(([name, value]) => [name.toLowerCase(), value]));
}

/**
 * Decides as a browser does.
 * @param {IncomingMessage} request
 * @param {Headers} headers
 * @param {unknown} withCredentials
 * @returns {Cors}
 */
function readCors({ headers: { origin } }, headers, withCredentials) {
  const [allowed, allowsCredentials] = ["origin", "credentials"].map((name) =>
    String(headers[`access-control-allow-${name}`]),
  );
  const credentials = allowed === origin && allowsCredentials === "true";
  return { origin: credentials || (!withCredentials && (allowed === origin || allowed === "*")), credentials };
}

/** True if a browser seems to have made the request with credentials. @param {IncomingMessage} request */
function hasCredentials({ headers }) {
  return Boolean(headers.cookie) || BROWSER_LOGIN.test(headers.authorization ?? "");
}

/** @param {Worker} worker @param {IncomingMessage} request */
function warnOfRefusedOrigin({ settings }, request) {
  const option = hasCredentials(request) ? "cors option, by name and with credentials: true" : "cors option";
  settings.warn(
    `a page from the origin ${quote(request.headers.origin)} is refused. ` +
      `If it is yours, allow it in the ${option}, or in the nodes' origins setting`,
  );
}

/**
 * Responds to a node that has the handshake of a page of another origin. Only the option `cors` runs here, because
 * other middleware must see a handshake only once. If that or a listener may still allow the page, `admit` decides
 * instead.
 * @param {Worker} worker @param {ClientRequest} first @param {(cors?: Cors) => void} done
 */
function checkCors(worker, first, done) {
  const { internals } = worker;
  const request = buildRequest(first);
  const response = buildResponse(request, () => {});
  internals.applyCorsOption(request, response, () => {
    const cors = readCors(request, response.getHeaders(), request.headers.cookie);
    if (cors.origin) return done(cors);
    if (
      internals.hasEngineMiddleware() ||
      HEADER_EVENTS.some((event) => internals.effectiveEngine.listenerCount(event) > 0)
    )
      return done();
    warnOfRefusedOrigin(worker, request);
    done(cors);
  });
}

/** @param {Worker} worker @param {ClientRequest} first @param {any} request @param {Headers} headers */
function passesCors(worker, { cross_origin, cors_checked }, request, headers) {
  const { origin, host, cookie } = request.headers;
  if (
    cross_origin === false ||
    !origin ||
    readCors(request, headers, cors_checked ? cookie : hasCredentials(request)).origin
  )
    return true;
  if (cross_origin) {
    warnOfRefusedOrigin(worker, request);
  } else if (request._query.transport === "polling" && origin.split("://")[1] !== host) {
    // A node of a released version does not say whether its setting `origins` has allowed the page.
    worker.settings.warn(
      `a page from the origin ${quote(origin)} has connected, although the cors option does not allow it. ` +
        "Set origins on the nodes, or upgrade them",
    );
  }
  return !cross_origin;
}

/**
 * @param {Worker} worker
 * @param {ClientRequest} first
 * @param {any} request
 * @param {(refusal?: Refusal) => void} done Called once.
 */
function admit(worker, first, request, done) {
  const { internals, settings } = worker;
  const engine = internals.effectiveEngine;
  const { transport } = request._query;
  let isDecided = false;
  /** A middleware that ends the response refuses the client. @type {(body: unknown) => void} */
  let onEnd = (body) => respond(response.statusCode, body, [401, 403].includes(response.statusCode));
  const response = buildResponse(request, (body) => onEnd(body));

  /** @param {Refusal} [refusal] */
  function decide(refusal) {
    if (isDecided) return;
    isDecided = true;
    done(refusal);
  }

  /** @param {number} status @param {unknown} body @param {boolean} isDenial */
  function respond(status, body, isDenial) {
    const mayRead = !first.cross_origin || readCors(request, response.getHeaders(), hasCredentials(request)).origin;
    const keepsStatus = transport === "polling" && Number.isInteger(status) && status >= 400 && status < 600;
    decide({ status: keepsStatus ? status : 400, body: mayRead ? toText(body) : "", isDenial });
  }

  /** @param {keyof typeof REFUSALS} kind @param {Record<string, unknown>} context */
  function refuse(kind, context) {
    const { code, message } = REFUSALS[kind];
    const isForbidden = kind === "allowRequest";
    engine.emit("connection_error", { req: request, code, message, context });
    respond(
      isForbidden ? 403 : 400,
      tryJson({ code, message: context.message || message }),
      isForbidden && !context.message,
    );
  }

  /**
   * Completes the response as Engine.IO does. Session middleware sets its cookie in `writeHead`, and stores the session
   * in `end`.
   */
  function accept() {
    if (!response.headersSent) response.writeHead(200);
    const headers = { ...response.getHeaders(), ...collectHeaders(worker, request) };
    if (headers["set-cookie"])
      settings.warn(
        "a cookie set during a Socket.IO handshake does not reach the client. Set it in an HTTP route instead",
      );
    if (!passesCors(worker, first, request, headers)) return respond(403, "", false);
    if (transport !== "polling") return decide();
    onEnd = () => decide();
    response.end();
  }

  internals.applyMiddleware(request, response, (error) => {
    const { transports, allowRequest } = engine.opts;
    if (error) return refuse("middleware", { name: "MIDDLEWARE_FAILURE" });
    if (isDecided) return;
    if (!transports.includes(transport)) {
      settings.warn(`a client was refused, because the transports option does not include ${quote(transport)}`);
      return refuse("transport", { transport });
    }
    if (!allowRequest) return accept();
    allowRequest(request, (/** @type {unknown} */ message, /** @type {boolean} */ isAllowed) =>
      isAllowed ? accept() : refuse("allowRequest", { message }),
    );
  });
}

exports.admit = admit;
exports.checkCors = checkCors;
exports.hasAdmissionChecks = hasAdmissionChecks;
