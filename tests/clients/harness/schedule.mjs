// Decides in which order the test files start, and when.
//
// Some files mostly wait for elections and timeouts, while others keep a core busy, so no fixed concurrency suits all. Too few files
// leave the cores idle, and too many lose a fifth of their CPU time to context switches. A further file therefore starts only while
// cores are idle, which also leaves CPU time for the Rust tests and the lints.

/// How often the idle time is measured. A shorter period would mistake a brief pause for spare capacity.
export const SAMPLE_INTERVAL_MS = 1000;
const IDLE_CORES_MIN = 0.2;
/// This also bounds the load in a container, which sees the idle cores of its whole host.
const FILES_PER_CORE_MAX = 3;
/// Enough for a few nodes, their clients and a browser.
const BYTES_PER_FILE = 2 ** 30;
/// Each file needs at least one of the 69 port blocks of `ports.mjs`, and some need more.
const FILES_MAX = 24;

/// The files that take about a minute or more, longest first. One of them would otherwise still be running when all others have ended.
export const LONG_FILES = [
  "deploy/withdrawal.test.mjs",
  "upgrade.test.mjs",
  "project/bench_script.test.mjs",
  "deploy/bad_deploys.test.mjs",
  "cluster/replacement.test.mjs",
  "deploy/changed_settings.test.mjs",
  "cluster/vote_transfer.test.mjs",
  "deploy/drain_pace.test.mjs",
  "workers/handover.test.mjs",
  "workers/handover_faults.test.mjs",
  "backend/webhook.test.mjs",
  "workers/releases.test.mjs",
  "chat/readme_client.test.mjs",
  "deploy/in_place_settings.test.mjs",
  "hook.test.mjs",
  "bad_nights.test.mjs",
  "page.test.mjs",
  "session/session.test.mjs",
  "cluster/learners.test.mjs",
  "cluster/hosts.test.mjs",
  "workers/stop.test.mjs",
  "workers/node_loss.test.mjs",
  "workers/origins.test.mjs",
  "workers/start.test.mjs",
  "workers/parity.test.mjs",
  "workers/peers.test.mjs",
];

/// The range within which the number of running files follows the load. The nodes of a debug build need several times the CPU time, so
/// files that started during a pause would starve them later.
export function concurrencyRange({ cores, memoryBytes, isDebugBuild }) {
  const filesPerCore = isDebugBuild ? 1 : FILES_PER_CORE_MAX;
  const max = Math.max(1, Math.min(cores * filesPerCore, Math.floor(memoryBytes / BYTES_PER_FILE), FILES_MAX));
  return { min: Math.min(cores, max), max };
}

/// The number of files to start now, given the average number of cores that were idle in the last sample.
export function filesToStart({ min, max }, { running, idleCores }) {
  const wanted = running + (idleCores >= IDLE_CORES_MIN ? Math.ceil(idleCores) : 0);
  return Math.min(Math.max(wanted, min), max) - running;
}

export function longestFirst(files) {
  return [...LONG_FILES.filter((file) => files.includes(file)), ...files.filter((file) => !LONG_FILES.includes(file))];
}
