// Reads how PM2 ends this process. PM2 puts its settings into the environment.
"use strict";

const SHUTDOWN_MESSAGE = "shutdown";
const DEFAULT_KILL_TIMEOUT_MS = 1600;
/** Part of `kill_timeout` that is left for the last messages to the nodes and for the program's own listeners. */
const EXIT_MS = 400;

/** True if PM2 sends a message instead of a signal. @param {NodeJS.ProcessEnv} env */
function usesShutdownMessage(env) {
  return env.pm_id !== undefined && (env.shutdown_with_message === "true" || Boolean(env.PM2_KILL_USE_MESSAGE));
}

/**
 * The time for which a stop can wait for handlers and acks before PM2 kills the process. Warns if that is less than
 * `stopTimeout`.
 * @param {import("../options").Settings} settings @param {NodeJS.ProcessEnv} env
 */
function limitStopTimeout({ stopTimeout, emitOnly, warn }, env) {
  if (env.pm_id === undefined || emitOnly) return stopTimeout;
  const killTimeout = Number(env.kill_timeout) || Number(env.PM2_KILL_TIMEOUT) || DEFAULT_KILL_TIMEOUT_MS;
  const available = Math.max(killTimeout - EXIT_MS, killTimeout / 2);
  if (available >= stopTimeout) return stopTimeout;
  warn(
    `PM2 kills this process after ${killTimeout} ms, so a stop waits only ${available} ms for handlers and acks. ` +
      `Set kill_timeout to ${stopTimeout + 2000} in PM2`,
  );
  return available;
}

exports.SHUTDOWN_MESSAGE = SHUTDOWN_MESSAGE;
exports.limitStopTimeout = limitStopTimeout;
exports.usesShutdownMessage = usesShutdownMessage;
