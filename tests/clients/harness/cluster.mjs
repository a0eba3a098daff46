// A cluster of real processes: the built binary, temporary folders, loopback ports.
//
// Tests use `withCluster`. When the test ends, the cluster and all clients are gone. The logs are kept after a failure,
// and their folder is printed.
import assert from "node:assert/strict";
import { appendFileSync, existsSync, mkdtempSync, rmSync, readFileSync, readdirSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, dirname } from "node:path";
import { fileURLToPath } from "node:url";
import { closeAll } from "./client.mjs";
import { spawnGuarded } from "./guard.mjs";
import { http } from "./http.mjs";
import { MissingProgram } from "./installed.mjs";
import { freePort } from "./ports.mjs";
import { Proxy, firstBytes } from "./proxy.mjs";
import { leaks } from "./secrets.mjs";
import { newSecret } from "./tokens.mjs";
import { PATIENCE, eventually, within } from "./wait.mjs";

const ROOT = join(dirname(fileURLToPath(import.meta.url)), "..", "..", "..");
export const BIN = process.env.MOIM_BIN ?? join(ROOT, "target", "debug", "moim");

/// Settings of every test, unless it names others: the drain is short.
const SETTINGS = { "drain.delay": "300ms", "drain.window": "1s" };
/// Paths on the admin port whose answers are searched for secrets.
const ANSWERS = ["/metrics", "/v1/cluster", "/v1/sids", "/v1/users", "/v1/state", "/v1/gaps"];

function environment(settings, extra) {
  // A proxy of this machine would be asked for the services of the tests.
  const env = Object.fromEntries(Object.entries(process.env).filter(([key]) => !/^MOIM_|_proxy$/i.test(key)));
  for (const [key, value] of Object.entries({ ...SETTINGS, ...settings })) {
    env[`MOIM_${key.replace(/[.-]/g, "_").toUpperCase()}`] = String(value);
  }
  return { ...env, ...extra };
}

export class Node {
  constructor(cluster, name, ports) {
    Object.assign(this, { cluster, name, ...ports, child: null, env: {}, bin: cluster.program ?? BIN });
    this.data = join(cluster.folder, name);
    this.logFile = join(cluster.folder, `${name}.log`);
    this.url = `http://127.0.0.1:${this.client}`;
  }

  get pid() {
    return this.child?.pid;
  }

  /// Resident memory of the process, in KiB.
  get residentKib() {
    return Number(readFileSync(`/proc/${this.pid}/status`, "utf8").match(/^VmRSS:\s+(\d+)/m)[1]);
  }

  get running() {
    return this.child?.running === true;
  }

  /// Resolves to `{ code, signal }` when the present process has exited.
  get exit() {
    return this.child.exit;
  }

  start() {
    const { settings, auth, program } = this.cluster;
    // A test may give one node its own list. With an empty one, the node has no `join`.
    const peers = this.join ?? this.cluster.join;
    const at = (port) => `127.0.0.1:${port}`;
    const own = { name: this.name, data: this.data, auth, client: at(this.client), admin: at(this.admin), peer: at(this.peer) };
    if (auth === null) delete own.auth;
    if (this.advertised !== this.peer) own["advertise-peer"] = at(this.advertised);
    if (peers.length > 1) Object.assign(own, { join: peers.join(","), expect: peers.length });
    // A test may give one node other addresses.
    Object.assign(own, this.addresses);
    // A team's program has no command line of moim's, and reads the environment.
    const args = program ? [] : ["serve", ...Object.entries(own).flatMap(([key, value]) => [`--${key}`, String(value)])];
    // Rooms are public unless a test is about rights, or has its own settings file.
    const needsRooms = ["jwt", "hook"].includes(auth) && !this.env.MOIM_CONFIG && !settings.config;
    const all = { ...(needsRooms && { "rights.rooms": "*" }), ...settings };
    const env = environment(program ? { ...all, ...own } : all, this.env);
    this.child = spawnGuarded(this.bin, args, { env, logFile: this.logFile });
  }

  term() {
    this.child.kill("SIGTERM");
    return this.exit;
  }

  kill9() {
    this.child.kill("SIGKILL");
    return this.exit;
  }

  stop() {
    this.child.kill("SIGSTOP");
  }

