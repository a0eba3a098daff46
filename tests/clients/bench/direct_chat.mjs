// Restarts and upgrades under `moim bench rolling-restart`, whose WebSocket clients connect straight to the nodes.
import { spawn } from "node:child_process";
import { json } from "node:stream/consumers";
import { BIN, Cluster } from "../harness/cluster.mjs";
import { unpack } from "../harness/releases.mjs";
import { superviseOnce } from "../harness/rolling_restart.mjs";
import { addHistory, median, sum } from "./common.mjs";
import { IdleCrowd } from "./idle_crowd.mjs";

export const MESSAGES_PER_SECOND = 300;

/**
 * Runs `work` with three new nodes that hold `history` messages and `idle` clients, and returns its result. The nodes run `release`
 * if one is named. The other options are those of `Cluster`.
 */
export async function withNodes({ release, history = 0, idle = 0, ...options }, work) {
  const cluster = await Cluster.start({ ...options, start: false });
  let crowd;
  try {
    const bin = release ? unpack(release, cluster.folder) : BIN;
    for (const node of cluster.nodes) Object.assign(node, { bin }).start();
    await cluster.allReady();
    await addHistory(cluster, history);
    if (idle > 0) crowd = new IdleCrowd({ count: idle, nodes: cluster.nodes });
    await crowd?.allConnected();
    const result = await work(cluster);
    await crowd?.allConnected();
    return result;
  } finally {
    crowd?.close();
    await cluster.destroy();
  }
}

function benchRollingRestart(nodes, clients, method) {
  const load = ["--url", nodes.map(({ url }) => url).join(), "--sockets", clients, "--rate", MESSAGES_PER_SECOND];
  const args = ["bench", "rolling-restart", ...load, ...method, "--json"];
  return json(spawn(BIN, args, { stdio: ["ignore", "pipe", "inherit"] }).stdout);
}

export async function measureRollingRestart(cluster, clients) {
  // A client moves to the next URL. With the URLs in the order of the restarts, the last node gets all clients: the worst case.
  const leader = await cluster.leader();
  const nodes = [...cluster.others(leader), leader];
  const figures = await benchRollingRestart(nodes, clients, superviseOnce(cluster, leader.bin));
  return { ...figures, faults: figures.lost + figures.doubled };
}

/**
 * `wait_ms` is the longest wait for an ack or a message. `pause_ms` is the time until a node has resumed its last client, as the
 * median of the nodes.
 */
export async function measureUpgradeInPlace(cluster, clients) {
  const { nodes } = cluster;
  const admins = nodes.map(({ admin }) => `127.0.0.1:${admin}`).join();
  const figures = await benchRollingRestart(nodes, clients, ["--admin", admins, "--in-place"]);
  const outcomes = (await cluster.admin(nodes[0], "/v1/cluster")).nodes.map(({ upgraded }) => upgraded);
  return {
    wait_ms: Math.max(figures.silence_max_ms, Math.round(figures.ack_max_ms)),
    pause_ms: median(outcomes.map(({ silence_ms }) => silence_ms)),
    faults: sum(outcomes.map(({ closed }) => closed)) + figures.disconnects + figures.lost + figures.doubled,
  };
}
