// Decides how many test files run at once, and in which order.

/// A file spends most of its time waiting for elections and timeouts, so it takes several to keep a core busy.
const FILES_PER_CORE = 3;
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

export function concurrencyFor({ cores, memoryBytes }) {
  return Math.max(1, Math.min(cores * FILES_PER_CORE, Math.floor(memoryBytes / BYTES_PER_FILE), FILES_MAX));
}

export function longestFirst(files) {
  return [...LONG_FILES.filter((file) => files.includes(file)), ...files.filter((file) => !LONG_FILES.includes(file))];
}
