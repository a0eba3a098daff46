// A cluster with one node on each host. Links are encrypted, and all timeouts have their defaults.
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { BIN, Cluster } from "../harness/cluster.mjs";
import { secret } from "../harness/secrets.mjs";
import { newSecret } from "../harness/tokens.mjs";
import { eventually } from "../harness/wait.mjs";
import { attempt, compile, run } from "./command.mjs";
import { Host, REFUSED } from "./host.mjs";
import { ROUTER, attach, createRouter, removeFilters } from "./network.mjs";

const SETTINGS = {
  auth: "open",
  "cluster-secret-file": "/run/cluster.secret",
  "admin-tokens-file": "/run/operators",
  "trusted-proxies": [ROUTER],
  // The last check looks for every message in the history.
  "history.size": 20_000,
  "history.bytes": "32MiB",
};
const TOKEN_FILE = "/run/admin.token";
const HOSTS_FILE = "/run/hosts";

export class HostCluster extends Cluster {
  /// The hosts of `nodes`, and those of clones.
  hosts = [];

  /// With `byName`, the nodes know each other by their hosts' names.
  static async start({ folder, nodes = 3, byName = false, settings = {} }) {
    const cluster = Object.assign(new HostCluster(), { folder, byName, settings, nodes: [] });
    await createRouter();
    await cluster.makeSecrets();
    cluster.slowSyncLibrary = await compile("slow_sync.c", join(folder, "slow_sync.so"), "-shared", "-fPIC");
    while (cluster.nodes.length < nodes) cluster.nodes.push(await cluster.addHost());
    cluster.publishNames();
    if (byName) await run("mount", ["--bind", HOSTS_FILE, "/etc/hosts"]);
    for (const node of cluster.nodes) node.start();
    await cluster.allReady();
    return cluster;
  }

  async makeSecrets() {
    const [token, operator] = (await run(BIN, ["token", "admin", "--role", "operate", "--name", "test"])).split("\n");
    this.adminToken = secret(token);
    const files = {
      [TOKEN_FILE]: token,
      [SETTINGS["admin-tokens-file"]]: operator,
      [SETTINGS["cluster-secret-file"]]: newSecret(),
    };
    for (const [file, text] of Object.entries(files)) writeFileSync(file, text, { mode: 0o600 });
  }

  async addHost() {
    const host = new Host(this, this.hosts.length + 1);
    this.hosts.push(host);
    await attach(host);
    return host;
  }

  publishNames() {
    writeFileSync(
      HOSTS_FILE,
      this.hosts.map(({ address, hostname }) => `${address} ${hostname}\n`).join("") + "127.0.0.1 localhost\n",
    );
  }

  settingsOf(host) {
    const advertised = ({ hostname, address, peer }) => `${this.byName ? hostname : address}:${peer}`;
    return {
      ...SETTINGS,
      ...this.settings,
      name: host.name,
      data: host.data,
      client: `${host.address}:${host.client}`,
      admin: `${host.adminAddress}:${host.admin}`,
      peer: `${host.address}:${host.peer}`,
      "advertise-peer": advertised(host),
      join: this.nodes.map(advertised),
      expect: this.nodes.length,
    };
  }

  /// Waits until the node is ready, or has refused to run.
  ready(node) {
    return eventually(`${node.name} is ready`, () => node.hasRefused || node.isReady(), { every: 100 });
  }

  async admin(node, path) {
    const { status, text, json } = await node.request(path);
    assert.equal(status, 200, `GET ${path} on ${node.name}: ${text}`);
    return json;
  }

  /// Runs an operator's command against these nodes.
  command(nodes, ...args) {
    const admins = nodes.map(({ adminAddress, admin }) => `${adminAddress}:${admin}`);
    return attempt(BIN, [...args, "--admin", admins.join(), "--admin-token-file", TOKEN_FILE]);
  }

  tryRollingRestart(...options) {
    return this.command(this.nodes, "rolling-restart", "--restart", "kill -TERM $(cat /run/{name}.pid)", ...options);
  }

  /// Runs a rolling restart as soon as it agrees to begin. It refuses while a node responds slowly, as on a busy machine.
  rollingRestart(...options) {
    return eventually(
      "the rolling restart begins",
      async () => {
        const result = await this.tryRollingRestart(...options);
        assert.notEqual(result.code, REFUSED, result.stderr);
        return result;
      },
      { every: 500 },
    );
  }

  /// Mends the network and the disks, and resumes or starts each node that has not refused to run.
  async heal() {
    await removeFilters();
    for (const node of this.nodes) {
      node.setSyncDelay(0);
      if (node.running) node.cont();
      else if (!node.hasRefused) node.start();
    }
  }
}
