// A long history on one node: memory and disk as it grows, latency, a read of everything, a compaction, an export and its import,
// a new node that catches up, and a restart.
//
//   node tests/clients/bench/history.mjs --messages 10000000 --rooms 1000 --imported 0.98
//
// A second cluster gets a tenth of the messages. The two are measured in turn, so that a change in the speed of the machine affects both.
// Clients send the part of the messages that is not imported. That takes several times as long.
import { execFileSync } from "node:child_process";
import { randomBytes, randomInt } from "node:crypto";
import { readFileSync } from "node:fs";
import { parseArgs } from "node:util";
import { io } from "socket.io-client";
import { adminOf, moim } from "../harness/cli.mjs";
import { Cluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { eventually, sleep } from "../harness/wait.mjs";
import { timed } from "./common.mjs";
import { measureExportAndImport } from "./export_import.mjs";

const option = (value) => ({ type: "string", default: value });
const { values } = parseArgs({
  options: { messages: option("10000000"), rooms: option("1000"), imported: option("0.98") },
});
const [messages, rooms, imported] = [values.messages, values.rooms, values.imported].map(Number);
const [WRITERS, PENDING_PER_WRITER, SAMPLES, ROWS] = [50, 16, 10_000, 10];
const SLOW = { within: 1_800_000, every: 250 };
const settings = {
  "history.size": messages,
  "history.bytes": "1GiB",
  "history.ttl": "365d",
  "limits.history-per-user": "100GiB",
};

/// Texts of 100 characters from a vocabulary, so that they compress about as well as a language.
const words = Array.from({ length: 5000 }, () =>
  randomBytes(6).toString("base64url").toLowerCase().slice(randomInt(6)),
);
const texts = Array.from({ length: 50_000 }, () =>
  Array.from({ length: 30 }, () => words[Math.floor(words.length ** Math.random()) - 1])
    .join(" ")
    .slice(0, 100),
);
const pick = (list) => list[Math.floor(Math.random() * list.length)];
const mib = (kib) => Math.round(kib / 1024);
const usage = (node) => ({
  memory_mib: mib(node.residentKib),
  peak_mib: mib(Number(readFileSync(`/proc/${node.pid}/status`, "utf8").match(/^VmHWM:\s+(\d+)/m)[1])),
  disk_mib: parseInt(execFileSync("sh", ["-c", 'du -sm "$0" 2>/dev/null; true', node.data], { encoding: "utf8" })),
});

let [sent, refused] = [0, 0];
async function send({ socket, own, ids }) {
  const message = { room: pick(own), text: pick(texts), mid: `mid-${sent++}` };
  for (; ; refused++) {
    const ack = await socket
      .timeout(60_000)
      .emitWithAck("message", message)
      .catch(() => ({ error: { retry: true } }));
    if (ack.ok) return sent % 10 === 0 && ids.push(ack.id);
    if (!ack.error.retry) throw new Error(ack.error.message);
    await sleep(100);
  }
}

const IMPORT_EPOCH = Date.now() - 30 * 86_400_000;
async function importBatch(node, writers) {
  const message = () => ({ user: `user-${sent % WRITERS}`, text: pick(texts), at: IMPORT_EPOCH + sent++ });
  const body = {
    rooms: Array.from({ length: 10 }, () => ({
      room: pick(pick(writers).own),
      messages: Array.from({ length: 100 }, message),
    })),
  };
  for (; ; refused++) {
    const { status, text } = await http(node.admin, "/v1/import", { method: "POST", body });
    if (status === 200) return;
    if (status !== 503) throw new Error(text);
    await sleep(100);
  }
}

async function readPage({ socket, own, ids }) {
  const page = await socket.emitWithAck("history", { room: pick(own), limit: 50, before: pick(ids) });
  if (!page.ok) throw new Error(page.error.message);
}

async function readAll({ socket, own }) {
  for (const room of own) {
    for (let page; page?.more !== false;)
      page = await socket.emitWithAck("history", { room, limit: 200, before: page?.messages[0].id });
  }
}

/// p50 and p99 in milliseconds, for each group of writers. The groups alternate.
async function latencies(action, groups) {
  const times = groups.map(() => []);
  for (let n = 0; n < SAMPLES; n++) {
    for (const [nth, writers] of groups.entries()) times[nth].push(await timed(() => action(pick(writers))));
  }
  times.forEach((list) => list.sort((a, b) => a - b));
  return times.map((list) => [0.5, 0.99].map((part) => Number(list[SAMPLES * part].toFixed(2))));
}

const connectWriters = (node) =>
  Promise.all(
    Array.from({ length: WRITERS }, async (_, nth) => {
      const socket = io(node.url, { transports: ["websocket"], forceNew: true, auth: { user: `user-${nth}` } });
      const own = Array.from({ length: rooms / WRITERS }, (_, room) => `room-${nth}-${room}`);
      for (const room of own) await socket.emitWithAck("join", room);
      return { socket, own, ids: [] };
    }),
  );

async function addMessages(node, writers, count) {
  const start = sent;
  const write = async (writer) => {
    while (sent < start + count) await send(writer);
  };
  while (sent < start + count * imported) await importBatch(node, writers);
  await Promise.all(writers.flatMap((writer) => Array.from({ length: PENDING_PER_WRITER }, () => write(writer))));
}

async function compareWithShortHistory(writers) {
  const short = await Cluster.start({ nodes: 1, settings });
  try {
    const others = await connectWriters(short.nodes[0]);
    for (let row = 0; row < ROWS; row++) await addMessages(short.nodes[0], others, messages / ROWS / ROWS);
    for (const [step, action] of Object.entries({ message: send, history: readPage })) {
      const [short_ms, long_ms] = await latencies(action, [others, writers]);
      console.log(
        JSON.stringify({
          step,
          short_ms,
          long_ms,
          ratio: long_ms.map((ms, nth) => Number((ms / short_ms[nth]).toFixed(2))),
        }),
      );
    }
    others.forEach(({ socket }) => socket.close());
  } finally {
    await short.destroy();
  }
}

const cluster = await Cluster.start({ nodes: 2, settings, start: false });
try {
  const [node, newcomer] = cluster.nodes;
  const report = (step, ms, of, more) =>
    console.log(JSON.stringify({ step, seconds: Number((ms / 1000).toFixed(1)), ...usage(of), ...more }));
  cluster.join = [];
  node.start();
  await cluster.ready(node);
  const writers = await connectWriters(node);
  for (let row = 1; row <= ROWS; row++) {
    report((messages / ROWS) * row, await timed(() => addMessages(node, writers, messages / ROWS)), node, { refused });
  }
  await compareWithShortHistory(writers);
  report("all messages read", await timed(() => Promise.all(writers.map(readAll))), node);

  let [isCompacting, slowest] = [true, 0];
  const compaction = timed(() => moim(["compact", ...adminOf(node)], { timeout: SLOW.within })).finally(
    () => (isCompacting = false),
  );
  while (isCompacting) slowest = Math.max(slowest, await timed(() => send(pick(writers))));
  report("compaction", await compaction, node, { slowest_message_ms: Math.round(slowest) });
  writers.forEach(({ socket }) => socket.close());
  await measureExportAndImport(node, settings);

  const { applied } = await cluster.admin(node, "/v1/cluster");
  Object.assign(newcomer, { env: { MOIM_JOIN: `127.0.0.1:${node.peer}` } }).start();
  report(
    "new node",
    await timed(() =>
      eventually("caught up", async () => (await cluster.admin(newcomer, "/v1/cluster")).applied > applied, SLOW),
    ),
    newcomer,
  );
  await cluster.stateHashes();
  await Promise.all([newcomer.kill9(), node.kill9()]);
  node.start();
  report("start after a kill", await timed(() => cluster.ready(node, { ...SLOW, every: 20 })), node);
} finally {
  await cluster.destroy();
}
