// Checks that one node's memory and disk reach a plateau under short visits. Each visitor has a new name, joins two rooms, sends a
// message, leaves the rooms and disconnects; every other one just drops its connection. Sessions, messages and mids expire within
// seconds, so the live state stays small.
//
//   MOIM_BIN=target/release/moim node tests/clients/bench/visits.mjs [--visits 1000000]
//
// Both figures rise and fall with snapshots and checkpoints, so the script compares the peaks of the two halves of the run. It fails
// if the second is more than a tenth higher. A run that is much shorter than the default ends before the log has its full size.
import { execFile } from "node:child_process";
import { promisify } from "node:util";
import { Cluster } from "../harness/cluster.mjs";
import { CommandLine } from "./command_line.mjs";
import { percentile, procField } from "./common.mjs";
import { Routing } from "./company/routing.mjs";
import { Client } from "./used/crowd.mjs";

const SETTINGS = {
  "session.ttl": "15s",
  "node.isolation": "5s",
  "node.timeout": "4s",
  "presence.grace": "2s",
  "history.ttl": "5s",
  "mid.window": "5s",
};
const CONCURRENT_VISITS = 100;
const TOPICS = 500;
const SAMPLES = 1000;
const PROGRESS_LINES = 20;
/** The percentile that counts as a peak. The maximum depends on whether a sample meets the moment in which sled is open twice. */
const PEAK = 0.98;
const GROWTH_MAX = 1.1;

async function visit(routing, number) {
  const client = new Client(routing, `visitor-${number}`);
  await client.waitFor("ready");
  const rooms = [`ticket-${number >> 1}`, `topic-${number % TOPICS}`];
  await Promise.all(rooms.map((room) => client.request("join", room)));
  await client.request("message", { room: rooms[0], text: "hello", mid: `m${number}` });
  await Promise.all(rooms.map((room) => client.request("leave", room)));
  if (number % 2) client.socket.disconnect();
  else client.socket.suspend();
}

/** In MiB. */
async function sample(node) {
  // du fails if a file is deleted while it runs, but still prints the total.
  const { stdout } = await promisify(execFile)("du", ["-sm", node.data]).catch((failure) => failure);
  return { memory: Math.round(procField(node, "status", "VmRSS") / 1024), disk: parseInt(stdout) };
}

/** Returns samples that are evenly spaced over the visits. */
async function runVisits(node, visits) {
  const routing = new Routing([node.client]);
  const samples = [];
  let begun = 0;
  const visitInTurn = async () => {
    while (begun < visits) {
      const number = ++begun;
      await visit(routing, number);
      if (number % (visits / SAMPLES) !== 0) continue;
      const { memory, disk } = await sample(node);
      samples.push({ memory, disk });
      if (number % (visits / PROGRESS_LINES) !== 0) continue;
      console.log(
        `${number} visits in ${Math.round(process.uptime())} s: ${memory} MiB of memory, ${disk} MiB on disk`,
      );
    }
  };
  await Promise.all(Array.from({ length: CONCURRENT_VISITS }, visitInTurn));
  return samples;
}

const commandLine = new CommandLine({ visits: 1_000_000 });
const visits = commandLine.wholeNumber("visits");
if (visits % SAMPLES !== 0) commandLine.refuse(`--visits is a multiple of ${SAMPLES}`);

const cluster = await Cluster.start({ nodes: 1, settings: SETTINGS });
const samples = await runVisits(cluster.nodes[0], visits).finally(() => cluster.destroy());
const halves = [samples.slice(0, SAMPLES / 2), samples.slice(SAMPLES / 2)];
for (const figure of ["memory", "disk"]) {
  const peakOf = (half) =>
    percentile(
      half.map((each) => each[figure]),
      PEAK,
    );
  const [first, second] = halves.map(peakOf);
  const isLevel = second <= first * GROWTH_MAX;
  const verdict = isLevel ? "level" : `FAILED: more than ${GROWTH_MAX} times as much`;
  console.log(`${figure}: peak of ${first} MiB in the first half, and ${second} MiB in the second; ${verdict}`);
  if (!isLevel) process.exitCode = 1;
}
