// A chat as it is deployed: three nodes with encrypted peer links, tokens and the default drain, and stock clients behind HAProxy.
// It measures what the clients cost the nodes, and what a deploy or a crash costs the clients.
import { readdirSync } from "node:fs";
import { Cluster } from "../harness/cluster.mjs";
import { Haproxy } from "../harness/haproxy.mjs";
import { rollingRestart } from "../harness/rolling_restart.mjs";
import { eventually, sleep } from "../harness/wait.mjs";
import {
  DEFAULT_DRAIN,
  RECOMMENDED_OPTIONS,
  addHistory,
  percentile,
  processorTime,
  round,
  startSending,
  sum,
  useTokens,
} from "./common.mjs";
import { SplitCrowd } from "./split_crowd.mjs";

const ROOM_MEMBERS = 20;
const SENDERS_PER_ROOM = 4;
/** Every kind of client connects at the same rate, because batching makes connects cheaper at a higher one. */
const CONNECTS_PER_SECOND = 300;
/** Time for the clients to notice an event, and for the nodes to finish the work that it caused. */
const SETTLE_MS = 2000;
const RECOVERY_WAIT = { within: 180_000, every: 200 };

/** Options for clients and a balancer that are set up as the manual recommends. */
export const RECOMMENDED_SETUP = { client: RECOMMENDED_OPTIONS, balancer: { mode: "offered" } };

const openFiles = ({ pid }) => readdirSync(`/proc/${pid}/fd`).length;
const roundedPercentile = (numbers, share) => round(percentile(numbers, share) ?? 0);

/** Does what `withBalancedClients` does, on a new cluster that holds `history` messages. */
export async function withBalancedChat({ history = 0, ...options }, work) {
  const cluster = await Cluster.start({ settings: DEFAULT_DRAIN, encrypted: true, start: false });
  try {
    const { key } = useTokens(cluster);
    for (const node of cluster.nodes) node.start();
    await cluster.allReady();
    await addHistory(cluster, history);
    return await withBalancedClients(cluster, { ...options, key }, work);
  } finally {
    await cluster.destroy();
  }
}

/**
 * Runs `work` with a `BalancedChat` whose clients are not connected yet, and returns its result. `balancer` has the options of
 * `Haproxy`, and `client` those of socket.io-client. `rate` is in messages per second. The clients have tokens if there is a `key`.
 */
export async function withBalancedClients(cluster, { clients, client, balancer, rate, key, isLight = true }, work) {
  const haproxy = await Haproxy.start(cluster, balancer);
  let crowd;
  try {
    const rooms = Math.ceil(clients / ROOM_MEMBERS);
    const senders = Math.min(rooms * SENDERS_PER_ROOM, clients);
    crowd = new SplitCrowd({ url: haproxy.url, clients, senders, rooms, key, isLight, ...client });
    return await work(new BalancedChat({ cluster, haproxy, crowd, clients, senders, rate }));
  } finally {
    crowd?.close();
    await haproxy.close();
  }
}

/** Connects the clients of a `BalancedChat`, and measures a rolling restart. */
export async function measureBalancedRestart(chat) {
  await chat.connect();
  const figures = await chat.measure(() => rollingRestart(chat.cluster));
  return { ...figures, faults: sum(Object.values(await chat.faults())) };
}

class BalancedChat {
  #failedSends = 0;

  constructor({ cluster, haproxy, crowd, clients, senders, rate }) {
    Object.assign(this, { cluster, haproxy, crowd, clients, senders, rate });
  }

  /** Connects the clients and joins their rooms. Returns the cost of one client, summed over the nodes. */
  async connect() {
    const { cluster, crowd, clients } = this;
    // The reply shows that the listeners' process has started, which is no part of a connect.
    await crowd.count("away");
    const empty = this.#usage();
    await crowd.call("connect", (clients / CONNECTS_PER_SECOND) * 1000);
    const connected = this.#usage();
    await crowd.call("join");
    await sleep(SETTLE_MS);
    const joined = this.#usage();
    const { nodes } = await cluster.admin(cluster.nodes[0], "/v1/cluster");
    return {
      proxied_share: round(sum(nodes.map(({ relayed }) => relayed)) / clients, 2),
      memory_kib: round((joined.memoryKib - empty.memoryKib) / clients, 1),
      descriptors: round((joined.descriptors - empty.descriptors) / clients, 2),
      node_cpu_ms: round((connected.nodeCpuMs - empty.nodeCpuMs) / clients, 2),
      generator_cpu_ms: round((connected.generatorCpuMs - empty.generatorCpuMs) / clients, 2),
    };
  }

  /**
   * Sends messages during `event` and until all clients are back. A gap lasts from a disconnect to the next connect. `ack_p99_ms`
   * covers all messages, including those that had to wait for a reconnect.
   */
  async measure(event) {
    const { crowd, clients } = this;
    const began = performance.now();
    const cpuBefore = this.#generatorCpuMs();
    const stopSending = startSending(this.rate, (nth) => this.#send(nth % this.senders));
    let eventMs;
    let pendingAcks;
    try {
      await event();
      eventMs = performance.now() - began;
      await sleep(SETTLE_MS);
      await this.#waitForNone("away");
    } finally {
      pendingAcks = stopSending();
    }
    const generatorCores = (this.#generatorCpuMs() - cpuBefore) / (performance.now() - began);
    const acks = (await pendingAcks).filter(Boolean);
    await this.#waitForNone("incomplete");
    const gapsByClient = (await crowd.call("takeGaps")).flat();
    const gaps = gapsByClient.flat();
    const waits = acks.map(({ waitMs }) => waitMs);
    const connectedWaits = acks.map(({ connectedWaitMs }) => connectedWaitMs).filter(Boolean);
    return {
      seconds: round(eventMs / 1000),
      disconnected_share: round(gapsByClient.length / clients, 3),
      disconnects: gaps.length,
      gap_p50_ms: roundedPercentile(gaps, 0.5),
      gap_p99_ms: roundedPercentile(gaps, 0.99),
      ack_p99_ms: roundedPercentile(waits, 0.99),
      connected_ack_p99_ms: roundedPercentile(connectedWaits, 0.99),
      generator_cores: round(generatorCores, 2),
    };
  }

  /** Counts what must never happen, since the start. */
  async faults() {
    return {
      failed_sends: this.#failedSends,
      duplicates: sum(await this.crowd.call("duplicates")),
      not_recovered: await this.crowd.count("notRecovered"),
    };
  }

  async #send(sender) {
    const began = performance.now();
    try {
      const connectedWaitMs = await this.crowd.senders.send(sender);
      return { connectedWaitMs, waitMs: performance.now() - began };
    } catch (error) {
      if (this.#failedSends === 0) console.error(`a message failed: ${error.message}`);
      this.#failedSends += 1;
      return undefined;
    }
  }

  #waitForNone(state) {
    const probe = async () => {
      const count = await this.crowd.count(state);
      if (count > 0) throw new Error(`${count} are`);
      return true;
    };
    return eventually(`no client is ${state}`, probe, RECOVERY_WAIT);
  }

  #generatorCpuMs() {
    return sum(this.crowd.processes.map(processorTime));
  }

  #usage() {
    const { nodes } = this.cluster;
    return {
      memoryKib: sum(nodes.map(({ residentKib }) => residentKib)),
      descriptors: sum(nodes.map(openFiles)),
      nodeCpuMs: sum(nodes.map(processorTime)),
      generatorCpuMs: this.#generatorCpuMs(),
    };
  }
}
