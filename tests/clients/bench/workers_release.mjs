// Compares three workers behind three nodes with the same app on the last release, its nodes and its package.
//
//     MOIM_BIN=target/release/moim MOIM_TEST_RELEASES=… node tests/clients/bench/workers_release.mjs [plain|recovery]
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { io } from "socket.io-client";
import { BIN, Cluster } from "../harness/cluster.mjs";
import { spawnGuarded } from "../harness/guard.mjs";
import { http } from "../harness/http.mjs";
import { freePort } from "../harness/ports.mjs";
import { listed, unpack } from "../harness/releases.mjs";
import { eventually, sleep } from "../harness/wait.mjs";
import { range, unpackPackage } from "../workers/support/harness.mjs";
import { CommandLine } from "./command_line.mjs";
import { median, processorTime, sum } from "./common.mjs";

const path = (relative) => fileURLToPath(new URL(relative, import.meta.url));
const [CLIENTS, ROOM_SIZE, ROUNDS, ROUND_MS] = [300, 6, 5, 2000];

async function startStack(bin, PACKAGE, recovery) {
  const cluster = await Cluster.start({ start: false, settings: { "workers.namespaces": "/" } });
  for (const node of cluster.nodes) Object.assign(node, { bin }).start();
  await cluster.allReady();
  const stack = { cluster, workers: [], clients: [] };
  const env = { ...process.env, PACKAGE, RECOVERY: recovery ? "1" : "", NODE_PATH: path("../node_modules") };
  env.MOIM_NODES = `127.0.0.1:${cluster.nodes[0].admin}`;
  for (const index of range(3)) {
    const PORT = await freePort();
    const options = { env: { ...env, PORT }, logFile: join(cluster.folder, `worker${index}.log`) };
    stack.workers.push(spawnGuarded(process.execPath, [path("workers_release_program.mjs")], options));
    await eventually("the worker listens", () => http(PORT, "/"));
  }
  for (const n of range(CLIENTS)) stack.clients.push(await connect(stack, n, [roomOf(n)]));
  return stack;
}

const roomOf = (client) => `room${Math.floor(client / ROOM_SIZE)}`;

async function connect({ cluster }, n, rooms) {
  const client = io(cluster.nodes[n % 3].url, { forceNew: true, transports: ["websocket"], auth: { rooms } });
  await new Promise((resolve) => client.once("joined", resolve));
  return client;
}

async function connectWithTenJoins(stack, n) {
  const client = await connect(
    stack,
    n,
    range(10).map((room) => `user${n}:${room}`),
  );
  setTimeout(() => client.disconnect(), 100);
}

const sending = (event) => (stack, n) => {
  const sender = (n * 7) % CLIENTS;
  return stack.clients[sender].emitWithAck(event, roomOf(sender), "x".repeat(100));
};

const SCENARIOS = [
  ["connect with ten joins, 100/s", 100, connectWithTenJoins],
  ["emit in the handler, 300/s", 300, sending("say")],
  ["emit after a wait, 300/s", 300, sending("store")],
  ["emit after a wait, 2000/s", 2000, sending("store")],
];

/// Returns the median duration of an action at this rate, and the CPU time of all nodes and workers for each.
async function measure(stack, rate, action) {
  const cpu = () => sum([...stack.cluster.nodes, ...stack.workers].map(processorTime));
  const [began, cpuBefore, durations] = [performance.now(), cpu(), []];
  while (performance.now() - began < ROUND_MS) {
    while (durations.length < ((performance.now() - began) * rate) / 1000) {
      const start = performance.now();
      durations.push(action(stack, durations.length).then(() => performance.now() - start));
    }
    await sleep(1);
  }
  const p50 = median(await Promise.all(durations));
  await sleep(200);
  return { "p50 ms": p50, "CPU ms": (cpu() - cpuBefore) / durations.length };
}

async function compare(mode) {
  const folder = mkdtempSync(join(tmpdir(), "moim-bench-"));
  const released = unpack(listed.at(-1), folder);
  const stacks = [];
  try {
    stacks.push(await startStack(BIN, path("../../../src/workers/npm"), mode === "recovery"));
    stacks.push(await startStack(released, unpackPackage(released, folder), mode === "recovery"));
    const print = (name, cells) => console.log(name.padEnd(40) + cells.map((cell) => cell.padStart(10)).join(""));
    print(`== ${mode}`, ["now", listed.at(-1), "ratio"]);
    for (const [name, rate, action] of SCENARIOS) {
      // The stacks take turns, so that both meet the same machine. The first round warms them up.
      const samples = stacks.map(() => []);
      for (let round = 0; round <= ROUNDS; round++) {
        for (const [n, stack] of stacks.entries()) samples[n].push(await measure(stack, rate, action));
      }
      for (const figure of ["p50 ms", "CPU ms"]) {
        const [now, before] = samples.map((rounds) => median(rounds.slice(1).map((sample) => sample[figure])));
        print(
          `${name}: ${figure}`,
          [now, before, now / before].map((value) => value.toFixed(2)),
        );
      }
    }
  } finally {
    for (const { clients, workers, cluster } of stacks) {
      for (const client of clients) client.disconnect();
      for (const worker of workers) worker.kill("SIGKILL");
      await cluster.destroy();
    }
    rmSync(folder, { recursive: true });
  }
}

const MODES = { plain: compare, recovery: compare };
for (const mode of new CommandLine({}).choose("mode", MODES)) await MODES[mode](mode);
