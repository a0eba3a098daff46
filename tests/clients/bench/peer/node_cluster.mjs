// Three processes of `node_chat.mjs` in a `Cluster`, so that they are balanced, restarted and killed by the same code as moim's nodes.
import { fileURLToPath } from "node:url";
import { Node } from "../../harness/cluster.mjs";
import { spawnGuarded } from "../../harness/guard.mjs";

/** The peer's command, to which its port and the URL of Redis are appended. */
export const NODE_CHAT = [process.execPath, fileURLToPath(new URL("node_chat.mjs", import.meta.url))];

class NodeChatServer extends Node {
  start() {
    const [program, script] = NODE_CHAT;
    const args = [script, "--drain-window", this.drainWindowMs, this.client, this.redisUrl];
    this.child = spawnGuarded(program, args, { logFile: this.logFile });
  }
}

/** Replaces the nodes of a cluster that has not started yet. */
export function useNodeChat(cluster, { redisUrl, drainWindowMs }) {
  cluster.nodes = cluster.nodes.map(({ name, client }) =>
    Object.assign(new NodeChatServer(cluster, name, { client }), { redisUrl, drainWindowMs }),
  );
}
