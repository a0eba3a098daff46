// Socket.IO's path on the program's own port. It reports the worker's readiness, and refuses clients, which would get
// no broadcasts.
"use strict";

/**
 * @param {any} engine @param {string} path
 * @param {() => string | undefined} whyNotReady @param {(message: string) => void} warn
 */
function serveOwnPort(engine, path, whyNotReady, warn) {
  const explain = () => {
    const advice =
      "Socket.IO clients must connect to the moim nodes, not to this worker. " +
      `Make the balancer send ${path}/ to them`;
    warn(advice);
    return advice;
  };
  engine.handleRequest = (
    /** @type {import("node:http").IncomingMessage} */ { method, url },
    /** @type {import("node:http").ServerResponse} */ response,
  ) => {
    const headers = { "content-type": "text/plain; charset=utf-8", "cache-control": "no-store" };
    const isProbe = (method === "GET" || method === "HEAD") && url.split("?")[0] === `${path}/readyz`;
    if (!isProbe) return response.writeHead(421, headers).end(explain());
    const why = whyNotReady();
    return response.writeHead(why ? 503 : 200, headers).end(why ? `not ready: ${why}\n` : "ready\n");
  };
  engine.handleUpgrade = (/** @type {unknown} */ _, /** @type {import("node:net").Socket} */ socket) => {
    socket
      .on("error", () => {})
      .end(`HTTP/1.1 421 Misdirected Request\r\nConnection: close\r\n\r\n${explain()}`, () => socket.destroy());
  };
}

exports.serveOwnPort = serveOwnPort;
