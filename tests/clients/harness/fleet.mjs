// Machines that come and go, as an orchestrator sees them: it starts nodes, polls /readyz, and sends signals.
import assert from "node:assert/strict";
import { Node } from "./cluster.mjs";
import { Haproxy } from "./haproxy.mjs";
import { http } from "./http.mjs";
import { freePort } from "./ports.mjs";
import { eventually } from "./wait.mjs";

export const TAKE_VOTES = { "node-take-votes": true, "history-grace": "1d" };
export const HEALTH_CHECK = "inter 500ms fall 2 rise 1";

export const namesOf = (nodes) => nodes.map(({ name }) => name).sort();

export class Fleet {
  constructor(cluster, balancer) {
    Object.assign(this, { cluster, balancer });
  }

  get running() {
    return this.cluster.nodes.filter((node) => node.running);
  }

  /// Starts HAProxy, which gets each node that `launch` starts. Returns its URL.
  async startBalancer(cleanup) {
    this.balancer = await Haproxy.start(this.cluster, { check: HEALTH_CHECK });
    cleanup(() => this.balancer.close());
    return this.balancer.url;
  }

  /// Prepares a node with a new name, new ports and an empty disk. It joins the nodes that run now.
  async create(flags = TAKE_VOTES) {
    const { cluster } = this;
    const ports = { client: await freePort(), admin: await freePort(), peer: await freePort() };
    const node = new Node(cluster, `node${cluster.nodes.length + 1}`, ports);
    const join = this.running.map(({ advertised }) => `127.0.0.1:${advertised}`).join();
    Object.assign(node, { join: [], addresses: { join, ...flags } });
    cluster.nodes.push(node);
    node.advertised = cluster.proxies.length > 0 ? await cluster.peerProxy(node) : node.peer;
    return node;
  }

  /// Starts `count` new nodes, and returns them as soon as each has responded with 200 once.
  async launch(count, flags, wait) {
    const nodes = [];
    while (nodes.length < count) nodes.push(await this.create(flags));
    for (const node of nodes) node.start();
    await Promise.all(nodes.map((node) => this.#putInService(node, wait)));
    return nodes;
  }

  async #putInService(node, wait) {
    await this.cluster.ready(node, wait);
    if (!this.balancer) return;
    const server = `nodes/${node.name}`;
    const add = `add server ${server} 127.0.0.1:${node.client} check ${HEALTH_CHECK}`;
    for (const command of [add, `enable health ${server}`, `enable server ${server}`]) await this.balancer.ask(command);
    await this.balancer.sees(node);
  }

  /// Sends SIGTERM to all of these nodes at once, and waits until each has exited cleanly.
  async terminate(nodes) {
    const exits = await Promise.all(nodes.map((node) => node.term()));
    for (const exit of exits) assert.deepEqual(exit, { code: 0, signal: null });
  }

  /// Names of the members with this role, as `via` knows them.
  async members(role, via = this.running[0]) {
    const { nodes } = await this.cluster.admin(via, "/v1/nodes");
    return namesOf(nodes.filter((node) => node.role === role));
  }

  /// Waits until exactly these nodes vote.
  hasVoters(nodes, via = nodes[0]) {
    return eventually(`the voters are ${namesOf(nodes)}`, async () => {
      assert.deepEqual(await this.members("voter", via), namesOf(nodes));
      return true;
    });
  }

  /// The reasons why a node is not ready, once they match `pattern`.
  isUnready(node, pattern) {
    return eventually(`${node.name} is not ready because of ${pattern}`, async () => {
      const { nodes } = await this.cluster.admin(node, "/v1/cluster");
      const { why } = nodes.find(({ name }) => name === node.name);
      assert.match(why.join("\n"), pattern);
      return why;
    });
  }

  /// Waits until a write through this node is committed.
  takesWrites(node) {
    const write = () => http(node.admin, "/v1/users/probe/join", { method: "POST", body: { room: "probe" } });
    return eventually(`${node.name} takes a write`, async () => (await write()).status === 200);
  }
}
