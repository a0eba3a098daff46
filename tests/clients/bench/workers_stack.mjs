// Runs `workers_program.mjs` as workers behind moim, or as servers with Redis, and measures it under stock clients.
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { io } from "socket.io-client";
import { Cluster } from "../harness/cluster.mjs";
import { spawnGuarded } from "../harness/guard.mjs";
import { http } from "../harness/http.mjs";
import { freePort } from "../harness/ports.mjs";
import { eventually, sleep } from "../harness/wait.mjs";
import { median, processorTime, sum } from "./common.mjs";
import { startRedis } from "./redis.mjs";

const PROGRAM = fileURLToPath(new URL("workers_program.mjs", import.meta.url));
const [ROUNDS, ROUND_MS] = [5, 3000];
/// Clients that connect at once.
const CONNECT_BATCH = 50;
/// Events a second, by the size of their room.
export const RATES = { 6: 300, 300: 30 };
const roomOf = (client, size) => `${size}:${Math.floor(client / size)}`;

class Stack {
  programs = [];
  clients = [];
  disconnects = 0;
  sent = 0;

  /// `nodes` is undefined for the peer, whose clients connect to the programs.
  constructor(folder, env, services, nodes, { clientCount = 1000, programCount = 3, rates = RATES } = {}) {
    Object.assign(this, { folder, env, services, nodes, clientCount, programCount, rates });
  }

  async startProgram() {
    const port = await freePort();
    const child = spawnGuarded(process.execPath, [PROGRAM], {
      env: { ...process.env, ...this.env, PORT: port },
      logFile: join(this.folder, "programs.log"),
    });
    await eventually("the program listens", () => http(port, "/"));
    return { ...child, url: `http://127.0.0.1:${port}` };
  }

  async start() {
    for (let n = 0; n < this.programCount; n++) this.programs.push(await this.startProgram());
    while (this.clients.length < this.clientCount)
      await Promise.all(Array.from({ length: CONNECT_BATCH }, () => this.addClient()));
  }

  addClient() {
    const n = this.clients.length;
    const url = () => (this.nodes ?? this.programs)[n % 3].url;
    const client = io(url(), { forceNew: true, transports: ["websocket"], reconnectionDelay: 50 });
    this.clients.push(client);
    client.on(
      "connect",
      () =>
        client.recovered ||
        client.emit(
          "join",
          `user${n}`,
          Object.keys(RATES).map((size) => roomOf(n, size)),
        ),
    );
    client.on("said", ({ id, at }) =>
      this.received.push({ key: id * this.clientCount + n, ms: performance.now() - at }),
    );
    client.on("disconnect", () => {
      this.disconnects++;
      // A balancer would send the client to the new process.
      client.io.uri = url();
      client.io.opts.port = new URL(url()).port;
    });
    return new Promise((resolve) => client.once("joined", resolve));
  }

  /// Sends at a fixed rate during an action.
  async measure(size, action, event = "say") {
    const cpu = () => sum([...this.services, ...this.programs].map(processorTime));
    const [began, first, cpuBefore] = [performance.now(), this.sent, cpu()];
    // Only the members of full rooms send.
    const senders = this.clientCount - (this.clientCount % 300);
    this.received = [];
    const timer = setInterval(() => {
      while (this.sent - first < ((performance.now() - began) * this.rates[size]) / 1000) {
        const n = (++this.sent * 7) % senders;
        this.clients[n].emit(event, roomOf(n, size), { id: this.sent, at: performance.now(), text: "x".repeat(100) });
      }
    }, 1);
    await action();
    clearInterval(timer);
    const events = this.sent - first;
    // A client that is still recovering its session has not lost anything yet.
    const areConnected = () => this.clients.every(({ connected }) => connected);
    await eventually("all clients are connected", areConnected).catch(() => {});
    await eventually("all events arrive", () => this.received.length >= events * size, { within: 5000 }).catch(
      () => {},
    );
    const [delays, unique] = [this.received.map(({ ms }) => ms), new Set(this.received.map(({ key }) => key)).size];
    const longest = delays.reduce((a, b) => Math.max(a, b));
    return {
      p50: median(delays),
      cpu: (cpu() - cpuBefore) / events,
      longest,
      lost: events * size - unique,
      doubled: delays.length - unique,
    };
  }

