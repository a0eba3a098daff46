// A production-like cluster of three supervised nodes: tokens for clients and operators, TLS on the admin and peer ports, and
// HAProxy with the file of `scripts/deploy/`.
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { get } from "node:https";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { moim } from "../../harness/cli.mjs";
import { BIN, withCluster } from "../../harness/cluster.mjs";
import { Haproxy } from "../../harness/haproxy.mjs";
import { requireProgram } from "../../harness/installed.mjs";
import { unpack } from "../../harness/releases.mjs";
import { secret } from "../../harness/secrets.mjs";
import { PATIENCE, eventually } from "../../harness/wait.mjs";
import { Authority } from "./certificates.mjs";
import { Command } from "./command.mjs";
import { Services } from "./services.mjs";
import { SupervisedNode } from "./supervised_node.mjs";
import { Traffic } from "./traffic.mjs";

export const RESTART = "by restart";
export const IN_PLACE = "in place";
export const METHODS = [RESTART, IN_PLACE];

export const address = (port) => `127.0.0.1:${port}`;

class Deployment {
  commands = [];

  constructor(cluster, services) {
    cluster.nodes = cluster.nodes.map((node) => new SupervisedNode(node));
    Object.assign(this, { cluster, services, nodes: cluster.nodes, folder: cluster.folder });
    this.authority = new Authority(this.folder, "authority");
  }

  file(name) {
    return join(this.folder, name);
  }

  /// Starts the nodes, and waits until they are healthy. `settings(node)` overrides their usual settings.
  async start({ release, settings = () => ({}) }) {
    const [token, operator] = (await moim(["token", "admin", "--role", "operate"])).split("\n");
    this.adminToken = secret(token);
    writeFileSync(this.file("admin.token"), token, { mode: 0o600 });
    writeFileSync(this.file("operators"), operator, { mode: 0o600 });
    this.initialProgram = release ? unpack(release, this.folder) : BIN;
    for (const node of this.nodes) {
      node.install(this.initialProgram);
      node.configure({ ...this.usualSettings(node), ...(await settings(node, this)) });
      node.start();
    }
    await this.cluster.allReady();
    await this.healthy();
  }

  usualSettings(node) {
    return {
      name: node.name,
      data: node.data,
      client: address(node.client),
      admin: address(node.admin),
      peer: address(node.peer),
      join: this.cluster.join,
      expect: this.nodes.length,
      "cluster-secret-file": [this.cluster.settings["cluster-secret-file"]],
      "admin-tokens-file": this.file("operators"),
      "trusted-proxies": ["127.0.0.1"],
      "drain.delay": "300ms",
      "drain.window": "1s",
      "peer-tls.ca": this.authority.cert,
      ...this.authority.issue(node, "peer-tls"),
      ...this.authority.issue(node, "admin-tls"),
      ...this.services.settings,
    };
  }

  /// Changes the settings file of every node. `changes` is an object, or a function of the node that returns one.
  async configure(changes) {
    for (const node of this.nodes) node.configure(typeof changes === "function" ? await changes(node) : changes);
  }

  /// Arguments with which a command reaches the admin ports, as the settings files describe them.
  get adminArgs() {
    const urls = this.nodes.map(({ settings }) => `${settings["admin-tls.cert"] ? "https://" : ""}${settings.admin}`);
    return ["--admin", urls.join(), "--admin-token-file", this.file("admin.token"), "--admin-ca", this.authority.cert];
  }

  /// Starts `moim ARGS`.
  run(args, adminArgs = this.adminArgs) {
    const command = new Command([...args, ...adminArgs], this.file(`command${this.commands.length + 1}`));
    this.commands.push(command);
    return command;
  }

  /// Starts `moim rolling-restart` with one of `METHODS`.
  deploy(method, { flags = [], restart = `kill -TERM $(cat ${this.file("{name}.pid")})`, adminArgs } = {}) {
    return this.run(
      ["rolling-restart", ...(method === IN_PLACE ? ["--in-place"] : ["--restart", restart]), ...flags],
      adminArgs,
    );
  }

  healthy() {
    return eventually(
      "every node is healthy",
      () => moim(["status", "--check-all", ...this.adminArgs]).then(() => true),
      { every: 100 },
    );
  }

  /// Status and text of a GET on a node's admin port.
  async get(node, path) {
    const options = { ca: readFileSync(this.authority.cert), agent: false, signal: AbortSignal.timeout(PATIENCE) };
    const request = get(`https://${node.settings.admin}${path}`, {
      ...options,
      headers: { authorization: `Bearer ${this.adminToken}` },
    });
    const [response] = await once(request, "response");
    return { status: response.statusCode, text: await text(response) };
  }

  /// The row of `node` in `GET /v1/cluster`, as `via` reports it.
  async row(node, via = node) {
    const { nodes } = JSON.parse((await this.get(via, "/v1/cluster")).text);
    return nodes.find(({ name }) => name === node.settings.name);
  }

  /// A map from each running node to its own row. Waits for nodes that are starting.
  rows() {
    const read = () =>
      Promise.all(this.nodes.filter((node) => node.supervised).map(async (node) => [node, await this.row(node)]));
    return eventually("the rows of the running nodes", async () => new Map(await read()));
  }

  /// The running nodes that were neither restarted nor upgraded since `rows` returned `before`.
  async untouchedSince(before) {
    return [...(await this.rows())]
      .filter(([node, row]) => row?.incarnation === before.get(node).incarnation)
      .map(([node]) => node);
  }

  /// Restarts a node without the command, and waits until it is back in the cluster. It need not be ready.
  async restartByHand(node) {
    const [other] = this.cluster.others(node);
    const { incarnation } = await this.row(node, other);
    await node.term();
    await eventually(`${node.name} is back`, async () => (await this.row(node, other)).incarnation > incarnation);
  }

  named(name) {
    return this.nodes.find((node) => node.name === name);
  }

  async close() {
    for (const node of this.nodes) node.supervised = false;
    for (const { child } of this.commands) child.kill("SIGKILL");
    await this.services.close();
  }
}

/// A test body that gets a running `deployment`, its `services` and its `traffic`. `clients: false` leaves the traffic to the test.
/// `release` names the released version with which the nodes start. `auth`, `backend` and `customize` are options of
/// `Services`. `residents` is the number of clients that stay.
export function withDeployment({ clients = true, ...options }, body) {
  return withCluster({ start: false, encrypted: true }, async (given) => {
    const { cluster, cleanup } = given;
    for (const program of ["openssl", "haproxy"]) requireProgram(program);
    const services = await Services.start(cluster.folder, options);
    const deployment = new Deployment(cluster, services);
    cleanup(() => deployment.close());
    await deployment.start(options);
    const balancer = await Haproxy.start(cluster, { mode: "offered", bySid: false });
    cleanup(() => balancer.close());
    const traffic = new Traffic(balancer.url, services, deployment.nodes[0].settings.path);
    try {
      if (clients) await traffic.start(cluster.nodes, options.residents);
      await body({ ...given, deployment, services, traffic });
    } finally {
      traffic.stop();
    }
  });
}
