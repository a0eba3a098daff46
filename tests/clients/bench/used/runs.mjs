// The runs of `used_clients.mjs`. Each takes a number of clients, starts three nodes, and returns the rows of `measureUse`.
import assert from "node:assert/strict";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { importHistory } from "../../harness/aged.mjs";
import { Cluster } from "../../harness/cluster.mjs";
import { spawnGuarded } from "../../harness/guard.mjs";
import { http } from "../../harness/http.mjs";
import { freePort } from "../../harness/ports.mjs";
import { eventually } from "../../harness/wait.mjs";
import * as chat from "./chat_steps.mjs";
import { measureUse } from "./crowd.mjs";

const WORKER = fileURLToPath(new URL("worker_program.mjs", import.meta.url));
/** All clients read the large page from one room, so that its stored messages add little to the memory per client. */
const ARCHIVE = { room: "archive", messages: 100, characters: 1000 };
const SMALL_EVENTS = { count: 100, bytes: 100 };

async function readArchive({ members }) {
  const visit = { room: ARCHIVE.room, only: "session" };
  for (const member of members) {
    await member.request("join", visit);
    const { messages } = await member.request("history", { room: ARCHIVE.room, limit: ARCHIVE.messages });
    assert.equal(messages.length, ARCHIVE.messages);
    await member.request("leave", visit);
  }
}

const fetchEach = (bytes) => (room) => room.requestEach("fetch", bytes);
const emitToEach = (events) => (room) => room.requestEach("send", events);
const broadcast = (events) => (room) =>
  room.receive(events.count ?? 1, () => room.members[0].request("send", { ...events, room: room.name }));

const CHAT_STEPS = {
  "joined a room of 50": chat.join,
  "100 messages": chat.receiveMessages,
  "history page of 18 kB": chat.readHistory,
  "history page of 110 kB": readArchive,
  "replay of 100 messages": chat.replay,
};

/** The sizes ascend, because a buffer that one step has grown would hide the cost of a smaller one. */
const WORKER_STEPS = {
  "joined a room of 50": chat.join,
  "burst of 100 small events": emitToEach(SMALL_EVENTS),
  "ack of 20 kB": fetchEach(20_000),
  "event of 20 kB": emitToEach({ bytes: 20_000 }),
  "broadcast of 20 kB": broadcast({ bytes: 20_000 }),
  "event of 20 kB that ends in a string": emitToEach({ type: "string", bytes: 20_000 }),
  "ack of 200 kB": fetchEach(200_000),
  "event of 200 kB": emitToEach({ bytes: 200_000 }),
  "binary attachment of 200 kB": emitToEach({ type: "binary", bytes: 200_000 }),
};

const RECOVERY_STEPS = {
  "joined a room of 50": chat.join,
  "replay of 100 small events": (room) =>
    room.replay(SMALL_EVENTS.count, (sender, count) =>
      sender.request("send", { ...SMALL_EVENTS, count, room: room.name }),
    ),
  "broadcast of 100 small events": broadcast(SMALL_EVENTS),
  "broadcast of 20 kB": broadcast({ bytes: 20_000 }),
};

const measureNodes = ({ nodes }, clients, steps) =>
  measureUse({ ports: nodes.map(({ client }) => client), processes: nodes, clients, steps });

async function measureChat(clients) {
  const cluster = await Cluster.start();
  try {
    const text = () => "x".repeat(ARCHIVE.characters);
    await importHistory(await cluster.leader(), { rooms: [ARCHIVE.room], perRoom: ARCHIVE.messages, text });
    return await measureNodes(cluster, clients, CHAT_STEPS);
  } finally {
    await cluster.destroy();
  }
}

/** Calls `body` with a cluster that has `worker_program.mjs` as its worker. */
export async function withWorker({ nodes, hasRecovery }, body) {
  const cluster = await Cluster.start({ nodes, settings: { "workers.namespaces": "/" } });
  const port = await freePort();
  const worker = spawnGuarded(process.execPath, [WORKER], {
    env: {
      ...process.env,
      RECOVERY: hasRecovery ? "1" : "",
      PORT: port,
      MOIM_NODES: `127.0.0.1:${cluster.nodes[0].admin}`,
    },
    logFile: join(cluster.folder, "worker.log"),
  });
  try {
    await eventually("the worker listens", () => http(port, "/"));
    return await body(cluster);
  } finally {
    worker.kill("SIGKILL");
    await cluster.destroy();
  }
}

const measureWorker = (hasRecovery, steps) => (clients) =>
  withWorker({ hasRecovery }, (cluster) => measureNodes(cluster, clients, steps));

export const RUNS = {
  chat: measureChat,
  workers: measureWorker(false, WORKER_STEPS),
  recovery: measureWorker(true, RECOVERY_STEPS),
};
