// The start of a worker: it connects to the nodes, checks the program against them, and asks for clients.
"use strict";

const { until } = require("../common/wait");
const { DEFAULT_PATH, RELEASED_NODE_SETTINGS, compareOptions, pathOf } = require("./engine_options");
const { serveOwnPort } = require("./own_port");
const { Readiness } = require("./readiness");
const { findConflict, registry } = require("./registry");

/** @import { Server } from "socket.io" */
/** @import { Message } from "../nodes/frame" */
/** @import { Link } from "../nodes/link" */
/** @import { Settings } from "../options" */
/** @import { Entry, Identity } from "./registry" */

/**
 * Time for which a server that listens, but has no `connection` handler, gets no clients. It may be about to add one.
 */
const HANDLER_GRACE_MS = 1000;
const NOT_READY_WARNING_MS = 5000;
const SKIPPED_MIDDLEWARE =
  "recovery would skip this app's middleware, so after a restart or deploy, a socket would pass no login check " +
  "and lack properties such as socket.user. Set connectionStateRecovery: { skipMiddlewares: false }. " +
  "Middleware that should skip such a socket can test socket.recovered";
/**
 * Time for which the output of a server waits for its path. It has a limit, because the program may await a response
 * first.
 */
const PATH_TIMEOUT_MS = 3000;

/**
 * The identity that a server states before it asks for clients. The default path counts only once `attach` has kept it.
 * @param {Server} io
 * @param {Settings} settings
 * @returns {Identity}
 */
function identityOf(io, { emitOnly, program }) {
  const path = pathOf(io);
  return { path: path !== DEFAULT_PATH || (io.engine && !emitOnly) ? path : undefined, program };
}

/**
 * Throws if another worker of this process has one of the addresses, and is another program.
 * @param {Server} io
 * @param {Settings} settings
 */
function checkProcess(io, settings) {
  const conflict = findConflict({
    origins: settings.nodes,
    nodes: new Set(),
    describe: () => ({ ...identityOf(io, settings), serves: !settings.emitOnly }),
  });
  if (conflict) throw new Error(`moim: ${conflict}`);
}

class Startup {
  /** True once `moim()` has resolved. */
  #hasStarted = false;
  #isClosed = false;
  /** The refusal that has ended the start. @type {Error | undefined} */
  #refusal;
  /** @type {import("./engine_options").NodeSettings | undefined} */
  #nodeSettings;
  /** The path in the last `ready`. @type {string | undefined} */
  #statedPath;
  /** @type {Set<string>} */
  #optionWarnings = new Set();
  /** @type {Entry} */
  #entry;
  #readiness;
  #worker;
  #io;

  /** @param {import("../worker").Worker} worker @param {Server} io */
  constructor(worker, io) {
    const { internals, settings } = worker;
    this.#worker = worker;
    this.#io = io;
    this.#readiness = new Readiness(worker);
    this.#entry = {
      origins: settings.nodes,
      nodes: new Set(),
      describe: () => ({ ...this.identity(), serves: !settings.emitOnly && !worker.isStopping }),
    };
    internals.onEngine((engine) => {
      serveOwnPort(engine, pathOf(io), () => this.whyNotReady(), settings.warn);
      // The program may still change the options of the new engine in this tick.
      if (worker.isReady) setImmediate(() => this.#onLateEngine());
    });
  }

