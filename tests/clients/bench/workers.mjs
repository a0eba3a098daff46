// Three workers behind three nodes, beside the same program on three servers with Redis, under 1,000 stock clients each.
// Needs redis-server. With recovery, the peer has the redis-streams adapter, and Redis syncs every write as moim does.
// `deploys` measures only moim: the deploy of one worker and of three, under 1,000 and 10,000 clients.
//
//     MOIM_BIN=target/release/moim node tests/clients/bench/workers.mjs [plain|recovery|deploys]
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { io } from "socket.io-client";
import { Cluster } from "../harness/cluster.mjs";
import { spawnGuarded } from "../harness/guard.mjs";
import { http } from "../harness/http.mjs";
import { freePort } from "../harness/ports.mjs";
import { eventually, sleep } from "../harness/wait.mjs";
import { median, processorTime, sum } from "./common.mjs";

const PROGRAM = fileURLToPath(new URL("workers_program.mjs", import.meta.url));
const [ROUNDS, ROUND_MS] = [5, 3000];
/// Clients that connect at once.
const CONNECT_BATCH = 50;
/// Events a second, by the size of their room.
const RATES = { 6: 300, 300: 30 };
const roomOf = (client, size) => `${size}:${Math.floor(client / size)}`;

class Stack {
  programs = [];
  clients = [];
  disconnects = 0;
  sent = 0;

  /// `nodes` is undefined for the peer, whose clients connect to the programs.
  constructor(folder, env, services, nodes, { clientCount = 1000, programCount = 3 } = {}) {
    Object.assign(this, { folder, env, services, nodes, clientCount, programCount });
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
    const client = io(url(), { forceNew: true, transports: ["websocket"] });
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
  async measure(size, action) {
    const cpu = () => sum([...this.services, ...this.programs].map(processorTime));
    const [began, first, cpuBefore] = [performance.now(), this.sent, cpu()];
    // Only the members of full rooms send.
    const senders = this.clientCount - (this.clientCount % 300);
    this.received = [];
    const timer = setInterval(() => {
      while (this.sent - first < ((performance.now() - began) * RATES[size]) / 1000) {
        const n = (++this.sent * 7) % senders;
        this.clients[n].emit("say", roomOf(n, size), { id: this.sent, at: performance.now(), text: "x".repeat(100) });
      }
    }, 1);
    await action();
    clearInterval(timer);
    const events = this.sent - first;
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

function printRow(name, [ours, theirs]) {
  const cells = [ours, theirs, ours / theirs].map((value) =>
    (Number.isFinite(value) ? String(Number(value.toFixed(2))) : "").padStart(10),
  );
  console.log(name.padEnd(36) + cells.join(""));
}

async function compare(mode) {
  const [cluster, port] = [await Cluster.start({ settings: { "workers.namespaces": "/" } }), await freePort()];
  const [{ folder, nodes }, RECOVERY] = [cluster, mode === "recovery" ? "1" : ""];
  const logFile = join(folder, "redis.log");
  const args = [
    "--port",
    port,
    "--bind",
    "127.0.0.1",
    "--dir",
    folder,
    "--save",
    "",
    "--appendonly",
    RECOVERY ? "yes" : "no",
    "--appendfsync",
    "always",
  ];
  const redis = spawnGuarded("redis-server", args, { logFile });
  const stacks = [
    new Stack(folder, { RECOVERY, MOIM_NODES: `127.0.0.1:${nodes[0].admin}` }, nodes, nodes),
    new Stack(folder, { RECOVERY, REDIS_URL: `redis://127.0.0.1:${port}` }, [redis]),
  ];
  try {
    if (!redis.pid) throw new Error("missing: redis-server. On Debian: apt-get install redis-server");
    await eventually("Redis runs", () => readFileSync(logFile, "utf8").includes("Ready to accept"));
    for (const stack of stacks) await stack.start();
    console.log(`== ${mode}`.padEnd(36) + ["moim", "Redis", "ratio"].map((name) => name.padStart(10)).join(""));
    for (const size of Object.keys(RATES)) {
      // The stacks take turns, so that both meet the same machine. The first round warms them up.
      const rounds = stacks.map(() => []);
      for (let round = 0; round <= ROUNDS; round++) {
        for (const [n, stack] of stacks.entries()) rounds[n].push(await stack.measure(size, () => sleep(ROUND_MS)));
      }
      const medians = (figure) => rounds.map((all) => median(all.slice(1).map((round) => round[figure])));
      printRow(`room of ${size}: p50 ms`, medians("p50"));
      printRow(`room of ${size}: CPU ms an event`, medians("cpu"));
    }
    const deploys = [];
    for (const stack of stacks)
      deploys.push({ ...(await stack.measure(6, () => stack.deploy())), disconnects: stack.disconnects });
    for (const figure of ["disconnects", "lost", "doubled"])
      printRow(
        `deploy: ${figure}`,
        deploys.map((deploy) => deploy[figure]),
      );
    printRow(
      "deploy: longest pause ms",
      deploys.map(({ longest }) => longest),
    );
  } finally {
    for (const stack of stacks) stack.stop();
    redis.kill("SIGKILL");
    await cluster.destroy();
  }
}

async function measureDeploy(recovery, size) {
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
    await stack.measure(6, () => sleep(ROUND_MS));
    const { lost, doubled, longest } = await stack.measure(6, () => stack.deploy());
    return [stack.disconnects, lost, doubled, Math.round(longest)];
  } finally {
    stack.stop();
    await cluster.destroy();
  }
}

async function measureDeploys() {
  const print = (cells) => console.log(cells.map((cell) => String(cell).padStart(12)).join(""));
  print(["clients", "workers", "recovery", "disconnects", "lost", "doubled", "pause ms"]);
  for (const clientCount of [1000, 10_000]) {
    for (const programCount of [1, 3]) {
      for (const recovery of [false, true])
        print([
          clientCount,
          programCount,
          recovery ? "yes" : "no",
          ...(await measureDeploy(recovery, { clientCount, programCount })),
        ]);
    }
  }
}

for (const mode of process.argv[2] ? [process.argv[2]] : ["plain", "recovery", "deploys"])
  await (mode === "deploys" ? measureDeploys() : compare(mode));
