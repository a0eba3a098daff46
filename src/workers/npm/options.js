// Validates the options, and fills in their defaults.
"use strict";

const { readFileSync } = require("node:fs");
const { constants, hostname } = require("node:os");
const { isAsyncFunction } = require("node:util").types;

const DEFAULT_ADMIN_PORT = "3100";
/** The values of `MOIM_ENABLED`. An empty variable counts as not set. */
const SWITCH_VALUES = { on: ["", "true", "1", "yes", "on"], off: ["false", "0", "no", "off"] };

/** @typedef {Record<string, [string, (value: any) => boolean]>} Schema Each option's description and check. */
/** @typedef {ReturnType<typeof readOptions>} Settings */

/** @param {unknown} value */
const isText = (value) => typeof value === "string";
/** @param {unknown} value */
const isTexts = (value) => Array.isArray(value) && value.every(isText);
/** @param {unknown} value */
const isObject = (value) => typeof value === "object" && value !== null && !Array.isArray(value);
/** @param {unknown} value */
const isReplayEntry = (value) => isText(value) || (isTexts(value) && value.length === 2);

/** @type {Schema} */
const OPTIONS = {
  handover: [
    "true, false or an object such as { save, restore }",
    (value) => typeof value === "boolean" || isObject(value),
  ],
  move: [
    'true, false or an object such as { replay: ["join"] }',
    (value) => typeof value === "boolean" || isObject(value),
  ],
  nodes: ["a string or an array of strings", (value) => isText(value) || isTexts(value)],
  token: ["a string", isText],
  ca: ["a string or a Buffer", (value) => isText(value) || Buffer.isBuffer(value)],
  name: ["a string", isText],
  program: ["a string", isText],
  enabled: ["true or false", (value) => typeof value === "boolean"],
  emitOnly: ["true or false", (value) => typeof value === "boolean"],
  stopTimeout: ["at least 1000 (milliseconds)", (value) => Number.isFinite(value) && value >= 1000],
  signals: [
    'an array such as ["SIGTERM"]',
    (value) => isTexts(value) && value.every((name) => name in constants.signals),
  ],
  warn: ["a function", (value) => typeof value === "function"],
};
/** @type {Schema} */
const HANDOVER_OPTIONS = {
  save: ["a function that is not async", (value) => typeof value === "function" && !isAsyncFunction(value)],
  restore: OPTIONS.warn,
  version: ["a string or a number", (value) => isText(value) || Number.isFinite(value)],
};
/** @type {Schema} */
const MOVE_OPTIONS = {
  replay: [
    "an array of event names, or of pairs of a name and a first argument",
    (value) => Array.isArray(value) && value.every(isReplayEntry),
  ],
  skip: ["an array of event names", isTexts],
  version: HANDOVER_OPTIONS.version,
};

/** @param {object} options @param {Schema} schema @param {string} prefix */
function validate(options, schema, prefix) {
  if (!isObject(options)) throw new TypeError("moim: the options must be an object");
  for (const [key, value] of Object.entries(options)) {
    if (!Object.hasOwn(schema, key)) {
      throw new TypeError(
        `moim: there is no option ${prefix}${key}. The options are ${Object.keys(schema)
          .map((name) => prefix + name)
          .join(", ")}`,
      );
    }
    if (value !== undefined && !schema[key][1](value))
      throw new TypeError(`moim: ${prefix}${key} must be ${schema[key][0]}`);
  }
}

/** The origin of a node's admin port. @param {string} address */
function parseAddress(address) {
  try {
    const url = new URL(address.includes("://") ? address.replace(/^ws/, "http") : `http://${address}`);
    if (!/:\d+\/?$/.test(address)) url.port = DEFAULT_ADMIN_PORT;
    if (/^https?:$/.test(url.protocol) && url.href === `${url.origin}/`) return url.origin;
  } catch {
    // The error below says more.
  }
  throw new TypeError(
    "moim: MOIM_NODES must list admin addresses such as 10.0.0.1:3100,https://moim-2:3100, " +
      "without a path or a password",
  );
}

/** @param {string} [text] */
function parseEnabled(text = "") {
  const value = text.trim().toLowerCase();
  if (SWITCH_VALUES.on.includes(value)) return true;
  if (SWITCH_VALUES.off.includes(value)) return false;
  throw new TypeError(`moim: MOIM_ENABLED must be true or false, not "${text}"`);
}

/** @param {import("./index").HandoverOptions} handover */
function readHandoverOptions(handover) {
  validate(handover, HANDOVER_OPTIONS, "handover.");
  return {
    save: handover.save?.bind(handover),
    restore: handover.restore?.bind(handover),
    version: String(handover.version ?? ""),
  };
}

/** @param {import("./index").MoveOptions} move */
function readMoveOptions(move) {
  validate(move, MOVE_OPTIONS, "move.");
  const replay = move.replay?.map((entry) => [entry].flat().join(" "));
  const both = replay?.find((name) => move.skip?.includes(name));
  if (both !== undefined) throw new TypeError(`moim: "${both}" can be in only one of move.replay and move.skip`);
  return {
    replay: new Set(replay),
    pairs: move.replay?.filter(Array.isArray) ?? [],
    skip: new Set(move.skip),
    version: String(move.version ?? ""),
  };
}

/** @param {import("./index").Options} options @param {NodeJS.ProcessEnv} env */
function readOptions(options, env) {
  validate(options, OPTIONS, "");
  if (options.handover && options.move)
    throw new TypeError("moim: the handover option replaces the move option. Remove move");
  const token = (options.token ?? env.MOIM_TOKEN ?? "").trim();
  if (/[^!-~]/.test(token))
    throw new TypeError('moim: MOIM_TOKEN must be only the token that "moim token admin --role worker" prints');
  return {
    nodes: (String(options.nodes ?? env.MOIM_NODES ?? "").match(/[^\s,"']+/g) ?? ["127.0.0.1"]).map(parseAddress),
    token,
    ca: options.ca ?? (env.MOIM_ADMIN_CA ? readFileSync(env.MOIM_ADMIN_CA) : undefined),
    name: options.name || env.MOIM_WORKER_NAME || `${hostname()}:${process.pid}`,
    program: options.program || env.MOIM_PROGRAM?.trim() || undefined,
    enabled: options.enabled ?? parseEnabled(env.MOIM_ENABLED),
    handover: options.handover ? readHandoverOptions(options.handover === true ? {} : options.handover) : undefined,
    move: options.move ? readMoveOptions(options.move === true ? {} : options.move) : undefined,
    emitOnly: options.emitOnly ?? false,
    stopTimeout: options.stopTimeout ?? 8000,
    signals: options.signals ?? ["SIGTERM", "SIGINT"],
    warn: throttle(options.warn ?? console.warn),
  };
}

/** Passes each message at most once a minute, and 100 of them in all. @param {(message: string) => void} warn */
function throttle(warn) {
  const recent = new Set();
  return (/** @type {string} */ message) => {
    if (recent.has(message) || recent.size >= 100) return;
    recent.add(message);
    setTimeout(() => recent.delete(message), 60_000).unref();
    warn(`moim: ${message}`);
  };
}

exports.readOptions = readOptions;
