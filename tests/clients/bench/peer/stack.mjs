// The servers that are measured: three nodes of moim, or three processes of a peer with their Redis.
import { execFile } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { BIN, Cluster } from "../../harness/cluster.mjs";
import { spawnGuarded } from "../../harness/guard.mjs";
import { freePort } from "../../harness/ports.mjs";
import { eventually } from "../../harness/wait.mjs";
import { compile } from "../../hosts/command.mjs";
import { addHistory, processorTime, sum } from "../common.mjs";
import { startRedis } from "../redis.mjs";

/**
 * Runs `work` with a new stack, and returns its result. The stack is the peer that `command` starts. Without a command, it is a moim
 * with `history` messages and the other options of `Cluster`. The logs are kept after a failure.
 */
export async function withStack({ name, command, generator = BIN, roundTrip, history = 0, ...options }, work) {
  const stack = new Stack({ name, generator, roundTrip });
  let keepLogs = true;
  try {
    await (command ? stack.startPeer(...command) : stack.startMoim(options, history));
    const result = await work(stack);
    keepLogs = false;
    return result;
  } finally {
    await stack.stop({ keepLogs });
  }
}

class Stack {
  folder = mkdtempSync(join(tmpdir(), "moim-bench-"));
  children = [];
  /// URLs of the three servers. The first is the leader, or the process beside Redis.
  urls = [];

  /// `generator` is the binary that runs `moim bench`. `roundTrip` is the time between two nodes in ms, if there is a delay.
  constructor({ name, generator, roundTrip }) {
    Object.assign(this, { name, generator, roundTrip });
  }

  /// moim's nodes, or the peer's servers with Redis and any delay proxies.
  get processes() {
    return this.cluster?.nodes ?? this.children;
  }

  async startMoim(options, history) {
    const cluster = (this.cluster = await Cluster.start({ ...options, start: false }));
    for (const node of cluster.nodes) node.advertised = await this.delayed(node.peer);
    cluster.join = cluster.nodes.map(({ advertised }) => `127.0.0.1:${advertised}`);
    for (const node of cluster.nodes) node.start();
    await cluster.allReady();
    await addHistory(cluster, history);
    const leader = await cluster.leader();
    this.urls = [leader, ...cluster.others(leader)].map(({ url }) => url);
  }

  /// Starts a peer, whose last two arguments are its port and the URL of Redis.
  async startPeer(program, ...args) {
    this.redis = await startRedis(this.folder);
    this.children.push(this.redis);
    const remote = await this.delayed(this.redis.port);
    for (const redisPort of [this.redis.port, remote, remote]) {
      const server = await this.listen(program, (port) => [...args, port, `redis://127.0.0.1:${redisPort}/`]);
      this.urls.push(`http://127.0.0.1:${server.port}`);
    }
  }

  /// Starts a program on a free port, and waits until it accepts connections.
  async listen(program, argsFor) {
    const port = await freePort();
    const child = spawnGuarded(program, argsFor(port), { logFile: join(this.folder, `${port}.log`) });
    this.children.push(child);
    await eventually(`${program} listens`, () => {
      const socket = connect(port, "127.0.0.1");
      return once(socket, "connect").then(
        () => socket.destroy(),
        () => !child.running,
      );
    });
    if (!child.running) throw new Error(`${program} did not start`);
    return { port, pid: child.pid };
  }

  /// Returns a port that leads to `target` with the stack's round trip.
  async delayed(target) {
    if (!this.roundTrip) return target;
    this.proxy ??= await compile(
      new URL("delay_proxy.c", import.meta.url),
      join(this.folder, "delay_proxy"),
      "-pthread",
    );
    return (await this.listen(this.proxy, (port) => [port, target, (this.roundTrip * 1000) / 2])).port;
  }

  /// Runs `moim bench` with these arguments. Prints its figures to stderr, and returns them.
  async bench(command) {
    const args = [
      "bench",
      ...command.split(" "),
      "--json",
      "--url",
      this.urls.join(),
      ...(this.redis ? ["--pid", this.redis.pid] : []),
    ];
    const { processes } = this;
    const before = processes.map(processorTime);
    const { bench, ...figures } = JSON.parse((await promisify(execFile)(this.generator, args)).stdout);
    const used = processes.map((each, nth) => processorTime(each) - before[nth]);
    figures.busiest_share = Math.max(...used) / sum(used);
    const shown = Object.entries(figures).map(([name, value]) => `${name}=${Number(value?.toPrecision(4))}`);
    console.error(`== ${this.name} ${command}\n${shown.join(" ")}`);
    return figures;
  }

  async stop({ keepLogs }) {
    for (const child of this.children) child.kill("SIGKILL");
    await Promise.all([...this.children.map(({ exit }) => exit), this.cluster?.destroy({ keepLogs })]);
    if (keepLogs) console.error(`logs kept in ${this.folder}`);
    else rmSync(this.folder, { recursive: true });
  }
}
