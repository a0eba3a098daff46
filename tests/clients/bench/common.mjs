// Parts that several benchmarks share.
import { spawnSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { importHistory, proseGenerator, roomNames } from "../harness/aged.mjs";
import { http } from "../harness/http.mjs";
import { newSecret } from "../harness/tokens.mjs";
import { PATIENCE, eventually, sleep } from "../harness/wait.mjs";

/** Settings that undo the harness's short drain. */
export const DEFAULT_DRAIN = { "drain.delay": "1s", "drain.window": "10s" };
/** The client options in `src/docs/chat/connect.md`. */
export const RECOMMENDED_OPTIONS = {
  transports: ["websocket", "polling", "websocket"],
  tryAllTransports: true,
  reconnectionDelay: 50,
};
/** Long enough for the snapshots and compactions that follow a large import. */
const SETTLE_TIMEOUT_MS = 300_000;
const SEND_INTERVAL_MS = 5;

/// Processor time that a node has used, in milliseconds. Linux counts it in hundredths of a second.
export function processorTime({ pid }) {
  const [user, system] = readFileSync(`/proc/${pid}/stat`, "utf8").split(") ")[1].split(" ").slice(11, 13);
  return (Number(user) + Number(system)) * 10;
}

export const sum = (numbers) => numbers.reduce((a, b) => a + b, 0);
export const round = (number, digits = 0) => Number(number.toFixed(digits));
export const median = (numbers) => numbers.toSorted((a, b) => a - b)[numbers.length >> 1];

/// Prints figures, one on each line.
export function print(figures) {
  for (const [name, value] of Object.entries(figures)) console.log(`${name.padEnd(36)}${Number(value.toPrecision(6))}`);
}

export const percentile = (numbers, share) => numbers.toSorted((a, b) => a - b)[Math.floor(numbers.length * share)];

/// Value of a metric without labels.
export async function metric(node, name) {
  const { text } = await http(node.admin, "/metrics", { timeout: PATIENCE });
  return Number(text.match(new RegExp(`^${name} (\\S+)$`, "m"))[1]);
}

/// A number in one of the node's files in /proc, such as `VmHWM` in `status`.
export const procField = ({ pid }, file, name) =>
  Number(readFileSync(`/proc/${pid}/${file}`, "utf8").match(`${name}:\\s+(\\d+)`)[1]);

/// Bytes of the node's write calls. `wchar` leaves out `send` on sockets. `write_bytes` is far too high, because it counts whole folios.
export const writtenBytes = (node) => procField(node, "io", "wchar");

/** `du` counts a file with several hard links once. It fails if a checkpoint removes a file meanwhile, but still prints the sum. */
export const diskKib = ({ data }) => parseInt(spawnSync("du", ["-sk", data], { encoding: "utf8" }).stdout);

/** Resolves to the milliseconds that `action` takes. */
export async function timed(action) {
  const began = performance.now();
  await action();
  return performance.now() - began;
}

/** Makes the node write a snapshot, and resolves to its size in bytes. */
export async function takeSnapshot(node) {
  const { status, text, json } = await http(node.admin, "/v1/snapshot", { method: "POST", timeout: SETTLE_TIMEOUT_MS });
  if (status !== 200) throw new Error(`POST /v1/snapshot on ${node.name}: ${status} ${text}`);
  return json.bytes;
}

/// Waits until the nodes write almost nothing for longer than the interval of checkpoints.
export function writesSettled(nodes) {
  const isQuiet = async () => {
    const before = sum(nodes.map(writtenBytes));
    await sleep(5000);
    return sum(nodes.map(writtenBytes)) - before < 1 << 20;
  };
  return eventually("the nodes have finished writing", isQuiet, { within: SETTLE_TIMEOUT_MS });
}

/**
 * Calls `send(0)`, `send(1)` and so on, `rate` times a second, however long the calls take. Returns a function that stops this, and
 * resolves to their results.
 */
export function startSending(rate, send) {
  const began = performance.now();
  const sends = [];
  const timer = setInterval(() => {
    const due = ((performance.now() - began) / 1000) * rate;
    while (sends.length < due) sends.push(send(sends.length));
  }, SEND_INTERVAL_MS);
  return () => {
    clearInterval(timer);
    return Promise.all(sends);
  };
}

/** Makes a cluster that has not started yet require tokens. Returns the key that signs them. */
export function useTokens(cluster) {
  const key = newSecret();
  cluster.auth = "jwt";
  cluster.settings["jwt.keys"] = join(cluster.folder, "key");
  writeFileSync(cluster.settings["jwt.keys"], key);
  return { key };
}

/** Imports this many messages into 10,000 rooms, and waits until the nodes have stored them. */
export async function addHistory(cluster, messages) {
  if (messages === 0) return;
  const rooms = roomNames(10_000);
  const prose = proseGenerator();
  await importHistory(await cluster.leader(), {
    rooms,
    perRoom: Math.ceil(messages / rooms.length),
    text: () => prose(100),
  });
  await writesSettled(cluster.nodes);
}
