// A machine with one node: its disk, and a supervisor that restarts the node as moim.service does.
import { cpSync, mkdirSync, readdirSync, readFileSync, rmSync, truncateSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { Node } from "../harness/cluster.mjs";
import { spawnGuarded } from "../harness/guard.mjs";
import { http } from "../harness/http.mjs";
import { eventually } from "../harness/wait.mjs";

export const PORTS = { client: 3000, admin: 3100, peer: 3200 };
/// Exit code of a node that needs its operator, and of a command that refuses to begin.
export const REFUSED = 3;
const RESTART_DELAY = 1000;

export class Host extends Node {
  /// Exit codes and signals with which the node has ended.
  exits = [];

  constructor(cluster, number) {
    super(cluster, `node${number}`, PORTS);
    this.hostname = this.name;
    this.address = `10.0.0.${number}`;
    this.adminAddress = `10.0.1.${number}`;
    // The disk is in memory, so that only a fault makes it slow.
    this.disk = `/run/${this.hostname}`;
    this.data = join(this.disk, "data");
    this.syncDelayFile = `${this.disk}.sync-delay`;
    mkdirSync(this.disk);
    writeFileSync(this.syncDelayFile, "");
  }

  get hasRefused() {
    return !this.running && this.exits.at(-1) === REFUSED;
  }

  start() {
    clearTimeout(this.restartTimer);
    const config = join(this.cluster.folder, `${this.hostname}.toml`);
    writeFileSync(
      config,
      Object.entries(this.cluster.settingsOf(this))
        .map(([key, value]) => `${key} = ${JSON.stringify(value)}\n`)
        .join(""),
    );
    const env = {
      PATH: process.env.PATH,
      LD_PRELOAD: this.cluster.slowSyncLibrary,
      SLOW_SYNC_FILE: this.syncDelayFile,
    };
    this.url = `http://${this.address}:${this.client}`;
    this.child = spawnGuarded("nsenter", [`--net=/run/netns/${this.hostname}`, this.bin, "serve", "--config", config], {
      env,
      logFile: this.logFile,
    });
    writeFileSync(`/run/${this.hostname}.pid`, String(this.pid));
    this.exit.then(({ code, signal }) => {
      this.exits.push(code ?? signal);
      if (code !== REFUSED) this.restartTimer = setTimeout(() => this.start(), RESTART_DELAY);
    });
  }

  /// Kills the node, which stays down until `start`. After `kill9` the supervisor restarts it.
  async halt() {
    await this.kill9();
    clearTimeout(this.restartTimer);
  }

  setSyncDelay(ms) {
    truncateSync(this.syncDelayFile, ms);
  }

  /// Copies the disk at one instant, as a snapshot of a volume does. Returns the copy's path.
  async snapshot() {
    const [copy, threads] = [`${this.disk}.snapshot`, `/proc/${this.pid}/task`];
    const isStopped = (thread) => readFileSync(join(threads, thread, "stat"), "utf8").includes(") T ");
    this.stop();
    await eventually(`${this.name} is stopped`, () => readdirSync(threads).every(isStopped), { every: 1 });
    cpSync(this.disk, copy, { recursive: true });
    this.cont();
    return copy;
  }

  /// Replaces the disk, or one folder of it, by that of a snapshot.
  restore(snapshot, folder = ".") {
    rmSync(join(this.disk, folder), { recursive: true });
    cpSync(join(snapshot, folder), join(this.disk, folder), { recursive: true });
  }

  /// A request to the admin port.
  request(path, options) {
    return http(this.admin, path, {
      host: this.adminAddress,
      headers: { authorization: `Bearer ${this.cluster.adminToken}` },
      ...options,
    });
  }

  async isReady() {
    return (await this.request("/readyz")).status === 200;
  }
}
