// Compares one Socket.IO program as three workers behind moim and as three servers with a Redis adapter.
import { RATES, compareWithRedis, measureAwait } from "../workers_stack.mjs";
import { count, figure } from "./markdown.mjs";

const ROOM_MEMBERS = 6;
/** Events per second. On two cores, a higher rate can overload the recovery of the Redis Streams adapter. */
const RATE = 100;

const ROWS = {
  "Disconnects per deploy": ({ deploy }) => count(deploy.disconnects),
  "Lost deliveries per deploy": ({ deploy }) => count(deploy.lost),
  [`Delivery p50, room of ${ROOM_MEMBERS} (ms)`]: ({ rooms }) => figure(rooms[ROOM_MEMBERS].p50),
  "CPU per event, all processes (ms)": ({ rooms }) => figure(rooms[ROOM_MEMBERS].cpu),
};

export const workers = {
  title: "Workers",
  summary: "a Node.js program behind moim, beside the same program with the Redis adapters",
  programs: ["redis-server"],
  // Only a multiple of 300 lets every client receive events, and so have a recent offset to recover from.
  full: { clientCount: 900, rounds: 3, openFiles: 4000 },
  quick: { clientCount: 300, rounds: 1, openFiles: 1000 },
  header: ({ clientCount }) => [
    `${count(clientCount)} clients, ${RATE} events/s`,
    "moim",
    "Redis adapter",
    "moim with recovery",
    "Redis Streams adapter",
  ],
  async run({ clientCount, rounds }, addRow) {
    const sides = [];
    for (const recovery of [false, true]) {
      sides.push(...(await compareWithRedis({ recovery, clientCount, rounds, rates: { [ROOM_MEMBERS]: RATE } })));
    }
    for (const [label, cell] of Object.entries(ROWS)) addRow(label, ...sides.map(cell));

    const ratios = [];
    for (const recovery of [false, true]) {
      const { inListener, afterAwait } = await measureAwait({ recovery, size: { clientCount }, rounds });
      ratios.push((afterAwait / inListener).toFixed(2), "n/a");
    }
    addRow(`Emit after an \`await\`, ${RATES[ROOM_MEMBERS]} events/s: ratio to one in the listener`, ...ratios);
  },
};
