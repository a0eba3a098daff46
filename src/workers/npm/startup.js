// The start of a worker: it connects to the nodes, checks the program against them, and asks for clients.
"use strict";

const { until } = require("./wait");

/** @import { Message } from "./frame" */
/** @import { Link } from "./link" */

/** Time for which a server that listens, but has no `connection` handler, gets no clients. It may be about to add one. */
const HANDLER_GRACE_MS = 1000;
const NOT_READY_WARNING_MS = 5000;
/** Options of socket.io that have no effect, each with its replacement. */
const IGNORED_OPTIONS = {
  allowEIO3: "clients need socket.io 3 or later",
  connectTimeout: "the nodes wait 45 s",
  maxHttpBufferSize: "set limits.packet on the nodes",
  pingInterval: "set ping.interval on the nodes",
  pingTimeout: "set ping.timeout on the nodes",
};

class Startup {
  #worker;

  /** @param {import("./worker").Worker} worker @param {import("socket.io").Server} io */
  constructor(worker, io) {
    const { internals, settings } = worker;
    this.#worker = worker;
    const explain = () => {
      const advice = "Socket.IO clients must connect to the moim nodes, not to this worker. Make the balancer send /socket.io/ to them";
      settings.warn(advice);
      return advice;
    };
    // The program's own port refuses Socket.IO clients, which would get no broadcasts.
    internals.onEngine((engine) => {
      engine.handleRequest = (/** @type {unknown} */ _, /** @type {any} */ response) => response.writeHead(421).end(explain());
      engine.handleUpgrade = (/** @type {unknown} */ _, /** @type {any} */ socket) => {
        socket.on("error", () => {}).end(`HTTP/1.1 421 Misdirected Request\r\nConnection: close\r\n\r\n${explain()}`, () => socket.destroy());
      };
    });
    if (io.path() !== "/socket.io") settings.warn(`the nodes serve only the path /socket.io/. Make the balancer rewrite ${io.path()}/`);
    for (const [option, advice] of Object.entries(IGNORED_OPTIONS)) {
      if (Reflect.get(internals.options, option)) settings.warn(`the option ${option} has no effect in a worker: ${advice}`);
    }
  }

  async start() {
    const { cluster, outbox, settings, shutdown } = this.#worker;
    const connected = cluster.connect();
    outbox.enqueue(() => connected.catch(() => shutdown.disconnect()));
    await connected;
    // This is not awaited, because the program may add its middleware and handlers after its own `await`.
    if (!settings.emitOnly) void this.becomeReady();
  }

  /** Asks for clients when plain socket.io would get its first one. Before that, the program's middleware may be missing. */
  async becomeReady() {
    const worker = this.#worker;
    const { internals, settings } = worker;
    const canServe = () => worker.isStopping || (internals.httpServer ? internals.httpServer.listening : internals.hasConnectionListener());
    while (!(await until(canServe, NOT_READY_WARNING_MS))) {
      settings.warn(`this worker gets no clients until ${internals.httpServer ? "its HTTP server listens" : "it has a connection handler"}. Set emitOnly if it needs none`);
    }
    await until(() => worker.isStopping || internals.hasConnectionListener(), HANDLER_GRACE_MS);
    if (!worker.isStopping) worker.askForClients();
  }

  /** The fields of `hello` and `ready` that name the program. @returns {{ path?: string, program?: string }} */
  identity() {
    return {};
  }

  /** @param {Link} _link @param {Message} _welcome */
  onWelcome(_link, _welcome) {}

  /** @param {Link} link @param {string} why */
  onRefused(link, why) {
    link.close(why);
  }
}

exports.Startup = Startup;
