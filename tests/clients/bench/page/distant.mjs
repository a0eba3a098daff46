// Measures the median ack time between distant nodes, in round trips. The peer's "leader" is its process beside Redis.
import { measureAcks } from "../peer/ack_latency.mjs";
import { NODE_CHAT } from "../peer/node_cluster.mjs";
import { warmUp } from "../peer/scenarios.mjs";
import { withStack } from "../peer/stack.mjs";

const ROUND_TRIP_MS = 40;

export const distant = {
  title: "Distant nodes",
  summary: `ack times with a round trip of ${ROUND_TRIP_MS} ms between the nodes`,
  programs: ["redis-server", "cc"],
  full: { seconds: 6 },
  quick: { seconds: 1 },
  header: () => [`Median ack in round trips of ${ROUND_TRIP_MS} ms`, "moim", "Node.js with Redis Streams"],
  async run({ seconds }, addRow) {
    const sides = [];
    for (const options of [{ name: "moim" }, { name: "node", command: NODE_CHAT }]) {
      const measure = (stack) => warmUp(stack).then(() => measureAcks(stack, seconds));
      sides.push(await withStack({ ...options, roundTrip: ROUND_TRIP_MS }, measure));
    }
    for (const server of ["the leader", "a follower"]) {
      const cells = sides.map((side) => side[`ack under load at ${server}, p50, round trips`].toFixed(2));
      addRow(`Client on ${server}`, ...cells);
    }
  },
};