  async start() {
    const { cluster, outbox, settings } = this.#worker;
    registry.add(this.#entry);
    const lacksPath = !settings.emitOnly && this.identity().path === undefined;
    const connected = cluster.connect(this).catch((error) => this.#fail(error));
    outbox.enqueue(() => connected.then(() => lacksPath && this.#statePath()));
    await connected;
    if (this.#refusal) throw this.#refusal;
    this.#hasStarted = true;
    // This is not awaited, because the program may add its middleware and handlers after its own `await`.
    if (!settings.emitOnly) void this.becomeReady();
  }

  /**
   * Asks for clients when plain socket.io would get its first one. Before that, the program's middleware may be
   * missing.
   */
  async becomeReady() {
    const worker = this.#worker;
    const { internals, settings } = worker;
    this.#readiness = new Readiness(worker);
    const canServe = () =>
      this.#isOver || (internals.httpServer ? internals.httpServer.listening : internals.hasConnectionListener());
    while (!(await until(canServe, NOT_READY_WARNING_MS)))
      settings.warn(`${this.#whyNoClients}. Set emitOnly if it needs none`);
    await until(() => this.#isOver || internals.hasConnectionListener(), HANDLER_GRACE_MS);
    if (!this.#isOver) this.#requestAdmission(() => worker.askForClients());
  }

  /** The fields of `hello` and `ready` that name the program. @returns {Identity} */
  identity() {
    const { path, program } = identityOf(this.#io, this.#worker.settings);
    // A server that asks for clients without an engine gets those of the nodes' path.
    return { path: path ?? this.#statedPath, program };
  }

  /** @returns {string | undefined} */
  whyNotReady() {
    const { cluster, isReady, isStopping, settings } = this.#worker;
    if (this.#refusal) return this.#refusal.message;
    if (isStopping || this.#isClosed) return "this worker stops";
    const hasAsked = isReady || settings.emitOnly;
    if (hasAsked && this.#readiness.isComplete) return undefined;
    if (!cluster.bestConnected) return ["this worker has no link to a node", ...cluster.errors].join("\n");
    if (this.#hasStarted && !hasAsked) return this.#whyNoClients;
    return [`these nodes have not admitted this worker: ${this.#readiness.missing.join(", ")}`, ...cluster.errors].join(
      "\n",
    );
  }

  /** @param {Link} link @param {Message} welcome */
  onWelcome(link, welcome) {
    const { isReady, settings } = this.#worker;
    if (settings.emitOnly) this.#readiness.admit(link);
    else if (isReady) void this.#readiness.confirm(link);
    this.#nodeSettings = welcome.settings ?? RELEASED_NODE_SETTINGS;
    this.#checkOptions();
  }

  /** @param {Link} link @param {string} why */
  onRefused(link, why) {
    this.#refuse(`${link.origin} refuses this worker: ${why}`);
    link.close(why);
  }

  /** Decides whether the worker may link to a node that it has dialled. @param {string} node */
  claim(node) {
    this.#entry.nodes.add(node);
    const conflict = findConflict(this.#entry);
    if (conflict) this.#refuse(conflict);
    return !conflict;
  }

  onStatus() {
    this.#readiness.update();
  }

  onClose() {
    this.#isClosed = true;
    registry.delete(this.#entry);
  }

  get #isOver() {
    return this.#isClosed || this.#worker.isStopping;
  }

  get #whyNoClients() {
    const { httpServer } = this.#worker.internals;
    const condition = httpServer && !httpServer.listening ? "its HTTP server listens" : "it has a connection handler";
    return `this worker gets no clients until ${condition}`;
  }

  /**
   * Lets the nodes compare a path that `hello` lacked, before they get any output. Another program's clients would get
   * that.
   */
  async #statePath() {
    if (this.#nodeSettings === RELEASED_NODE_SETTINGS) return;
    const hasPath = () => this.identity().path !== undefined;
    await until(() => this.#isOver || hasPath(), PATH_TIMEOUT_MS);
    if (!this.#isOver && hasPath()) await this.#worker.cluster.reconnect().catch((error) => this.#fail(error));
  }

  /** Checks the program, sends `ready`, and waits for the nodes' admission. @param {() => void} send */
  #requestAdmission(send) {
    this.#statedPath = this.#io.engine ? pathOf(this.#io) : (this.identity().path ?? this.#nodeSettings.path);
    this.#checkOptions();
    if (this.#refusal) return;
    const conflict = findConflict(this.#entry);
    if (conflict) return this.#fail(new Error(`moim: ${conflict}`));
    send();
    for (const link of this.#worker.cluster.links) void this.#readiness.confirm(link);
  }

  /** Handles an engine that the program has attached after the worker asked for clients. */
  #onLateEngine() {
    if (this.#isOver) return;
    if (pathOf(this.#io) === this.#statedPath) return this.#checkOptions();
    this.#readiness = new Readiness(this.#worker);
    this.#requestAdmission(() => this.#worker.sendReady("all"));
  }

  /**
   * Runs at the start, and whenever the program adds middleware. A worker that already has clients, and adds its first
   * middleware to a dynamic namespace, for example, runs that middleware instead of failing.
   */
  checkRecovery() {
    const { internals, settings } = this.#worker;
    if (settings.emitOnly || !internals.skipsMiddleware()) return;
    internals.stopSkippingMiddleware();
    if (this.#hasStarted && this.#readiness.isAdmitted) settings.warn(`${SKIPPED_MIDDLEWARE}. moim has set it for you`);
    else this.#fail(new Error(`moim: ${SKIPPED_MIDDLEWARE}`));
  }

  #checkOptions() {
    this.checkRecovery();
    const { internals, settings } = this.#worker;
    // Until the worker asks for clients, `attach` may still give it options.
    if (settings.emitOnly || !this.#nodeSettings || !(internals.engine || this.#statedPath !== undefined)) return;
    for (const warning of compareOptions(this.#io, internals.options, this.identity().path, this.#nodeSettings)) {
      if (!this.#optionWarnings.has(warning)) settings.warn(warning);
      this.#optionWarnings.add(warning);
    }
  }

  /**
   * A worker that the nodes have admitted keeps running, because it may have clients on the other nodes.
   * @param {string} why
   */
  #refuse(why) {
    if (this.#hasStarted && this.#readiness.isAdmitted) this.#worker.settings.warn(`${why}. The worker keeps trying`);
    else this.#fail(new Error(`moim: ${why}`));
  }

  /**
   * Ends the start. If `moim()` can no longer reject, the error is uncaught, as that of a failed `listen` is.
   * @param {Error} error
   */
  #fail(error) {
    if (this.#refusal) return;
    this.#refusal = error;
    this.#worker.shutdown.disconnect();
    if (!this.#hasStarted) return;
    process.nextTick(() => {
      throw error;
    });
  }
}

exports.Startup = Startup;
exports.checkProcess = checkProcess;
