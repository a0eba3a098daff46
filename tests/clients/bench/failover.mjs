// Measures how long the clients of the other nodes wait when a node is killed.
//
//   node bench/failover.mjs [--kill leader|follower] [--times 50] [--clients 60] [--rate 300]
//
// Three nodes have encrypted links. The clients are spread over them, and send `rate` messages a second. The gap of a kill is
// the longest time that one of these messages waited for its ack on a node that lived on. MOIM_BIN names the moim to measure.
import { parseArgs } from "node:util";
import { Client } from "../harness/client.mjs";
import { Cluster } from "../harness/cluster.mjs";
import { eventually, sleep } from "../harness/wait.mjs";
import { print } from "./common.mjs";

/// Time that the messages get after a kill. It is longer than an election without a failover.
const AFTER = 1500;

const number = (given) => ({ type: "string", default: given });
const { values } = parseArgs({
  options: {
    kill: { type: "string", default: "leader" },
    times: number("50"),
    clients: number("60"),
    rate: number("300"),
  },
});
const cluster = await Cluster.start({ encrypted: true });
const members = await Promise.all(
  Array.from({ length: Number(values.clients) }, async (_, n) => {
    const [node, room] = [cluster.nodes[n % 3], `room-${n % 10}`];
    const client = await Client.ready(node.url, { user: `user-${n}` });
    await client.ok("join", room);
    // The record of a test's client would grow with every message.
    client.socket.offAny();
    return { node, room, socket: client.socket };
  }),
);

let [victim, longest, failed, isOver] = [undefined, 0, 0, false];
const talking = (async () => {
  for (let [said, due] = [0, performance.now()]; !isOver; said++, due += 1000 / Number(values.rate)) {
    if (due > performance.now()) await sleep(due - performance.now());
    const [{ node, room, socket }, sent] = [members[said % members.length], performance.now()];
    const counts = () => victim !== undefined && node !== victim;
    if (!socket.connected) continue;
    socket.emit("message", { room, text: `${said}` }, ({ ok }) => {
      if (counts()) [longest, failed] = [Math.max(longest, performance.now() - sent), failed + Number(!ok)];
    });
  }
})();

const gaps = [];
while (gaps.length < Number(values.times)) {
  await sleep(200);
  const node = values.kill === "leader" ? await cluster.leader() : await cluster.follower();
  [victim, longest] = [node, 0];
  await node.kill9();
  await sleep(AFTER);
  gaps.push(Math.round(longest));
  console.error(`${node.name} killed: ${gaps.at(-1)} ms`);
  victim = undefined;
  node.start();
  await cluster.ready(node);
  await eventually("all clients are back", () => members.every(({ socket }) => socket.connected));
}
isOver = true;
await talking;
await cluster.destroy();
gaps.sort((a, b) => a - b);
const at = (share) => gaps[Math.ceil(share * gaps.length) - 1];
print({ kills: gaps.length, gap_p50_ms: at(0.5), gap_p90_ms: at(0.9), gap_p99_ms: at(0.99), refused: failed });
process.exit(0);
