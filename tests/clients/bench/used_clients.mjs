// Measures the memory that three nodes retain for each WebSocket client, when it is fresh and after each step of use.
//
//   node bench/used_clients.mjs [--clients 5000] [chat] [workers] [recovery]
//
// `chat` uses the built-in chat, `workers` a Node.js worker, and `recovery` a worker with connection state recovery. Each run starts
// new nodes, and its steps are cumulative, except that a replay replaces the connection. A figure is the growth of the nodes' resident
// memory, divided by the clients; the worker's is not counted. The target is at most 1.65 times a fresh client, and missing it does
// not fail the script. With few clients, the nodes' fixed costs dominate. MOIM_BIN names the moim to measure.
import { CommandLine } from "./command_line.mjs";
import { ROOM_MEMBERS } from "./used/crowd.mjs";
import { RUNS } from "./used/runs.mjs";

const RATIO_MAX = 1.65;

const commandLine = new CommandLine({ clients: 5000 });
const clients = commandLine.wholeNumber("clients");
if (clients % ROOM_MEMBERS !== 0) commandLine.refuse(`--clients is a multiple of ${ROOM_MEMBERS}`);

for (const name of commandLine.choose("run", RUNS)) {
  const rows = await RUNS[name](clients);
  console.log(`== ${name}, ${clients} clients`);
  for (const { step, kibPerClient } of rows) {
    const ratio = kibPerClient / rows[0].kibPerClient;
    const target = `target ${RATIO_MAX}: ${ratio <= RATIO_MAX ? "reached" : "not reached"}`;
    console.log(`${step.padEnd(40)}${kibPerClient.toFixed(1).padStart(6)} KiB  ${ratio.toFixed(2)}  ${target}`);
  }
}
