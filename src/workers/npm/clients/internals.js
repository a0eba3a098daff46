// Every private member of socket.io that the package uses. They are checked at the start, together with the version.
"use strict";

const { readFileSync } = require("node:fs");
const { createServer } = require("node:http");
const { join } = require("node:path");
const { buildRequest } = require("./connection");

/** @import { Binding } from "./binding" */
/** @import { Payload } from "../nodes/frame" */

const SUPPORTED_VERSIONS = /^4\.[678]\./;
const PRIVATE_MEMBERS = {
  server: ["_nsps", "_opts", "_parser", "encoder", "onconnection", "parentNsps"],
  namespace: ["_createSocket", "_fns", "_onServerSideEmit", "emitReserved"],
  socket: [
    "_events",
    "_onclose",
    "_onconnect",
    "_onerror",
    "ack",
    "acks",
    "emitReserved",
    "fns",
    "leaveAll",
    "notifyOutgoingListeners",
    "onack",
    "onevent",
    "packet",
    "run",
  ],
  engine: ["_applyMiddlewares", "clients", "handleRequest", "handleUpgrade", "middlewares", "opts"],
};
/** Properties that a socket gets after its construction, and not from the program. */
const LATE_PROPERTIES = ["_anyListeners", "_anyOutgoingListeners", "pid"];
/** The properties of the objects behind a socket that change without the program. */
const VOLATILE_PROPERTIES = new Map([
  ["client", ["sockets", "nsps", "connectTimeout"]],
  ["conn", ["readyState", "upgraded", "transport", "_events", "_eventsCount"]],
]);
/** The properties of the objects behind a socket that are not from the program. */
const INNER_PROPERTIES = {
  client: new Set([
    ...VOLATILE_PROPERTIES.get("client"),
    "server",
    "conn",
    "encoder",
    "decoder",
    "id",
    "onclose",
    "ondata",
    "ondecoded",
    "onerror",
  ]),
  conn: new Set([
    ...VOLATILE_PROPERTIES.get("conn"),
    "_maxListeners",
    "protocol",
    "writeBuffer",
    "id",
    "remoteAddress",
    "request",
    "server",
  ]),
  request: new Set([
    ...Object.keys(buildRequest({ url: "", headers: [], address: "", port: 0, secure: false, transport: "" })),
    "res",
  ]),
  handshake: new Set(["headers", "time", "address", "xdomain", "secure", "issued", "url", "query", "auth"]),
};
const PacketType = { DISCONNECT: 1, EVENT: 2, ACK: 3, CONNECT_ERROR: 4, BINARY_EVENT: 5, BINARY_ACK: 6 };

/** @param {string} found */
function unsupported(found) {
  return new Error(
    `moim: this package supports socket.io 4.6 to 4.8, but ${found}. ` +
      "Install socket.io@4.8, or the package of a newer moim",
  );
}

/** @param {keyof typeof PRIVATE_MEMBERS} kind @param {any} object */
function checkMembers(kind, object) {
  const missing = PRIVATE_MEMBERS[kind].find((name) => object[name] === undefined);
  if (missing) throw unsupported(`the ${kind} of this one has no "${missing}"`);
}

/**
 * The copy of socket.io that made this server; a framework may bring its own. A bundled one has no version.
 * @param {any} io
 */
function findLibrary(io) {
  const madeServer = (/** @type {any} */ library) =>
    typeof library === "function" && io instanceof (library.Server ?? library);
  const modules = Object.values(require.cache ?? {}).filter((module) =>
    /socket\.io[^\\/]*[\\/](dist|lib)[\\/]index\.js$/.test(module.filename),
  );
  const found = modules.find((module) => madeServer(module.exports));
  const version = found && JSON.parse(readFileSync(join(found.filename, "../../package.json"), "utf8")).version;
  const library = found?.exports ?? require("socket.io");
  return madeServer(library) ? { library, version } : undefined;
}

/**
 * Lets the listeners of an adapter find a socket in its namespace, although it is not connected.
 * @param {any} socket
 * @param {() => void} action
 */
