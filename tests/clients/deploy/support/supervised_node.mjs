// A node as a machine runs it: with a settings file, a program that a deploy replaces, and a supervisor that starts it again.
import { rmSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { Node } from "../../harness/cluster.mjs";
import { spawnGuarded } from "../../harness/guard.mjs";

/// Delay between the end of a process and the next start, like systemd's `RestartSec`.
const RESTART_DELAY_MS = 100;

export class SupervisedNode extends Node {
  /// The supervisor starts the node again only while this is true.
  supervised = true;
  settings = {};

  constructor({ cluster, name, client, admin, peer }) {
    super(cluster, name, { client, admin, peer });
    this.bin = join(cluster.folder, `${name}.program`);
    this.settingsFile = join(cluster.folder, `${name}.toml`);
    this.pidFile = join(cluster.folder, `${name}.pid`);
  }

  /// Replaces the program on disk. The running process is not affected.
  install(program) {
    rmSync(this.bin, { force: true });
    symlinkSync(program, this.bin);
  }

  /// Writes the settings file with these changes. The value `undefined` removes a setting.
  configure(changes) {
    this.settings = { ...this.settings, ...changes };
    const entries = Object.entries(this.settings).filter(([, value]) => value !== undefined);
    writeFileSync(this.settingsFile, entries.map(([key, value]) => `${key} = ${JSON.stringify(value)}\n`).join(""));
  }

  start() {
    this.child = spawnGuarded(this.bin, ["serve", "--config", this.settingsFile], { env: {}, logFile: this.logFile });
    writeFileSync(this.pidFile, `${this.pid}\n`);
    this.exit.then(() => setTimeout(() => this.supervised && this.resume(), RESTART_DELAY_MS));
  }

  /// Resumes the supervision, and starts the node if it is down.
  resume() {
    this.supervised = true;
    if (!this.running) this.start();
  }

  /// Kills the node, which stays down until `resume`.
  loseMachine() {
    this.supervised = false;
    return this.kill9();
  }
}
