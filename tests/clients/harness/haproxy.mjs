// HAProxy in front of a cluster, configured as an operator would: it only asks /readyz.
import { readFileSync, writeFileSync } from "node:fs";
import { connect } from "node:net";
import { join } from "node:path";
import { spawnGuarded } from "./guard.mjs";
import { requireProgram } from "./installed.mjs";
import { freePort } from "./ports.mjs";
import { eventually, within } from "./wait.mjs";

// Pages are also served below /chat/, as in many companies' networks.
const BELOW = "  http-request replace-path ^/chat(/.*) \\1\n";

// `redispatch 1` sends a refused connection to another node at once, instead of waiting for this one.
const config = ({ mode, check, send, alive: { path = "/readyz", status = 200 } }, port, nodes, control) => `
global
  maxconn 8000
  stats socket ${control} mode 600 level admin
defaults
  mode ${mode}
  balance roundrobin
  option redispatch 1
  retries 3
  timeout connect 500ms
  timeout client 1h
  timeout server 1h
  timeout tunnel 1h
frontend clients
  bind 127.0.0.1:${port}
${mode === "http" ? BELOW : ""}  default_backend nodes
backend nodes
  option httpchk GET ${path}
  http-check expect status ${status}
  default-server check ${check}
${nodes.map((node) => `  server ${node.name} 127.0.0.1:${node.client} ${send}`).join("\n")}
`;

/// The file that `scripts/deploy/` offers to operators, with this cluster's addresses. `workerPorts` selects the one for workers.
/// `pem` is a file with a certificate and its key, for HTTPS. With `bySid: false`, the nodes have to proxy most polling clients.
/// `shipped` names another file there, and `edit` changes its text.
function offered({ workerPorts, pem, bySid = true, shipped, edit = (text) => text }, port, nodes, control) {
  shipped ??= `${workerPorts ? "workers-" : ""}haproxy.cfg`;
  const text = edit(readFileSync(new URL(`../../../scripts/deploy/${shipped}`, import.meta.url), "utf8"))
    .replace(/10\.0\.1\.(\d):8080/g, (_, nth) => `127.0.0.1:${workerPorts[nth - 1]}`)
    .replace("global\n", `global\n  stats socket ${control} mode 600\n`)
    .replace("bind :80", `bind 127.0.0.1:${port}${pem ? ` ssl crt ${pem}` : ""}`)
    .replace(/^ +stick match .*\n/m, (line) => (bySid ? line : ""))
    .replaceAll("backend moim", "backend nodes");
  return nodes.reduce((text, node, nth) => text.replace(`${"abc"[nth]} 10.0.0.${nth + 1}:3000`, `${node.name} 127.0.0.1:${node.client}`), text);
}

export class Haproxy {
  /// `check` says how soon a node counts as gone. The default suits tests that stop nodes; on a busy machine it also
  /// removes a node that is only slow. `alive` is the path that is asked and the status that is expected.
  /// `send` is the option of HAProxy with which it says for whom it connects. The mode "offered" takes none of these,
  /// but the options of `offered`.
  static async start(cluster, { mode = "http", check = "inter 200ms fall 1 rise 1", send = "", alive = {}, ...options } = {}) {
    const program = requireProgram("haproxy");
    const haproxy = new Haproxy();
    const port = await freePort();
    haproxy.control = join(cluster.folder, "haproxy.sock");
    const file = join(cluster.folder, "haproxy.cfg");
    const written = mode === "offered" ? offered : config;
    writeFileSync(file, written({ mode, check, send, alive, ...options }, port, cluster.nodes, haproxy.control));
    Object.assign(haproxy, { port, url: `${options.pem ? "https" : "http"}://127.0.0.1:${port}`, predecessors: [] });
    haproxy.logFile = join(cluster.folder, "haproxy.log");
    haproxy.spawn = (...args) => (haproxy.child = spawnGuarded(program, ["-db", "-f", file, ...args], { logFile: haproxy.logFile }));
    haproxy.spawn();
    await eventually("HAProxy sees every node", async () => (await haproxy.up()).length === cluster.nodes.length);
    return haproxy;
  }

  /// Starts a new process, and waits until the old one has stopped listening. The old one keeps its connections.
  async reload() {
    const stops = () => readFileSync(this.logFile, "utf8").split("Proxy clients stopped").length;
    const [old, before] = [this.child, stops()];
    this.predecessors.push(old);
    this.spawn("-sf", String(old.pid));
    await eventually("the old HAProxy stops listening", () => stops() > before);
  }

  /// `[name, value]` of one column of the statistics, for each node.
  async #statistic(column) {
    const rows = (await this.ask("show stat")).split("\n").map((line) => line.split(","));
    return rows.filter((row) => row[0] === "nodes" && row[1] !== "BACKEND").map((row) => [row[1], row[rows[0].indexOf(column)]]);
  }

  /// Names of the nodes to which it sends clients now.
  async up() {
    return (await this.#statistic("status")).filter(([, status]) => status?.startsWith("UP")).map(([name]) => name);
  }

  /// Name of the server that has this IP address, if there is one.
  async serverAt(host) {
    return (await this.#statistic("addr")).find(([, address]) => address.startsWith(`${host}:`))?.[0];
  }

  /// Number of health checks that these nodes have failed.
  async failedChecks(nodes) {
    const failures = new Map(await this.#statistic("chkfail"));
    return nodes.reduce((sum, { name }) => sum + Number(failures.get(name)), 0);
  }

  async sees(node) {
    await eventually(`HAProxy sees ${node.name}`, async () => (await this.up()).includes(node.name));
  }

  /// Waits until the node has had as many further health checks as `rise` says, and has passed them.
  async checksAgain(node) {
    const refusal = (await this.ask(`set server nodes/${node.name} health down`)).trim();
    if (refusal) throw new Error(refusal);
    await this.sees(node);
  }

  ask(command) {
    return within(2000, `HAProxy's answer to "${command}"`, new Promise((resolve, reject) => {
      let text = "";
      const socket = connect(this.control, () => socket.write(command + "\n"));
      socket.on("data", (data) => (text += data));
      socket.on("error", reject);
      socket.on("end", () => resolve(text.replace(/^# /, "")));
    }));
  }

  async close() {
    const children = [...this.predecessors, this.child];
    for (const child of children) child.kill("SIGKILL");
    await Promise.all(children.map((child) => child.exit));
  }
}
