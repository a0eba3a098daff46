// Measures what an operator needs to size a cluster. All figures come from one cluster, so that its history is imported only once.
import assert from "node:assert/strict";
import { NO_USER_LIMITS } from "../../harness/aged.mjs";
import { RECOMMENDED_SETUP, measureBalancedRestart, withBalancedClients } from "../balanced_chat.mjs";
import { DEFAULT_DRAIN, diskKib, writesSettled } from "../common.mjs";
import { MESSAGES_PER_SECOND, measureUpgradeInPlace } from "../direct_chat.mjs";
import { measureMessages, withAgedRooms } from "../peer/aged.mjs";
import { withStack } from "../peer/stack.mjs";
import { count, figure } from "./markdown.mjs";

const FAN_OUT = { rate: 100, few: 10, many: 300 };

async function addMessageRows({ cluster }, sizes, addRow) {
  await withAgedRooms(cluster, sizes, async (loads) => {
    const steady = await measureMessages(cluster, loads.steady, sizes.seconds);
    const largestMib = (kibOf) => figure(Math.max(...cluster.nodes.map(kibOf)) / 1024);
    addRow(
      "Memory per node (MiB)",
      largestMib(({ residentKib }) => residentKib),
    );
    addRow("Disk space per node (MiB)", largestMib(diskKib));
    addRow(`Ack p99 at ${count(loads.steady.rate)} messages/s (ms)`, figure(steady.ackP99Ms));
    addRow("CPU per message at that rate, all nodes (ms)", figure(steady.cpuMs));
    addRow("Disk writes per message and node at that rate (kB)", figure(steady.bytesPerNode / 1000));
    addRow("Highest rate (messages/s)", figure((await measureMessages(cluster, loads.saturating, sizes.seconds)).rate));
  });
}

async function addFanOutRow(stack, { fanOutSeconds }, addRow) {
  const { rate, few, many } = FAN_OUT;
  const cpuMsPerMessage = async (readers) => {
    const figures = await stack.bench(`fanout --sockets ${readers} --rate ${rate} --seconds ${fanOutSeconds}`);
    return figures.cpu_seconds_per_1000_deliveries * readers;
  };
  const additionalMs = (await cpuMsPerMessage(many)) - (await cpuMsPerMessage(few));
  addRow("CPU per additional recipient (µs)", figure((additionalMs * 1000) / (many - few)));
}

async function addRestartRows({ cluster }, { clients }, addRow) {
  await withBalancedClients(cluster, { ...RECOMMENDED_SETUP, clients, rate: MESSAGES_PER_SECOND }, async (chat) => {
    const { gap_p99_ms, seconds, faults } = await measureBalancedRestart(chat);
    addRow(`Rolling restart, ${count(clients)} clients: reconnect p99 (ms)`, figure(gap_p99_ms));
    addRow(`Rolling restart, ${count(clients)} clients: duration (s)`, figure(seconds));
    // Ends the sessions now, so that they do not expire during the next measurement.
    await chat.crowd.call("close");
    await writesSettled(cluster.nodes);
    assert.equal(faults, 0, `the rolling restart had ${faults} failed sends, duplicates or lost sessions`);
  });
}

async function addUpgradeRow({ cluster }, { clientsPerNode }, addRow) {
  const { wait_ms, faults } = await measureUpgradeInPlace(cluster, clientsPerNode * cluster.nodes.length);
  addRow(`Upgrade in place, ${count(clientsPerNode)} clients per node: longest wait (ms)`, figure(wait_ms));
  assert.equal(faults, 0, `the upgrade in place had ${faults} disconnects, lost messages or duplicates`);
}

export const sizing = {
  title: "Sizing",
  summary: "throughput, costs, a rolling restart and an upgrade in place, with a million stored messages",
  programs: ["haproxy"],
  // HAProxy needs two open files for each client.
  full: {
    messages: 1_000_000,
    roomCount: 10_000,
    seconds: 30,
    fanOutSeconds: 10,
    clients: 9000,
    clientsPerNode: 5000,
    openFiles: 20_000,
  },
  quick: {
    messages: 10_000,
    roomCount: 100,
    seconds: 2,
    fanOutSeconds: 1,
    clients: 200,
    clientsPerNode: 100,
    openFiles: 1000,
  },
  header: ({ messages, roomCount }) => [`${count(messages)} stored messages in ${count(roomCount)} rooms`, "moim"],
  run(sizes, addRow) {
    const options = { name: "moim", settings: { ...DEFAULT_DRAIN, ...NO_USER_LIMITS }, encrypted: true };
    return withStack(options, async (stack) => {
      const errors = [];
      for (const addRows of [addMessageRows, addFanOutRow, addRestartRows, addUpgradeRow]) {
        await writesSettled(stack.cluster.nodes);
        await addRows(stack, sizes, addRow).catch((error) => errors.push(error));
      }
      if (errors.length > 0) throw new AggregateError(errors, errors.map(({ message }) => message).join("; "));
    });
  },
};