  /// As `stop`, and waits until every thread has stopped. The signal takes effect a moment later.
  freeze() {
    const tasks = `/proc/${this.pid}/task`;
    const isStopped = (id) => readFileSync(`${tasks}/${id}/stat`, "utf8").split(") ").at(-1)[0] === "T";
    this.stop();
    return eventually(`${this.name} is frozen`, () => readdirSync(tasks).every(isStopped), { every: 1 });
  }

  cont() {
    this.child.kill("SIGCONT");
  }

  log() {
    return existsSync(this.logFile) ? readFileSync(this.logFile, "utf8") : "";
  }

  /// Match of `pattern` in the log, or all matches if it is global. Waits for the first, because a node writes its log a
  /// moment after it has answered.
  logged(pattern) {
    return eventually(`${pattern} in the log of ${this.name}`, () => this.log().match(pattern));
  }
}

export class Cluster {
  /// `links: true` puts a proxy on every peer link (see `link`); `start: false` leaves the nodes to the test. `trace: true`
  /// makes the logs as long as they can be and gives the nodes a secret, for the search at the end (see `leaks`).
  /// `encrypted: true` only gives them the secret, and so encrypted links.
  /// `program` is the path of a team's own program, which is run in place of moim's.
  static async start({ nodes = 3, settings = {}, auth = "open", links = false, start = true, trace = false, encrypted = trace, program } = {}) {
    if (!existsSync(program ?? BIN)) throw new Error(`no binary at ${program ?? BIN}: build it, or name one in MOIM_BIN`);
    const cluster = new Cluster();
    cluster.folder = mkdtempSync(join(tmpdir(), "moim-test-"));
    if (encrypted) {
      const file = join(cluster.folder, "secret");
      writeFileSync(file, newSecret());
      settings = { ...settings, "cluster-secret-file": file };
    }
    if (trace) settings = { ...settings, "log.filter": "trace" };
    Object.assign(cluster, { settings, auth, trace, program });
    cluster.proxies = [];
    cluster.nodes = [];
    for (let i = 1; i <= nodes; i++) {
      const ports = { client: await freePort(), admin: await freePort(), peer: await freePort() };
      cluster.nodes.push(new Node(cluster, `node${i}`, ports));
    }
    for (const node of cluster.nodes) node.advertised = links ? await cluster.peerProxy(node) : node.peer;
    cluster.join = cluster.nodes.map((node) => `127.0.0.1:${node.advertised}`);
    if (!start) return cluster;
    try {
      for (const node of cluster.nodes) node.start();
      await cluster.allReady();
    } catch (error) {
      await cluster.destroy({ keepLogs: true });
      throw error;
    }
    return cluster;
  }

  async peerProxy(node) {
    // A node announces one address to all others. The node that connects is known by its name, which it sends early,
    // though not in its first packet.
    const named = (hello) => this.nodes.find(({ name }) => hello.includes(name))?.name;
    const classify = async (socket) => named(await firstBytes(socket, named)) ?? "unknown";
    node.proxy = await Proxy.start({ target: node.peer, port: await freePort(), classify });
    this.proxies.push(node.proxy);
    return node.proxy.port;
  }

  /// The link that `from` opened to `to`. (Peers open a link each way: a cut pair is two of these.)
  link(from, to) {
    return to.proxy.link(from.name);
  }

  /// All links between `node` and the others, to be dropped, held or healed together.
  linksOf(node) {
    return this.others(node).flatMap((other) => [this.link(node, other), this.link(other, node)]);
  }

  others(...nodes) {
    return this.nodes.filter((each) => !nodes.includes(each));
  }

  /// Repeats GET /readyz on the client port until the answer is 200.
  async ready(node, options) {
    const ready = eventually(`${node.name} ready`, async () => (await http(node.client, "/readyz")).status === 200, options);
    const gone = node.exit.then(({ code, signal, error }) => {
      throw new Error(`${node.name} ended before it was ready: ${error?.message ?? code ?? signal}\n${node.log().slice(-2000)}`);
    });
    gone.catch(() => {}); // it will end some day, long after this
    await Promise.race([ready, gone]);
  }

  async allReady(options) {
    await Promise.all(this.nodes.map((node) => this.ready(node, options)));
  }

  /// Restarts `node` as a deploy does, and waits until it serves clients again, also through these balancers.
  async restart(node, balancers = []) {
    assert.deepEqual(await node.term(), { code: 0, signal: null }, `${node.name} exits cleanly`);
    node.start();
    await this.ready(node);
    for (const balancer of balancers) await balancer.sees(node);
  }

