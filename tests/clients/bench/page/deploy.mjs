// Compares what a rolling restart and a crash cost the clients of moim's built-in chat and those of `peer/node_chat.mjs`.
//
// moim is measured twice: with its client module, and with the plain clients that the peer gets. All get the same load, drain
// window and signals. All run behind the shipped HAProxy file, whose routing by the sid also keeps the peer's polling clients on one
// server. Each event has new servers and clients.
import { Cluster } from "../../harness/cluster.mjs";
import { Haproxy } from "../../harness/haproxy.mjs";
import { sleep } from "../../harness/wait.mjs";
import { AuditedCrowd } from "../audited_crowd.mjs";
import { DRAIN_WINDOW_MS } from "../close_gradually.mjs";
import { DEFAULT_DRAIN } from "../common.mjs";
import { useNodeChat } from "../peer/node_cluster.mjs";
import { startRedis } from "../redis.mjs";
import { count, figure } from "./markdown.mjs";

/** Time that a supervisor takes to start a crashed server again. */
const RESTART_DELAY_MS = 1000;

const EVENTS = {
  async "Rolling restart"({ cluster, haproxy }) {
    for (const node of cluster.nodes) await cluster.restart(node, [haproxy]);
  },
  async Crash({ cluster, haproxy, isPeer }) {
    // The leader is moim's worst case. The peer's servers are all alike, and its Redis is never stopped.
    const victim = isPeer ? cluster.nodes[0] : await cluster.leader();
    await victim.kill9();
    await sleep(RESTART_DELAY_MS);
    victim.start();
    await cluster.ready(victim);
    await haproxy.sees(victim);
  },
};

const ROWS = {
  "missed deliveries": ({ missed, deliveries }) => `${count(missed)} of ${count(deliveries)}`,
  "duplicate deliveries": ({ duplicates }) => count(duplicates),
  "sessions kept": ({ kept, disconnected }) => `${count(kept)} of ${count(disconnected)}`,
  "median gap (ms)": ({ medianGapMs }) => figure(medianGapMs),
  "p99 gap (ms)": ({ p99GapMs }) => figure(p99GapMs),
  "longest wait (ms)": ({ longestWaitMs }) => figure(longestWaitMs),
};

const SIDES = {
  "moim, client module": { usesModule: true },
  "moim, plain client": {},
  "Node.js with Redis Streams": { isPeer: true },
};

async function measure(event, side, { clients, rate, drainWindowMs, marginMs }) {
  const { isPeer, usesModule } = SIDES[side];
  const settings = { ...DEFAULT_DRAIN, "drain.window": `${drainWindowMs}ms` };
  const cluster = await Cluster.start({ settings, start: false });
  let redis;
  let haproxy;
  let crowd;
  try {
    if (isPeer) {
      redis = await startRedis(cluster.folder);
      useNodeChat(cluster, { redisUrl: redis.url, drainWindowMs });
    }
    for (const node of cluster.nodes) node.start();
    await cluster.allReady();
    haproxy = await Haproxy.start(cluster, { mode: "offered" });
    crowd = new AuditedCrowd(haproxy.url, clients, { usesModule });
    await crowd.join();
    // This warms up the servers, and shows whether the load alone causes waits or misses.
    const undisturbed = await crowd.measure(rate, () => sleep(marginMs));
    const figures = await crowd.measure(rate, async () => {
      await sleep(marginMs);
      await EVENTS[event]({ cluster, haproxy, isPeer });
      await sleep(marginMs);
    });
    console.error(`${event}, ${side}: ${JSON.stringify({ undisturbed, figures })}`);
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
  summary: "a rolling restart and a crash behind HAProxy, beside Node.js with Redis Streams",
  programs: ["redis-server", "haproxy"],
  full: { clients: 1000, rate: 100, drainWindowMs: DRAIN_WINDOW_MS, marginMs: 3000, openFiles: 4000 },
  quick: { clients: 60, rate: 100, drainWindowMs: 200, marginMs: 200, openFiles: 1000 },
  header: ({ clients, rate }) => [`${count(clients)} clients, ${rate} messages/s`, ...Object.keys(SIDES)],
  async run(sizes, addRow) {
    for (const event of Object.keys(EVENTS)) {
      const sides = [];
      for (const side of Object.keys(SIDES)) sides.push(await measure(event, side, sizes));
      for (const [label, cell] of Object.entries(ROWS)) addRow(`${event}: ${label}`, ...sides.map(cell));
    }
  },
};
