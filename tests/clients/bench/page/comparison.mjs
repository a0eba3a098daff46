// Compares the throughput and the costs of moim with those of `peer/node_chat.mjs`, under the clients of `moim bench`.
import { median } from "../common.mjs";
import { NODE_CHAT } from "../peer/node_cluster.mjs";
import { warmUp } from "../peer/scenarios.mjs";
import { withStack } from "../peer/stack.mjs";
import { comparisonRow, count } from "./markdown.mjs";

const STEADY_RATE = 1000;
const RAMP_START_RATE = 2000;
const SMALL_ROOMS = "ramp --rooms 200 --members 5 --p99-ms 250";

const LOAD_ROWS = {
  "Messages/s to 200 rooms of 5, p99 within 250 ms": ({ highestRates }) => median(highestRates),
  [`Delivery p99 at ${count(STEADY_RATE)} messages/s (ms)`]: ({ steady }) => steady[`at_${STEADY_RATE}_p99_ms`],
  "Joins and leaves/s": ({ joins }) => joins.requests_per_second,
  "CPU per join or leave, all processes (µs)": ({ joins }) => joins.cpu_seconds_per_1000_requests * 1000,
  "CPU per join or leave, busiest process (µs)": ({ joins }) =>
    joins.cpu_seconds_per_1000_requests * 1000 * joins.busiest_share,
};

async function measureLoad(stack, { seconds, stepSeconds, steps, ramps }) {
  await warmUp(stack);
  const steady = await stack.bench(`${SMALL_ROOMS} --rate ${STEADY_RATE} --steps 1 --seconds ${seconds}`);
  await stack.bench(`rooms --seconds ${stepSeconds}`); // A warm-up.
  const joins = await stack.bench(`rooms --seconds ${seconds}`);
  // The ramps come last, because they end by overloading the servers. There are several, so that no single step decides.
  const ramp = `${SMALL_ROOMS} --rate ${RAMP_START_RATE} --steps ${steps} --seconds ${stepSeconds}`;
  const highestRates = [];
  while (highestRates.length < ramps) highestRates.push((await stack.bench(ramp)).sustained_messages_per_second);
  return { steady, joins, highestRates };
}

export const comparison = {
  title: "Comparison with Node.js and Redis",
  summary: "throughput and joins, beside Node.js with Redis Streams",
  programs: ["redis-server"],
  full: { history: 1_000_000, seconds: 10, stepSeconds: 5, steps: 30, ramps: 3, openFiles: 2000 },
  quick: { history: 10_000, seconds: 1, stepSeconds: 1, steps: 2, ramps: 1, openFiles: 2000 },
  header: () => ["", "moim", "Node.js with Redis Streams", "Ratio"],
  async run(sizes, addRow) {
    const measure = (stack) => measureLoad(stack, sizes);
    const sides = [
      await withStack({ name: "moim", history: sizes.history }, measure),
      await withStack({ name: "node", command: NODE_CHAT }, measure),
    ];
    for (const [label, select] of Object.entries(LOAD_ROWS)) addRow(...comparisonRow(label, sides.map(select)));
  },
};
