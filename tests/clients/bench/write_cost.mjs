// Measures what a message costs on one node whose rooms have a history. Then, under the same load, it measures `history`, the start
// after a kill, and the pause of an upgrade in place.
//
//   node bench/write_cost.mjs [--baseline PROGRAM] [ROOMS=10000] [HISTORY=100] [RATE=1000] [SECONDS=60] [CHARACTERS=100]
//
// Stock clients send to random rooms. MOIM_BIN names the moim to measure. The baseline is measured after it, and a ratio is MOIM_BIN's
// figure divided by the baseline's.
import { resolve } from "node:path";
import { parseArgs } from "node:util";
import {
  NO_USER_LIMITS,
  Writers,
  importHistory,
  journalFile,
  proseGenerator,
  request,
  roomNames,
  underLoad,
} from "../harness/aged.mjs";
import { BIN, Cluster } from "../harness/cluster.mjs";
import { upgrade } from "../harness/in_place.mjs";
import { rng } from "../harness/rng.mjs";
import { sleep } from "../harness/wait.mjs";
import { median, metric, percentile, procField, processorTime, writesSettled, writtenBytes } from "./common.mjs";
import { formatSummary } from "./peer/summary.mjs";

/// Milliseconds of load before each kill and each upgrade. They differ, so that these meet different phases of the checkpoints.
const RESTART_INTERVALS = [0, 4500, 500, 5000, 1500];
const LOG_TAIL_CHARACTERS = 4000;
const HISTORY_PAGE = 50;
const HISTORY_DURATION = 4000;
/// Bytes of history that are read in a second at most, to stay below a user's rate limit.
const HISTORY_BYTES_PER_SECOND = 16 << 20;

const { values, positionals } = parseArgs({ allowPositionals: true, options: { baseline: { type: "string" } } });
if (!positionals.every((value) => /^\d+$/.test(value)))
  throw new Error("the sizes are whole numbers; --baseline names a second program");
const [roomCount = 10_000, perRoom = 100, rate = 1000, seconds = 60, characters = 100] = positionals.map(Number);
const rooms = roomNames(roomCount);

async function measureMessages(node, load) {
  const counts = () =>
    Promise.all(["moim_sync_seconds_count", "moim_raft_snapshots_total"].map((name) => metric(node, name)));
  const used = async () => [writtenBytes(node), processorTime(node), ...(await counts())];
  const before = await used();
  const latencies = await underLoad(load, () => sleep(seconds * 1000));
  const [bytes, cpu, syncs, snapshots] = (await used()).map((now, nth) => now - before[nth]);
  return {
    "messages a second": latencies.length / seconds,
    "written for a message, bytes": bytes / latencies.length,
    "CPU of a message, ms": cpu / latencies.length,
    "ack, p50, ms": median(latencies),
    "ack, p99, ms": percentile(latencies, 0.99),
    "peak memory, MiB": procField(node, "status", "VmHWM") / 1024,
    "syncs of the log a second": syncs / seconds,
    snapshots,
  };
}

async function measureHistory(writers) {
  const [random, times] = [rng("history"), []];
  async function action() {
    const [room, start] = [random.pick(rooms), performance.now()];
    await request(writers.socketOf.get(room), "history", { room, limit: HISTORY_PAGE });
    times.push(performance.now() - start);
  }
  const pagesPerSecond = Math.min(250, HISTORY_BYTES_PER_SECOND / HISTORY_PAGE / characters);
  await underLoad({ action, rate: pagesPerSecond, concurrency: 1 }, () => sleep(HISTORY_DURATION));
  return { "history, p50, ms": median(times), "history, p99, ms": percentile(times, 0.99) };
}

async function startAfterKill(node) {
  await node.kill9();
  const start = performance.now();
  node.start();
  await node.cluster.ready(node, { every: 5 });
  return performance.now() - start;
}

async function upgradePause(node) {
  await upgrade(node);
  return (await node.cluster.admin(node, "/v1/cluster")).nodes[0].upgraded.silence_ms;
}

/// A start loads the journal, so its size is reported too. It depends on SECONDS, and is full at 32 MiB.
async function measureRestarts(node, name, restart) {
  const [times, journals] = [[], []];
  for (const interval of RESTART_INTERVALS) {
    await sleep(interval);
    journals.push((journalFile(node)?.size ?? 0) / (1 << 20));
    times.push(await restart(node));
  }
  return {
    [`${name}, p50, ms`]: median(times),
    [`${name}, max, ms`]: Math.max(...times),
    [`${name}, journal, p50, MiB`]: median(journals) || undefined,
  };
}

async function measure(program) {
  const cluster = await Cluster.start({
    nodes: 1,
    start: false,
    settings: { ...NO_USER_LIMITS, "history.size": Math.max(1000, perRoom) },
  });
  const [node, writers, prose, random] = [cluster.nodes[0], new Writers(), proseGenerator(), rng("rooms")];
  try {
    node.bin = resolve(program);
    node.start();
    await cluster.ready(node);
    await importHistory(node, { rooms, perRoom, text: () => prose(characters) });
    await writers.join([node], rooms);
    await writesSettled([node]);
    const load = { rate, action: () => writers.send(random.pick(rooms), prose(characters)) };
    const figures = await measureMessages(node, load);
    await underLoad(load, async () => {
      Object.assign(figures, await measureHistory(writers));
      Object.assign(figures, await measureRestarts(node, "start after kill -9", startAfterKill));
      Object.assign(figures, await measureRestarts(node, "pause of an upgrade in place", upgradePause));
    });
    return figures;
  } catch (cause) {
    throw new Error(`${program} has failed. Its log ends with:\n${node.log().slice(-LOG_TAIL_CHARACTERS)}`, { cause });
  } finally {
    writers.close();
    await cluster.destroy();
  }
}

const run = { moim: await measure(BIN) };
if (values.baseline) run.baseline = await measure(values.baseline);
console.log(formatSummary([{ title: `${roomCount} rooms`, runs: [run] }], values.baseline ? ["baseline"] : []));
