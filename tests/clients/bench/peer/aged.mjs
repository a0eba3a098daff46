// Measures a cluster whose rooms have a history, or an empty cluster under the same load. Stock clients send to random rooms.
import assert from "node:assert/strict";
import { Writers, importHistory, proseGenerator, roomNames, rotateNodes, underLoad } from "../../harness/aged.mjs";
import { Load } from "../../harness/load.mjs";
import { rng } from "../../harness/rng.mjs";
import { rollingRestart } from "../../harness/rolling_restart.mjs";
import { sleep } from "../../harness/wait.mjs";
import { percentile, processorTime, sum, writesSettled, writtenBytes } from "../common.mjs";

const CHARACTERS = 100;
/// Milliseconds of load that are not measured, so that Node.js has compiled its hot paths.
const WARM_UP = 2000;
const STEADY_RATE = 1000;
/// Messages that wait for their ack at most.
const CONCURRENCY = 500;
/// Factor for `--seconds`, so that a measurement spans many checkpoints.
const DURATION_FACTOR = 6;

export async function measureMessages({ nodes }, load, seconds) {
  const used = () => [sum(nodes.map(writtenBytes)), sum(nodes.map(processorTime)), processorTime(process)];
  const before = used();
  const latencies = await underLoad(load, () => sleep(seconds * 1000));
  const [bytes, cpu, clientCpu] = used().map((now, nth) => now - before[nth]);
  return {
    rate: latencies.length / seconds,
    ackP99Ms: percentile(latencies, 0.99),
    bytesPerNode: bytes / latencies.length / nodes.length,
    cpuMs: cpu / latencies.length,
    clientCpuMs: clientCpu / latencies.length,
  };
}

const messageRows = (name, figures) => ({
  [`${name}, messages a second`]: figures.rate,
  [`${name}, ack, p99, ms`]: figures.ackP99Ms,
  [`${name}, written for a message on a node, bytes`]: figures.bytesPerNode,
  [`${name}, CPU of a message, ms`]: figures.cpuMs,
  [`${name}, CPU of a message in the clients, ms`]: figures.clientCpuMs,
});

/// Restarts all nodes under the load, beside further clients that chat with each other. Fails if a message or a session is lost.
async function measureRestart(cluster, load) {
  const chat = await Load.start({ urls: cluster.nodes.map(({ url }) => url) });
  try {
    for (const { client } of chat.members) rotateNodes(client.socket, cluster.nodes);
    const start = performance.now();
    const latencies = await underLoad(load, () => rollingRestart(cluster));
    const elapsed = performance.now() - start;
    assert.deepEqual(await chat.finish({ demand: { reconnects: chat.members.length } }), []);
    await cluster.stateHashes();
    const gaps = chat.ledger.gaps();
    return {
      "rolling restart without a loss, s": elapsed / 1000,
      "rolling restart, reconnect, p50, ms": gaps.p50,
      "rolling restart, reconnect, p99, ms": gaps.p99,
      "rolling restart, ack, p99, ms": percentile(latencies, 0.99),
    };
  } finally {
    chat.close();
  }
}

/** Imports the history, and runs `work` with two loads for `underLoad`: a `steady` and a `saturating` one. Returns its result. */
export async function withAgedRooms(cluster, { roomCount, messages }, work) {
  const [rooms, writers, prose, random] = [roomNames(roomCount), new Writers(), proseGenerator(), rng("rooms")];
  const saturating = { concurrency: CONCURRENCY, action: () => writers.send(random.pick(rooms), prose(CHARACTERS)) };
  const steady = { ...saturating, rate: STEADY_RATE };
  try {
    await importHistory(await cluster.leader(), {
      rooms,
      perRoom: Math.ceil(messages / roomCount),
      text: () => prose(CHARACTERS),
    });
    await writers.join(cluster.nodes, rooms);
    await writesSettled(cluster.nodes);
    await underLoad(steady, () => sleep(WARM_UP));
    return await work({ steady, saturating });
  } finally {
    writers.close();
  }
}

export function measureAged(cluster, { seconds, ...sizes }) {
  // The highest rate comes last, because it ages the empty cluster.
  return withAgedRooms(cluster, sizes, async ({ steady, saturating }) => ({
    ...messageRows("steady load", await measureMessages(cluster, steady, seconds * DURATION_FACTOR)),
    ...(await measureRestart(cluster, steady)),
    ...messageRows("highest rate", await measureMessages(cluster, saturating, seconds * DURATION_FACTOR)),
  }));
}
