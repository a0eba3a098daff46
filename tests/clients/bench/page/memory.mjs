// Compares the memory of moim with that of `peer/node_chat.mjs`, under clients that are fresh and then have been used.
import { http } from "../../harness/http.mjs";
import { PATIENCE } from "../../harness/wait.mjs";
import { NODE_CHAT } from "../peer/node_cluster.mjs";
import { withStack } from "../peer/stack.mjs";
import { join, readHistory, receiveMessages, replay } from "../used/chat_steps.mjs";
import { measureUse } from "../used/crowd.mjs";
import { comparisonRow, count } from "./markdown.mjs";

/** The page follows the replay, so that the same connection has carried both. */
const STEPS = { join, receiveMessages, replay, readHistory };

const ROWS = {
  "Total with fresh clients (MiB)": (rows) => rows[0].totalMib,
  "Total with used clients (MiB)": (rows) => rows.at(-1).totalMib,
  "Growth per fresh client (KiB)": (rows) => rows[0].kibPerClient,
  "Growth per used client (KiB)": (rows) => rows.at(-1).kibPerClient,
};

function measureStack({ urls, processes, redis }, clients) {
  const ports = urls.map((url) => Number(new URL(url).port));
  const collectGarbage = () => Promise.all(ports.map((port) => http(port, "/collect-garbage", { timeout: PATIENCE })));
  return measureUse({ ports, processes, clients, steps: STEPS, beforeReading: redis && collectGarbage });
}

export const memory = {
  title: "Memory",
  summary: "memory with fresh and with used clients, beside Node.js with Redis Streams",
  programs: ["redis-server"],
  full: { clients: 5000, openFiles: 6000 },
  quick: { clients: 50 },
  header: ({ clients }) => [`${count(clients)} clients, all processes`, "moim", "Node.js with Redis Streams", "Ratio"],
  async run({ clients }, addRow) {
    const measure = (stack) => measureStack(stack, clients);
    const sides = [
      await withStack({ name: "moim" }, measure),
      await withStack({ name: "node", command: [...NODE_CHAT, "--full"] }, measure),
    ];
    for (const [label, select] of Object.entries(ROWS)) addRow(...comparisonRow(label, sides.map(select)));
  },
};