  /// JSON of a GET on the admin port. Any status but 200 is an error.
  async admin(node, path) {
    const answer = await http(node.admin, path);
    if (answer.status !== 200) throw new Error(`GET ${path} on ${node.name}: ${answer.status} ${answer.text}`);
    return answer.json;
  }

  /// All rows of a paged list.
  async list(node, path, key) {
    const rows = [];
    let after = "";
    for (let page = 0; page < 1000; page++) {
      const answer = await this.admin(node, `${path}${path.includes("?") ? "&" : "?"}limit=500${after}`);
      rows.push(...answer[key]);
      if (!answer.next) return rows;
      after = `&after=${encodeURIComponent(answer.next)}`;
    }
    throw new Error(`${path} has no last page`);
  }

  /// The node that `via` (any running node) knows as leader, or undefined while there is none.
  async leaderNow(via = this.nodes.find((node) => node.running)) {
    const { leader, nodes } = await this.admin(via, "/v1/cluster");
    const row = nodes.find((each) => each.leader === true || (leader !== null && (each.id === leader || each.name === leader)));
    return row && this.nodes.find((node) => node.name === row.name);
  }

  leader(via) {
    return eventually("a leader", () => this.leaderNow(via));
  }

  async follower() {
    return this.others(await this.leader())[0];
  }

  /// The state hash of each node at one index that all have applied: three equal strings, or an error.
  async stateHashes(nodes = this.nodes) {
    const applied = async () => Promise.all(nodes.map(async (node) => (await this.admin(node, "/v1/cluster")).applied));
    const index = Math.max(...(await applied()));
    await eventually(`all nodes at index ${index}`, async () => Math.min(...(await applied())) >= index);
    const hashes = await Promise.all(nodes.map(async (node) => (await this.admin(node, `/v1/state/hash?index=${index}`)).hash));
    if (typeof hashes[0] !== "string" || new Set(hashes).size !== 1) {
      throw new Error(`state differs at index ${index}: ${nodes.map((node, i) => `${node.name} ${hashes[i]}`).join(", ")}`);
    }
    return hashes;
  }

  /// Lines of logs that hold a secret of the test, and with `trace` also of metrics and answers to operators.
  async leaks() {
    const files = this.nodes.map((node) => node.logFile).filter(existsSync);
    for (const node of this.trace ? this.nodes.filter((node) => node.running) : []) {
      if (!node.log().includes(" TRACE ")) throw new Error(`the log of ${node.name} is not as long as it can be`);
      const answers = join(this.folder, `${node.name}.answers`);
      for (const path of ANSWERS) {
        const { status, text } = await http(node.admin, path);
        if (status !== 200 && status !== 401) throw new Error(`GET ${path}: ${status} ${text}`);
        appendFileSync(answers, text);
      }
      files.push(answers);
    }
    return leaks(files);
  }

  async destroy({ keepLogs = false } = {}) {
    const running = this.nodes.filter((node) => node.child);
    for (const node of running) node.child.kill("SIGKILL");
    await within(PATIENCE, "every node gone", Promise.all(running.map((node) => node.exit)));
    await Promise.all(this.proxies.map((proxy) => proxy.close()));
    if (keepLogs) console.error(`logs and data kept in ${this.folder}`);
    else rmSync(this.folder, { recursive: true, force: true });
  }
}

/// A test body that gets a running cluster, and `step(name, fn)` for subtests whose failure keeps the logs. A missing
/// program skips the rest of the test, because later steps may depend on the one that needed it.
export function withCluster(options, body) {
  return async (t) => {
    const cluster = await Cluster.start(options);
    const cleanups = [];
    let failed = false;
    let missingProgram;
    const watched = (fn) => async (inner) => {
      try {
        return await fn(inner);
      } catch (error) {
        if (error instanceof MissingProgram) {
          missingProgram = error;
          return inner.skip(error.message);
        }
        failed = true;
        throw error;
      }
    };
    const step = (name, fn) => t.test(name, { skip: missingProgram?.message }, watched(fn));
    try {
      await watched(async () => {
        await body({ cluster, t, step, cleanup: (fn) => cleanups.push(fn) });
        const found = await cluster.leaks();
        if (found.length > 0) throw new Error(`a secret is in a log or an answer:\n${found.join("\n")}`);
      })(t);
    } finally {
      closeAll();
      for (const fn of cleanups.reverse()) await fn();
      await cluster.destroy({ keepLogs: failed });
    }
  };
}