  async deploy() {
    for (const [n, old] of this.programs.entries()) {
      this.programs[n] = await this.startProgram();
      old.kill("SIGTERM");
      await old.exit;
      await sleep(2000);
    }
  }

  stop() {
    for (const client of this.clients) client.disconnect();
    for (const program of this.programs) program.kill("SIGKILL");
  }
}

/**
 * Returns the figures of moim and those of Redis. Each has the medians of `rounds` rounds for the `rooms` of each size in `rates`, and
 * the figures of one `deploy`.
 */
export async function compareWithRedis({ recovery, clientCount, rates = RATES, rounds = ROUNDS }) {
  const cluster = await Cluster.start({ settings: { "workers.namespaces": "/" } });
  const { folder, nodes } = cluster;
  const RECOVERY = recovery ? "1" : "";
  const stacks = [];
  let redis;
  try {
    redis = await startRedis(folder, { isDurable: recovery });
    stacks.push(
      new Stack(folder, { RECOVERY, MOIM_NODES: `127.0.0.1:${nodes[0].admin}` }, nodes, nodes, { clientCount, rates }),
      new Stack(folder, { RECOVERY, REDIS_URL: redis.url }, [redis], undefined, { clientCount, rates }),
    );
    for (const stack of stacks) await stack.start();
    const results = stacks.map(() => ({ rooms: {} }));
    for (const size of Object.keys(rates)) {
      // The stacks take turns, so that both meet the same machine. The first round warms them up.
      const samples = stacks.map(() => []);
      for (let round = 0; round <= rounds; round++) {
        for (const [n, stack] of stacks.entries()) samples[n].push(await stack.measure(size, () => sleep(ROUND_MS)));
      }
      for (const [n, { rooms }] of results.entries()) {
        const medianOf = (figure) => median(samples[n].slice(1).map((sample) => sample[figure]));
        rooms[size] = { p50: medianOf("p50"), cpu: medianOf("cpu") };
      }
    }
    for (const [n, stack] of stacks.entries()) {
      results[n].deploy = { ...(await stack.measure(6, () => stack.deploy())), disconnects: stack.disconnects };
    }
    return results;
  } finally {
    for (const stack of stacks) stack.stop();
    redis?.kill("SIGKILL");
    await cluster.destroy();
  }
}

/** Runs `work` with the program behind a new cluster, and returns its result. `size` has the options of a `Stack`. */
export async function withWorkers({ recovery, size }, work) {
  const cluster = await Cluster.start({ settings: { "workers.namespaces": "/" } });
  const { folder, nodes } = cluster;
  const stack = new Stack(
    folder,
    { RECOVERY: recovery ? "1" : "", MOIM_NODES: `127.0.0.1:${nodes[0].admin}` },
    nodes,
    nodes,
    size,
  );
  try {
    await stack.start();
    return await work(stack);
  } finally {
    stack.stop();
    await cluster.destroy();
  }
}

/** Returns the median delivery times of an emit in the listener and of one after an `await`, in rooms of 6. */
export function measureAwait({ recovery, size, rounds = ROUNDS }) {
  return withWorkers({ recovery, size }, async (stack) => {
    // The events take turns, so that both meet the same machine. The first round warms them up.
    const samples = { say: [], store: [] };
    for (let round = 0; round <= rounds; round++) {
      for (const [event, times] of Object.entries(samples))
        times.push((await stack.measure(6, () => sleep(ROUND_MS), event)).p50);
    }
    return { inListener: median(samples.say.slice(1)), afterAwait: median(samples.store.slice(1)) };
  });
}

export function measureDeploy(recovery, size) {
  return withWorkers({ recovery, size }, async (stack) => {
    await stack.measure(6, () => sleep(ROUND_MS));
    const { lost, doubled, longest } = await stack.measure(6, () => stack.deploy());
    return [stack.disconnects, lost, doubled, Math.round(longest)];
  });
}