function whileListed(socket, action) {
  const { id, nsp } = socket;
  if (nsp.sockets.has(id)) return action();
  nsp.sockets.set(id, socket);
  try {
    action();
  } finally {
    nsp.sockets.delete(id);
  }
}

/** @param {import("socket.io").Namespace} nsp */
function listensForConnections(nsp) {
  return nsp.listenerCount("connection") + nsp.listenerCount("connect") > 0;
}

/** @param {object} object @param {Set<string>} builtIn @returns {[string, unknown][]} */
function addedProperties(object, builtIn) {
  /** @type {[string, unknown][]} */
  const added = [];
  for (const key of Object.keys(object)) if (!builtIn.has(key)) added.push([key, object[key]]);
  return added;
}

/** A socket whose packets and listeners go through its binding. @param {any} Socket @returns {any} */
function extendSocket(Socket) {
  return class extends Socket {
    #binding;

    /** @param {Binding} binding @param {unknown[]} args */
    constructor(binding, ...args) {
      super(...args);
      this.#binding = binding;
    }

    get moved() {
      return this.#binding.hasMoved;
    }

    /** Leaves the name to a program that has its own use for it. */
    set moved(value) {
      Object.defineProperty(this, "moved", { value, writable: true, enumerable: true, configurable: true });
    }

    get replaying() {
      return this.#binding.isReplaying;
    }

    set replaying(value) {
      Object.defineProperty(this, "replaying", { value, writable: true, enumerable: true, configurable: true });
    }

    /** This is no event, because a client can send an event of any name. @param {Function} listener */
    onRelease(listener) {
      this.#binding.release.addListener(listener);
      return this;
    }

    _onconnect() {
      this.#binding.accept();
      super._onconnect();
    }

    /** @param {unknown[]} args */
    _onclose(...args) {
      this.#binding.end();
      return super._onclose(...args);
    }

    /** @param {{ type: number, id?: number, data: any }} packet @param {{ volatile?: boolean }} [flags] */
    packet({ type, id, data }, flags) {
      if (type === PacketType.EVENT) this.#binding.emit(data, id, flags?.volatile);
      if (type === PacketType.ACK) this.#binding.ack(data, id);
      if (type === PacketType.CONNECT_ERROR) this.#binding.refuse(data);
    }

    /** @param {unknown[]} args */
    emit(...args) {
      if (!this.#binding.release.dropsEmits) return super.emit(...args);
      if (!this.#binding.worker.rules.removesSocketsLate) this.#binding.release.warnIfDone("emit");
      return true;
    }

    /** @param {string | string[]} rooms */
    join(rooms) {
      this.#binding.release.warnIfDone("join");
      return super.join(rooms);
    }

    /** @param {string} room */
    leave(room) {
      this.#binding.release.warnIfDone("leave");
      return this.#binding.hasSuccessor ? this.#binding.worker.warnOfLateRemoval() : super.leave(room);
    }

    leaveAll() {
      if (this.#binding.hasMoved) whileListed(this, () => super.leaveAll());
      else super.leaveAll();
    }

    disconnect(close = false) {
      this.#binding.release.warnIfDone("disconnect");
      if (this.#binding.isInLiveSetUp) {
        // A stock client would never return, although only the token of its handshake may have expired.
        this.#binding.client.reject("transport close", "the program disconnected it on the new worker");
        return this;
      }
      return this.connected && this.#binding.disconnect(Boolean(close)) ? super.disconnect(close) : this;
    }

    /** @param {{ id?: number, data: any[] }} packet */
    onevent({ id, data }) {
      const dispatch = this.#binding.beginEvent(data);
      const event = id === undefined ? data : [...data, dispatch.wrapAck(this.ack(id))];
      dispatch.callAnyListeners(event);
      // The listeners run in the next tick, as they do in socket.io, so that a middleware cannot catch their
      // exceptions.
      this.run(event, (/** @type {unknown} */ error) => {
        process.nextTick(() => {
          try {
            if (error) this._onerror(error);
            else if (this.connected) dispatch.emit(event[0], event.slice(1));
          } finally {
            dispatch.finish();
          }
        });
      });
    }

    /** @param {string} name @param {unknown[]} args */
    emitReserved(name, ...args) {
      this.#binding.emitReserved(name, args);
    }

    /** @param {Function} listener */
    onAnyOutgoing(listener) {
      this.#binding.worker.hasOutgoingListeners = true;
      return super.onAnyOutgoing(listener);
    }

    /** @param {Function} listener */
    prependAnyOutgoing(listener) {
      this.#binding.worker.hasOutgoingListeners = true;
      return super.prependAnyOutgoing(listener);
    }
  };
}

class Internals {
  #io;
  #Server;
  #Socket;
  #decoder;
  #builtIn;
  /** @type {any[] | undefined} */
  #decoded;
  /** @type {import("socket.io").Server["engine"] | undefined} */
  #detachedEngine;

  /** @param {any} io */
  constructor(io) {
    const { library, version } = findLibrary(io) ?? {};
    if (version && !SUPPORTED_VERSIONS.test(version)) throw unsupported(`the program has ${version}`);
    if (!library) throw unsupported("the program's copy of it cannot be found");
    const { Server, Socket } = library;
    checkMembers("server", io);
    checkMembers("namespace", io.sockets);
    const stock = new Server();
    const sample = new Socket(stock.sockets, { conn: {}, request: { headers: {}, connection: {} } }, {});
    checkMembers("socket", sample);
    if (io.encoder.encode({ type: PacketType.EVENT, nsp: "/", data: ["a"] })?.[0] !== '2["a"]') {
      throw new Error(
        "moim: the nodes speak only Socket.IO's default format. Remove the parser option here and in the clients",
      );
    }
    this.#io = io;
    this.#Server = Server;
    this.#Socket = extendSocket(Socket);
    this.#builtIn = new Set([...Object.keys(sample), ...LATE_PROPERTIES]);
    this.#decoder = new io._parser.Decoder();
    this.#decoder.on("decoded", (/** @type {any} */ packet) => (this.#decoded = packet.data));
    /**
     * The base class comes from socket.io itself, because another adapter may have installed an older one.
     * @type {typeof import("socket.io-adapter").Adapter}
     */
    this.Adapter = stock.adapter();
    /** @type {import("socket.io").ServerOptions} */
    this.options = io._opts;
  }

  /** @returns {import("node:net").Server | undefined} */
  get httpServer() {
    return this.#io.httpServer;
  }

  /** @returns {any[]} */
  get #namespaces() {
    return [...this.#io._nsps.values(), ...this.#io.parentNsps.values()];
  }

  hasConnectionListener() {
    return this.#namespaces.some(listensForConnections);
  }

  servesMainNamespace() {
    return listensForConnections(this.#io.sockets) || this.#io.sockets._fns.length > 0;
  }

  /**
   * Calls a function with the matcher of each parent of dynamic namespaces, now and whenever the program adds one.
   * @param {(matcher: RegExp | Function) => void} callback
   */
  onParentNamespace(callback) {
    const io = this.#io;
    // socket.io wraps each regular expression in a function, and 4.6.0 keeps only that.
    const patterns = new Map(Array.from(io.parentNamespacesFromRegExp ?? [], ([pattern, nsp]) => [nsp, pattern]));
    for (const [matcher, nsp] of io.parentNsps) callback(patterns.get(nsp) ?? matcher);
    const { of } = io;
    io.of = (/** @type {unknown} */ name, /** @type {unknown} */ listener) => {
      if (typeof name === "function" || name instanceof RegExp) callback(name);
      return of.call(io, name, listener);
    };
  }

  /** True if some namespace has middleware that a recovered or moved socket bypasses. */
  skipsMiddleware() {
    const skips = Boolean(this.options.connectionStateRecovery?.skipMiddlewares);
    return skips && this.#namespaces.some((nsp) => nsp._fns.length > 0);
  }

  stopSkippingMiddleware() {
    this.options.connectionStateRecovery.skipMiddlewares = false;
  }

  /**
   * The Engine.IO server. It is missing until the program attaches an HTTP server.
   * @returns {import("socket.io").Server["engine"] | undefined}
   */
  get engine() {
    return this.#io.engine;
  }

  /**
   * Calls a function for the Engine.IO server: now if it exists, and whenever the program attaches another.
   * @param {(engine: any) => void} callback
   */
  onEngine(callback) {
    const io = this.#io;
    const { bind } = io;
    const report = (/** @type {object} */ engine) => {
      checkMembers("engine", engine);
      callback(engine);
    };
    if (io.engine) report(io.engine);
    io.bind = (/** @type {object} */ engine) => {
      const result = bind.call(io, engine);
      report(engine);
      return result;
    };
  }

  /** The program's engine, or one with its options if it has attached no HTTP server. @returns {any} */
  get effectiveEngine() {
    return (
      this.engine ??
      (this.#detachedEngine ??= new this.#Server(createServer(), { ...this.options, adapter: undefined }).engine)
    );
  }

  /**
   * Runs `cors` and the functions of `io.engine.use`.
   * @param {object} request
   * @param {object} response
   * @param {(error?: unknown) => void} done
   */
  applyMiddleware(request, response, done) {
    this.effectiveEngine._applyMiddlewares(request, response, done);
  }

  /**
   * Runs only `cors`, which is the first middleware.
   * @param {object} request
   * @param {object} response
   * @param {() => void} done
   */
  applyCorsOption(request, response, done) {
    const { middlewares, opts } = this.effectiveEngine;
    if (opts.cors) middlewares[0](request, response, done);
    else done();
  }

  /** True if the program has called `io.engine.use`. */
  hasEngineMiddleware() {
    const { middlewares, opts } = this.effectiveEngine;
    return middlewares.length > (opts.cors ? 1 : 0);
  }

  /** @param {import("./connection").Connection} connection */
  openConnection(connection) {
    const { server: engine, id } = connection;
    engine.clients[id] = connection;
    engine.clientsCount++;
    connection.once("close", () => this.removeConnection(connection));
    if (this.engine) engine.emit("connection", connection);
    else this.#io.onconnection(connection);
  }

  /** @param {import("./connection").Connection} connection */
  removeConnection(connection) {
    const { server: engine, id } = connection;
    if (engine.clients[id] === connection) delete engine.clients[id];
    engine.clientsCount--;
  }

  /** Takes a socket out of its namespace without any event. It stays in its rooms. @param {any} socket */
  removeSocket(socket) {
    socket.connected = false;
    socket.nsp.sockets.delete(socket.id);
  }

  /** @param {any} socket */
  leaveAllRooms(socket) {
    socket.leaveAll();
  }

  whileListed = whileListed;

  /**
   * Makes a namespace create sockets with bindings.
   * @param {any} nsp
   * @param {() => void} onMiddleware Called after each `nsp.use`.
   */
  adoptNamespace(nsp, onMiddleware) {
    /** @type {WeakMap<object, Binding>} */
    const bindings = new WeakMap();
    nsp._createSocket = async (/** @type {any} */ client, /** @type {object} */ auth) => {
      const binding = client.conn.bindingOf(nsp.name);
      const socket = new this.#Socket(binding, nsp, client, auth);
      bindings.set(socket, binding);
      binding.bind(socket);
      return socket;
    };
    const { emitReserved, use } = nsp;
    nsp.use = (/** @type {Function} */ middleware) => {
      const result = use.call(nsp, middleware);
      onMiddleware();
      return result;
    };
    nsp.emitReserved = (/** @type {string} */ name, /** @type {object} */ value) => {
      if (!bindings.has(value)) return emitReserved.call(nsp, name, value);
      return bindings.get(value).emitConnection(name);
    };
  }

  /** The properties that the program has given a socket. @param {any} socket @returns {[string, unknown][]} */
  propertiesOf(socket) {
    return addedProperties(socket, this.#builtIn);
  }

  /** The properties that the program has given `socket.client`. @param {any} socket */
  clientPropertiesOf(socket) {
    return addedProperties(socket.client, INNER_PROPERTIES.client);
  }

  /**
   * The properties that the program has given each object behind a socket, by the path of that object.
   * @param {any} socket
   * @returns {[string, [string, unknown][]][]}
   */
  innerPropertiesOf(socket) {
    const { client, conn, request, handshake } = socket;
    return [
      ["socket.client", addedProperties(client, INNER_PROPERTIES.client)],
      ["socket.conn", addedProperties(conn, INNER_PROPERTIES.conn)],
      ["socket.request", addedProperties(request, INNER_PROPERTIES.request)],
      ["socket.handshake", addedProperties(handshake, INNER_PROPERTIES.handshake)],
      ["socket.handshake.auth", Object.entries(handshake.auth ?? {})],
    ];
  }

  /** The number of functions that `socket.use` has added. @param {any} socket @returns {number} */
  countMiddleware(socket) {
    return socket.fns.length;
  }

  /** @param {unknown[]} data @returns {Payload} */
  encode(data) {
    const [text, ...binaries] = this.#io.encoder.encode({ type: PacketType.EVENT, nsp: "/", data });
    const toBuffer = (/** @type {any} */ it) =>
      ArrayBuffer.isView(it) ? Buffer.from(it.buffer, it.byteOffset, it.byteLength) : Buffer.from(it);
    return { json: text.slice(text.indexOf("[")), attachments: binaries.map(toBuffer) };
  }

  /**
   * The arguments of an event or an ack; undefined if socket.io's parser refuses them.
   * @param {Payload} payload
   * @param {"EVENT" | "ACK"} kind
   */
  decode({ json, attachments }, kind) {
    this.#decoded = undefined;
    try {
      this.#decoder.add(
        attachments.length > 0
          ? `${PacketType[`BINARY_${kind}`]}${attachments.length}-${json}`
          : PacketType[kind] + json,
      );
      for (const attachment of attachments) this.#decoder.add(attachment);
    } catch {
      this.#decoder.destroy();
    }
    return this.#decoded;
  }

  /** @param {any} socket @param {unknown[]} data @param {number} [id] */
  deliverEvent(socket, data, id) {
    socket.onevent({ type: PacketType.EVENT, nsp: socket.nsp.name, id, data });
  }

  /** @param {any} socket @param {unknown[]} data @param {number} id */
  deliverAck(socket, data, id) {
    process.nextTick(() => socket.onack({ id, data }));
  }

  /** @param {any} socket @param {number} id @returns {boolean} */
  awaitsAck(socket, id) {
    return socket.acks.has(id);
  }

  /** @param {any} socket @param {string} reason */
  closeSocket(socket, reason) {
    socket._onclose(reason);
  }

  /** @param {any} socket @param {object} packet */
  notifyOutgoing(socket, packet) {
    socket.notifyOutgoingListeners(packet);
  }

  /**
   * Undefined if the program has not made this namespace.
   * @param {string} name
   * @returns {import("socket.io").Namespace | undefined}
   */
  namespace(name) {
    return this.#io._nsps.get(name);
  }

  /** @param {any} nsp @param {unknown[]} args */
  deliverServerEvent(nsp, args) {
    nsp._onServerSideEmit(args);
  }

  /**
   * The sockets of this process that a broadcast selects.
   * @param {any} adapter
   * @param {object} options
   * @param {(sid: string) => unknown} [findUnlisted] Adds sockets that are not connected yet.
   */
  selectLocal(adapter, options, findUnlisted) {
    /** @type {import("socket.io").Socket[]} */
    const sockets = [];
    const get = (/** @type {string} */ sid) => adapter.nsp.sockets.get(sid) ?? findUnlisted(sid);
    const source = findUnlisted ? Object.create(adapter, { nsp: { value: { sockets: { get } } } }) : adapter;
    source.apply(options, (/** @type {any} */ socket) => sockets.push(socket));
    return sockets;
  }
}

exports.Internals = Internals;
exports.VOLATILE_PROPERTIES = VOLATILE_PROPERTIES;
exports.findLibrary = findLibrary;
