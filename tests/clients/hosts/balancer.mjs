// A balancer with its file of `scripts/deploy/`, in which the list of nodes is replaced. It does not route by the sid, so that faults
// also hit proxied clients.
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { spawnGuarded } from "../harness/guard.mjs";
import { http } from "../harness/http.mjs";
import { requireProgram } from "../harness/installed.mjs";
import { mainConfig } from "../harness/nginx.mjs";
import { eventually } from "../harness/wait.mjs";
import { ROUTER } from "./network.mjs";

export const BALANCER_URL = `http://${ROUTER}:80`;
/// Settings of the nodes, which decide when a client itself detects a dead connection.
export const PINGS = {
  default: {},
  // nginx.conf and the Caddyfile recommend these.
  short: { "ping.interval": "3s", "ping.timeout": "5s" },
  // These outlast a trial, so a client moves only if its node or the balancer disconnects it.
  never: { "ping.interval": "5m", "ping.timeout": "5m" },
};

const shipped = (name) => readFileSync(new URL(`../../../scripts/deploy/${name}`, import.meta.url), "utf8");

/// Replaces each block of `server` lines by one for each node, with the options of the last line.
function withServers(text, nodes, server) {
  return text.replace(/(?:^ +server .*:3000(.*)\n)+/gm, (_, options) =>
    nodes.map((node) => `  server ${server(node)}:3000${options}\n`).join(""),
  );
}

/// For each balancer, a function that writes its files and returns its arguments.
export const BALANCERS = {
  haproxy({ nodes }, write, previous) {
    const unrouted = shipped("haproxy.cfg").replace(/^ +stick match .*\n/m, "");
    const config = withServers(unrouted, nodes, ({ name, address }) => `${name} ${address}`);
    return [
      "-db",
      "-n",
      "4000",
      "-f",
      write("haproxy.cfg", config),
      ...(previous ? ["-sf", String(previous.pid)] : []),
    ];
  },
  nginx({ nodes, folder, settings }, write, previous) {
    let site = withServers(shipped("nginx.conf"), nodes, ({ address }) => address);
    if (settings === PINGS.short) site = site.replace(/^( +proxy_read_timeout) \w+/m, "$1 5s");
    const config = write("nginx.conf", mainConfig(folder, write("site.conf", site)));
    return ["-c", config, "-e", join(folder, "nginx.log"), ...(previous ? ["-s", "reload"] : [])];
  },
  caddy({ nodes }, write, previous) {
    const config = shipped("Caddyfile")
      .replace(/^chat\.example/m, BALANCER_URL)
      .replace(/( 10\.0\.0\.\d:3000){3}/, nodes.map(({ address }) => ` ${address}:3000`).join(""));
    return [previous ? "reload" : "run", "--adapter", "caddyfile", "--config", write("Caddyfile", config)];
  },
};

export class Balancer {
  static async start(name, cluster) {
    const balancer = Object.assign(new Balancer(), { name, cluster });
    balancer.reload();
    await eventually(`${name} responds`, async () => (await http(80, "/livez", { host: ROUTER })).status === 200);
    return balancer;
  }

  /// Gives the balancer the present addresses of the nodes.
  reload() {
    const { folder } = this.cluster;
    const write = (name, text) => {
      writeFileSync(join(folder, name), text);
      return join(folder, name);
    };
    const args = BALANCERS[this.name](this.cluster, write, this.child);
    this.child = spawnGuarded(requireProgram(this.name), args, {
      env: { HOME: folder },
      logFile: join(folder, `${this.name}.log`),
    });
  }
}
