// Compares what deploys and a crash cost the clients of moim's built-in chat and those of `peer/node_chat.mjs`.
//
// moim is measured twice: with its client module, and with the plain clients that the peer gets. All get the same load, drain
// window and signals. All run behind the shipped HAProxy file, whose routing by the sid also keeps the peer's polling clients on one
// server. In each run, every side takes new servers and clients through all events. The sides take turns, so that they meet the same
// machine.
import { availableParallelism } from "node:os";
import { join } from "node:path";
import { adminOf, moim } from "../../harness/cli.mjs";
import { Cluster } from "../../harness/cluster.mjs";
import { spawnGuarded } from "../../harness/guard.mjs";
import { Haproxy } from "../../harness/haproxy.mjs";
import { sleep } from "../../harness/wait.mjs";
import { DEFAULT_DRAIN, sum } from "../common.mjs";
import { CrowdProcess } from "../crowd_process.mjs";
import { useNodeChat } from "../peer/node_cluster.mjs";
import { startRedis } from "../redis.mjs";
import { count, medianAndRange } from "./markdown.mjs";

const AUDITED_CROWD = new URL("../audited_crowd.mjs", import.meta.url);
/** Time that a supervisor takes to start a crashed server again. */
const RESTART_DELAY_MS = 1000;

const SIDES = {
  "moim, client module": { usesModule: true },
  "moim, plain client": {},
  "Node.js with Redis Streams": { isPeer: true },
};

const total = (runs, name) => count(sum(runs.map((run) => run[name])));
const spread = (runs, name) => medianAndRange(runs.map((run) => run[name]));

/** Counts are totals, because a median would hide a loss in a minority of the runs. */
const ROWS = {
  "missed deliveries": (runs) => `${total(runs, "missed")} of ${total(runs, "deliveries")}`,
  "duplicate deliveries": (runs) => total(runs, "duplicates"),
  "clients disconnected": (runs) => total(runs, "disconnected"),
  "sessions kept": (runs) => `${total(runs, "kept")} of ${total(runs, "disconnected")}`,
  "median gap (ms)": (runs) => spread(runs, "medianGapMs"),
  "p99 gap (ms)": (runs) => spread(runs, "p99GapMs"),
  "longest wait (ms)": (runs) => spread(runs, "longestWaitMs"),
};
const RECONNECT_ROWS = Object.keys(ROWS).filter((label) => label !== "clients disconnected");

async function upgradeInPlace({ cluster }) {
  await moim(["rolling-restart", "--in-place", "--watch", "0", ...adminOf(cluster.nodes[0])]);
}

async function crash({ cluster, haproxy, isPeer }) {
  // The leader is moim's worst case. The peer's servers are all alike, and its Redis is never stopped.
  const victim = isPeer ? cluster.nodes[0] : await cluster.leader();
  await victim.kill9();
  await sleep(RESTART_DELAY_MS);
  victim.start();
  await cluster.ready(victim);
  await haproxy.sees(victim);
  // The victim has no clients now. With it last, every rolling restart begins with the same distribution of clients.
  cluster.nodes = [...cluster.others(victim), victim];
}

async function restartInTurn({ cluster, haproxy }) {
  for (const node of cluster.nodes) await cluster.restart(node, [haproxy]);
}

async function restartWhileBusy(stack) {
  const logFile = join(stack.cluster.folder, "busy.log");
  const loops = Array.from({ length: stack.busyLoops }, () =>
    spawnGuarded(process.execPath, ["-e", "for (;;);"], { logFile }),
  );
  try {
    await restartInTurn(stack);
  } finally {
    for (const loop of loops) loop.kill("SIGKILL");
    await Promise.all(loops.map(({ exit }) => exit));
  }
}

/** The crash precedes the restarts, so that it meets evenly balanced clients. */
const EVENTS = {
  "Upgrade in place": {
    cause: upgradeInPlace,
    rows: ["missed deliveries", "duplicate deliveries", "clients disconnected", "longest wait (ms)"],
    isMoimOnly: true,
  },
  Crash: { cause: crash, rows: RECONNECT_ROWS },
  "Rolling restart": { cause: restartInTurn, rows: RECONNECT_ROWS },
  "Busy restart": { cause: restartWhileBusy, rows: RECONNECT_ROWS },
};

/** Returns the figures of each event that the side supports. */
async function measureRun(side, { clients, rate, drainWindowMs, warmUpMs, marginMs, busyLoops }) {
  const { isPeer, usesModule } = SIDES[side];
  const settings = { ...DEFAULT_DRAIN, "drain.window": `${drainWindowMs}ms` };
  const cluster = await Cluster.start({ settings, start: false });
  let redis;
  let haproxy;
  let crowd;
  async function measure(name, action) {
    await crowd.call("startMeasuring", rate);
    await sleep(marginMs);
    await action();
    await sleep(marginMs);
    const figures = await crowd.call("stopMeasuring");
    console.error(`${side}, ${name}: ${JSON.stringify(figures)}`);
    return figures;
  }
  try {
    if (isPeer) {
      redis = await startRedis(cluster.folder);
      useNodeChat(cluster, { redisUrl: redis.url, drainWindowMs });
    }
    for (const node of cluster.nodes) node.start();
    await cluster.allReady();
    haproxy = await Haproxy.start(cluster, { mode: "offered" });
    crowd = new CrowdProcess(AUDITED_CROWD, "AuditedCrowd", { url: haproxy.url, clients, usesModule });
    await crowd.call("join");
    // This also shows whether the load alone causes waits or misses.
    await measure("Warm-up", () => sleep(warmUpMs));
    const figures = {};
    for (const [name, { cause, isMoimOnly }] of Object.entries(EVENTS)) {
      if (isMoimOnly && isPeer) continue;
      figures[name] = await measure(name, () => cause({ cluster, haproxy, isPeer, busyLoops }));
    }
    return figures;
  } finally {
    crowd?.close();
    await haproxy?.close();
    redis?.kill("SIGKILL");
    await redis?.exit;
    await cluster.destroy();
  }
}

export const deploy = {
  title: "Rolling restart and crash",
  summary: "an upgrade in place, a crash and rolling restarts behind HAProxy, beside Node.js with Redis Streams",
  programs: ["redis-server", "haproxy"],
  full: {
    runs: 5,
    clients: 1000,
    rate: 100,
    drainWindowMs: 10_000,
    warmUpMs: 1000,
    marginMs: 500,
    busyLoops: 2 * availableParallelism(),
    openFiles: 4000,
  },
  quick: {
    runs: 1,
    clients: 60,
    rate: 100,
    drainWindowMs: 200,
    warmUpMs: 0,
    marginMs: 200,
    busyLoops: 1,
    openFiles: 1000,
  },
  header: ({ clients, rate, runs }) => [
    `${count(clients)} clients, ${rate} messages/s, ${runs} ${runs === 1 ? "run" : "runs"}`,
    ...Object.keys(SIDES),
  ],
  async run(sizes, addRow) {
    const sides = Object.keys(SIDES).map((name) => ({ name, runs: [] }));
    for (let run = 1; run <= sizes.runs; run++) {
      console.error(`run ${run} of ${sizes.runs}`);
      for (const { name, runs } of sides) runs.push(await measureRun(name, sizes));
    }
    for (const [event, { rows }] of Object.entries(EVENTS)) {
      for (const label of rows) {
        const cell = ({ runs }) => (runs[0][event] ? ROWS[label](runs.map((run) => run[event])) : "n/a");
        addRow(`${event}: ${label}`, ...sides.map(cell));
      }
    }
  },
};
