// Nodes that join a running cluster.
import { Node } from "./cluster.mjs";
import { freePort } from "./ports.mjs";

/// Starts a node that joins the running ones, and does not wait for it. `flags` are further settings of its own.
export async function startLearner(cluster, name, flags = {}) {
  const node = new Node(cluster, name, { client: await freePort(), admin: await freePort(), peer: await freePort() });
  const join = cluster.nodes.filter(({ running }) => running).map(({ peer }) => `127.0.0.1:${peer}`);
  Object.assign(node, { advertised: node.peer, join: [], addresses: { join: join.join(), ...flags } });
  cluster.nodes.push(node);
  node.start();
  return node;
}
