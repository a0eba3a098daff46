// Upgrades in place, as an operator asks for them.
import assert from "node:assert/strict";
import { http } from "./http.mjs";
import { eventually } from "./wait.mjs";

export const ask = (node) => http(node.admin, `/v1/nodes/${node.name}/upgrade`, { method: "POST" });

/// Upgrades `node` in place, as soon as the cluster can do without it. Returns the numbers of connections that were kept
/// and closed, when those that have to reconnect have left.
export async function upgrade(node) {
  const row = async () => (await http(node.admin, "/v1/cluster")).json.nodes.find(({ name }) => name === node.name);
  const { incarnation } = await row();
  const begins = async () => {
    // The answer may be lost, because the process that gives it is replaced.
    const { status, text } = await ask(node).catch(() => ({ status: 200 }));
    assert.ok(status === 200 || /ready|drained or restarted|too slow/.test(text), text);
    return status === 200;
  };
  await eventually(`${node.name} can be upgraded`, begins, { every: 100 });
  const over = async () => {
    const now = await row();
    return now.incarnation > incarnation && !now.upgraded?.leaving && now.upgraded;
  };
  const { kept, closed, silence_ms } = await eventually(`${node.name} is upgraded`, over, { every: 50 });
  console.log(`${node.name}: ${kept} connections kept, ${closed} closed, silent for ${silence_ms} ms`);
  return [kept, closed];
}

/// Returns a function that waits until the node has logged a text since now.
export function logOf(node) {
  const before = node.log().length;
  return (text) => eventually(text, () => node.log().slice(before).includes(text), { every: 1 });
}
export const AT_REST = "waiting until the answers to all clients are written";
/// The beginning that this line has in all releases.
export const LEFT = "upgrading in place: the new ";

/// Fails if the client was ever disconnected.
export const stayed = (client) => assert.deepEqual([client.outages, client.readies.length, client.finals], [[], 1, []], client.user);
