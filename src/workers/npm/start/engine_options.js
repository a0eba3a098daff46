// Compares the program's options for Socket.IO and Engine.IO with what the nodes do. The nodes hold the connections, so
// these options have no effect in a worker.
"use strict";

/**
 * @typedef {{ path: string, packet_bytes?: number, ping_interval_ms?: number, ping_timeout_ms?: number }} NodeSettings
 */

const DEFAULT_PATH = "/socket.io";
/** What is known about released nodes, which send no settings. @type {NodeSettings} */
const RELEASED_NODE_SETTINGS = { path: DEFAULT_PATH };

/** Values that the nodes accept, and whether the nearest one can replace any other. */
const PACKET_SIZES = { unit: "B", min: 2 ** 10, max: 2 ** 24, clamps: true };
const DURATIONS = { unit: "ms", min: 1, max: 2 ** 31 - 1, clamps: false };

/** Options that a setting of the nodes replaces, with the defaults of Engine.IO. */
const REPLACED_OPTIONS = [
  { option: "maxHttpBufferSize", byDefault: 1e6, setting: "limits.packet", field: "packet_bytes", ...PACKET_SIZES },
  { option: "pingInterval", byDefault: 25_000, setting: "ping.interval", field: "ping_interval_ms", ...DURATIONS },
  { option: "pingTimeout", byDefault: 20_000, setting: "ping.timeout", field: "ping_timeout_ms", ...DURATIONS },
];

/** @param {number} byDefault */
const isNot = (byDefault) => (/** @type {unknown} */ value) => Number(value) !== byDefault;

/**
 * The other options, each with a test for the values that matter, and with advice.
 * @type {Record<string, [(value: any) => boolean, string]>}
 */
const IGNORED_OPTIONS = {
  allowEIO3: [Boolean, "clients need socket.io 3 or later. Upgrade them, and remove the option"],
  allowUpgrades: [
    (value) => !value,
    'the nodes always offer the upgrade to WebSocket. Give the clients "upgrade: false" instead',
  ],
  connectTimeout: [isNot(45_000), "the nodes wait 45 s. Remove the option"],
  cookie: [
    Boolean,
    "the nodes set no cookie, and need no sticky sessions. Remove the option, and set other cookies in an HTTP route",
  ],
  generateId: [Boolean, "socket.conn.id is always random. Keep your own id in socket.data"],
  httpCompression: [
    isCustomCompression,
    "the nodes do not compress responses. Remove the option, or compress at the balancer",
  ],
  httpRequestBodyTimeout: [
    isNot(30_000),
    "the nodes have their own timeouts. Remove the option, or set a timeout at the balancer",
  ],
  initialPacket: [Boolean, "the nodes do not send it. Emit an event in the connection handler instead"],
  maxBufferedChunks: [isNot(10_000), "set limits.packet on the nodes, and remove the option"],
  perMessageDeflate: [
    Boolean,
    "the nodes do not compress WebSocket messages. Remove the option, and compress large payloads in the program",
  ],
  serveClient: [
    (value) => !value,
    "the nodes always serve the client library. Remove the option, and block that file at the balancer if you must",
  ],
  upgradeTimeout: [isNot(10_000), "the nodes have their own timeout. Remove the option"],
};

/** @param {unknown} value */
function isCustomCompression(value) {
  return (
    typeof value === "object" && Object.entries(value).some(([key, number]) => key !== "threshold" || number !== 1024)
  );
}

/**
 * The path of a server, without a trailing slash. Until it has an engine, `attach` may still give it another.
 * @param {any} io
 * @returns {string}
 */
function pathOf(io) {
  return (io.engine?.opts?.path ?? io.path()).replace(/\/$/, "");
}

/**
 * The warnings about a server's options.
 * @param {any} io
 * @param {object} given the options of its constructor
 * @param {string | undefined} path
 * @param {NodeSettings} nodes
 */
function* compareOptions(io, given, path, nodes) {
  const { engine } = io;
  const generateId = engine && Object.hasOwn(engine, "generateId");
  const options = {
    ...given,
    ...engine?.opts,
    connectTimeout: io.connectTimeout(),
    serveClient: io.serveClient(),
    generateId,
  };
  if (path !== undefined && path !== nodes.path) {
    const advice =
      nodes === RELEASED_NODE_SETTINGS
        ? `Make the balancer rewrite ${path}/, or upgrade the nodes and set their path`
        : `Set path = "${path || "/"}" on the nodes`;
    yield `the program has the path ${path}/, but the nodes serve only the path ${nodes.path}/. ${advice}`;
  }
  for (const { option, byDefault, setting, field, unit, min, max, clamps } of REPLACED_OPTIONS) {
    const value = Number(options[option] ?? byDefault);
    const present = nodes[field] ?? byDefault;
    if (value === present) continue;
    const clamped = Math.min(Math.max(Math.round(value), min), max);
    const nearest = clamped === value || (clamps && !Number.isNaN(clamped)) ? clamped : present;
    const set = `set ${setting} on the nodes to ${nearest}${unit}`;
    let advice = set;
    if (nearest !== value) {
      advice = `it is ${value}, which the nodes cannot use, so change it to ${nearest}`;
      if (nearest !== present) advice += `, and ${set}`;
    } else if (nodes[field] !== undefined) {
      advice = `it is ${value}, but the nodes have ${present}, so ${set}, or change the option to match`;
    }
    yield `the option ${option} has no effect in a worker: ${advice}`;
  }
  for (const [option, [matters, advice]] of Object.entries(IGNORED_OPTIONS)) {
    if ((options[option] ?? null) !== null && matters(options[option]))
      yield `the option ${option} has no effect in a worker: ${advice}`;
  }
  if (options.cors?.allowedHeaders) {
    yield (
      "the option cors.allowedHeaders has no effect in a worker: a page that cors allows may send any header. " +
      "Remove it, and refuse a header in allowRequest"
    );
  }
  if (engine?.constructor.name === "uServer") {
    yield (
      "attachApp does not work in a worker: uWebSockets.js replaces the adapter's methods, " +
      "and keeps serving clients on this port. Remove that call, because the nodes hold the connections"
    );
  }
}

exports.DEFAULT_PATH = DEFAULT_PATH;
exports.RELEASED_NODE_SETTINGS = RELEASED_NODE_SETTINGS;
exports.compareOptions = compareOptions;
exports.pathOf = pathOf;
