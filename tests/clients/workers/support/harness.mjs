// Runs the programs of `programs/` as workers or on plain socket.io, and connects stock clients that record what they see.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync, readdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { io } from "socket.io-client";
import { withCluster } from "../../harness/cluster.mjs";
import { spawnGuarded } from "../../harness/guard.mjs";
import { http } from "../../harness/http.mjs";
import { freePort } from "../../harness/ports.mjs";
import { secret } from "../../harness/secrets.mjs";
import { PATIENCE, eventually, within } from "../../harness/wait.mjs";

/// Lets the package find its peer dependencies, although it is not installed beside them.
const NODE_PATH = fileURLToPath(new URL("../../node_modules", import.meta.url));
/// No test here cuts a node off, so a stall of a busy machine must not count as that.
const SETTINGS = { "workers.namespaces": "*", "node.isolation": "40s" };

export const range = (length) => Array.from({ length }, (_, index) => index);

/// Unpacks the worker package that the binary `program` contains, and returns its path.
export function unpackPackage(program, folder) {
  const vendor = join(folder, "vendor");
  execFileSync(program, ["worker", "package", vendor]);
  execFileSync("tar", ["-xf", readdirSync(vendor)[0]], { cwd: vendor });
  return join(vendor, "package");
}

/// One process of a program. `config` is described in `runtime.mjs`.
class Program {
  constructor(program, config, env) {
    Object.assign(this, { program, config, name: config.name, url: `http://127.0.0.1:${config.port}` });
    this.logFile = join(config.folder, `${config.name}.log`);
    const file = fileURLToPath(new URL(`programs/${program}.mjs`, import.meta.url));
    this.child = spawnGuarded(process.execPath, [...(config.launcher ?? []), file, JSON.stringify(config)], {
      env: { ...env, ...config.env },
      logFile: this.logFile,
    });
  }

  log() {
    return readFileSync(this.logFile, "utf8");
  }

  /// What follows `label` in each line of the log that begins with it.
  lines(label) {
    return this.log()
      .split("\n")
      .filter((line) => line.startsWith(`${label} `))
      .map((line) => line.slice(label.length + 1));
  }

  async logged(text) {
    await eventually(`"${text}" in the log of ${this.name}`, () => !this.child.running || this.log().includes(text));
    assert.ok(this.log().includes(text), `${this.name} has ended without "${text}":\n${this.log()}`);
  }

  async exited(code = 0) {
    assert.deepEqual(await within(PATIENCE, `${this.name} exits`, this.child.exit), { code, signal: null }, this.log());
  }

  term() {
    this.child.kill("SIGTERM");
    return this.exited();
  }

  kill9() {
    this.child.kill("SIGKILL");
    return this.child.exit;
  }
}

class Client {
  /// Each event as `[name, ...arguments]`, with the offset of recovery if there is one.
  events = [];
  /// "new" or "recovered" for each connect, and "lost" or the reason for each disconnect.
  history = [];
  errors = [];

  constructor(socket) {
    this.socket = socket;
    this.socket.onAny((...event) => !["moim:offset", "moim:drain"].includes(event[0]) && this.events.push(event));
    this.socket.on("connect_error", (error) => this.errors.push(error));
    this.socket.on("connect", () => {
      this.id = this.socket.id;
      secret(this.socket._pid);
      this.history.push(this.socket.recovered ? "recovered" : "new");
      this.socket.once("disconnect", (reason) =>
        this.history.push(/^(transport|forced) /.test(reason) ? "lost" : reason),
      );
    });
  }

  /// The first argument of each event with this name.
  values(name) {
    return this.events.filter(([event]) => event === name).map(([, value]) => value);
  }

  until(what, probe) {
    return eventually(what, probe, { every: 5 });
  }

  async received(name, count = 1) {
    await this.until(`${count} of the event "${name}"`, () => this.values(name).length >= count);
    return this.values(name);
  }

  request(event, ...args) {
    return within(PATIENCE, `the ack of "${event}"`, this.socket.emitWithAck(event, ...args));
  }

  async connected() {
    await this.until("a client is connected", () => this.socket.connected);
    return this;
  }

  refused() {
    return this.until("a client is refused", () => this.errors[0]);
  }

  async hasHistory(...history) {
    await this.until(`the history ${history}`, () => this.history.length >= history.length);
    assert.deepEqual(this.history, history);
  }

  /// Closes the transport as a network does. The client stays away until `reconnect`.
  drop() {
    this.socket.io.reconnection(false).engine.close();
    return this.until("a client is disconnected", () => !this.socket.connected);
  }

  reconnect() {
    this.socket.io.reconnection(true);
    this.socket.connect();
    return this.connected();
  }
}

/// The programs and the clients of one cluster.
export class Application {
  /// Token for the status, if the nodes want one.
  readToken;
  #programs = [];
  #clients = [];
  #started = 0;

  constructor(cluster) {
    this.cluster = cluster;
  }

  /// Starts a process, and does not wait for it.
  async spawn(program, { token, ...config } = {}) {
    const name = `${program}${++this.#started}`;
    const nodes = this.cluster.nodes.map((node) => node.env.MOIM_ADVERTISE_ADMIN ?? `127.0.0.1:${node.admin}`);
    const env = { NODE_PATH, MOIM_NODES: nodes.join(), MOIM_WORKER_NAME: name, MOIM_TOKEN: token };
    const started = new Program(program, { ...config, name, folder: this.cluster.folder, port: await freePort() }, env);
    this.#programs.push(started);
    return started;
  }

  async start(program, config = {}) {
    const started = await this.spawn(program, config);
    await started.logged("listening");
    if (!config.plain) await this.inPhase(started, "ready");
    return started;
  }

  /// Starts the next worker, and then stops `old`. Returns the next one, whose configuration has these changes.
  async deploy(old, changes = {}) {
    const next = await this.start(old.program, { ...old.config, ...changes });
    await old.term();
    return next;
  }

  /// As `deploy`, but stops `old` first.
  async deployWithGap(old, changes = {}) {
    await old.term();
    return this.start(old.program, { ...old.config, ...changes });
  }

  /// What a node reports about its workers.
  async status(node = this.cluster.nodes[0]) {
    const headers = this.readToken && { authorization: `Bearer ${this.readToken}` };
    return (await http(node.admin, "/v1/cluster", { headers })).json.nodes.find(({ name }) => name === node.name)
      .workers;
  }

  /// Waits until the status of every running node satisfies `probe`.
  async reports(what, probe) {
    for (const node of this.cluster.nodes.filter(({ running }) => running)) {
      await eventually(`${node.name} reports that ${what}`, async () => probe(await this.status(node)));
    }
  }

  inPhase({ name }, phase) {
    return this.reports(`${name} is ${phase}`, ({ connected }) =>
      connected.some((it) => it.name === name && it.phase === phase),
    );
  }

  /// Sends SIGTERM, and waits until the stop has begun. Something must keep the stop from ending.
  beginStop(worker) {
    worker.child.kill("SIGTERM");
    return this.inPhase(worker, "stopping");
  }

  /// What a node reports about the stop of a worker, when none of its clients is moving any more.
  async stopOf({ name }, node) {
    const find = async () => (await this.status(node)).stops.find((stop) => stop.name === name && stop.moving === 0);
    const { moved, moved_with_gap, reconnected } = await eventually(`the outcome of the stop of ${name}`, find);
    return { moved, moved_with_gap, reconnected };
  }

  /// Lets the programs continue that wait for this flag.
  setFlag(name) {
    writeFileSync(join(this.cluster.folder, `${name}.flag`), "");
  }

  /// A client that begins to connect to `server`, which is a node or a program.
  client(ns = "/", { server = this.cluster.nodes[0], ...options } = {}) {
    return this.#add(
      io(server.url + ns, {
        forceNew: true,
        transports: ["websocket"],
        reconnectionDelay: 50,
        reconnectionDelayMax: 200,
        ...options,
      }),
    );
  }

  #add(socket) {
    const client = new Client(socket);
    this.#clients.push(client);
    return client;
  }

  connect(ns, options) {
    return this.client(ns, options).connected();
  }

  /// Connects to another namespace over the connection of `client`.
  connectBeside(client, ns, options) {
    return this.#add(client.socket.io.socket(ns, options)).connected();
  }

  /// Two clients on each node, one for each transport. With two workers, each worker gets one of them.
  async connectToAllNodes(ns) {
    const pairs = this.cluster.nodes.flatMap((server) =>
      ["websocket", "polling"].map((transport) => ({ server, transports: [transport] })),
    );
    return Promise.all(pairs.map((options) => this.connect(ns, options)));
  }

  async close() {
    for (const { socket } of this.#clients.splice(0)) socket.close();
    await Promise.all(this.#programs.splice(0).map((program) => program.kill9()));
  }

  /// Ends all programs and clients, so that the next step finds idle nodes.
  async reset() {
    await this.close();
    await this.reports("no worker is left", ({ connected }) => connected.length === 0);
  }
}

/// As `withCluster`, for nodes that give all namespaces to workers. The body also gets `app`, and `scenario(name, fn)` for a
/// step that begins without workers and clients.
export function withWorkers({ settings, ...options }, body) {
  return withCluster({ ...options, settings: { ...SETTINGS, ...settings } }, (context) => {
    const app = new Application(context.cluster);
    context.cleanup(() => app.close());
    const scenario = (name, fn) => context.step(name, () => app.reset().then(fn));
    return body({ ...context, app, scenario });
  });
}
