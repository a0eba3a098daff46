// The clients of the manual keep what they emit during rolling restarts. They run as printed, behind HAProxy and a delayed link.
import test from "node:test";
import assert from "node:assert/strict";
import { io } from "socket.io-client";
import { createSocket, send } from "../../../src/chat/moim-client.mjs";
import { Client, unique } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { Haproxy } from "../harness/haproxy.mjs";
import { codeTitled } from "../harness/manual.mjs";
import { Proxy } from "../harness/proxy.mjs";
import { rollingRestart } from "../harness/rolling_restart.mjs";
import { eventually } from "../harness/wait.mjs";

const DELAY_MS = 40;
const EMIT_INTERVAL_MS = 100;
const SENDERS = 4;
const ROLLS = 2;
const settings = { "history.size": 100_000 };

const AsyncFunction = (async () => {}).constructor;
/** Runs printed code with the client module and these variables in place of its imports. */
function run(code, given) {
  const variables = { createSocket, send, ...given };
  return new AsyncFunction(...Object.keys(variables), code.replace(/^import .*/gm, ""))(...Object.values(variables));
}

async function delayedBalancer(cluster, cleanup) {
  const haproxy = await Haproxy.start(cluster, { mode: "offered" });
  const proxy = await Proxy.start({ target: haproxy.port });
  cleanup(() => Promise.all([proxy.close(), haproxy.close()]));
  proxy.link().delay(DELAY_MS);
  return proxy.url;
}

/** Calls `send` with the next text at each interval, until the rolls are over. Returns the texts, and the results of `send`. */
async function emitDuringRolls(cluster, senders) {
  const emitted = senders.map(() => []);
  const emitAll = () =>
    senders.forEach((send, nth) => {
      const text = `${nth}:${emitted[nth].length}`;
      emitted[nth].push({ text, result: send(text) });
    });
  const timer = setInterval(emitAll, EMIT_INTERVAL_MS);
  try {
    for (let roll = 0; roll < ROLLS; roll++) await rollingRestart(cluster);
  } finally {
    clearInterval(timer);
  }
  return emitted;
}

/** The texts of the room `lobby`, oldest first. */
async function storedTexts(cluster) {
  const reader = await Client.ready(cluster.nodes[0].url, { user: unique("reader") });
  await reader.ok("join", "lobby");
  const messages = [];
  for (let more = true; more;) {
    const page = await reader.ok("history", { room: "lobby", limit: 100, before: messages[0]?.id });
    messages.unshift(...page.messages);
    more = page.more;
  }
  return messages.map(({ text }) => text);
}

test(
  "the README's client stores each message that it emits, once and in order",
  withCluster({ settings }, async ({ cluster, cleanup }) => {
    const url = await delayedBalancer(cluster, cleanup);
    const code = codeTitled(["../../README.md"], "client.js");
    const variables = { io: (_url, options) => io(url, options), fetch: () => "ignored" };
    const start = () => run(`${code}\nreturn socket;`, variables);
    const clients = await Promise.all(Array.from({ length: SENDERS }, start));
    cleanup(() => clients.forEach((socket) => socket.close()));
    const moved = new Set();
    for (const socket of clients) socket.on("disconnect", () => moved.add(socket));

    const emitted = await emitDuringRolls(
      cluster,
      clients.map((socket) => (text) => send(socket, "message", { room: "lobby", text })),
    );
    await Promise.all(emitted.flat().map(({ result }) => result));
    const stored = await storedTexts(cluster);
    assert.equal(moved.size, SENDERS);
    for (const [nth, messages] of emitted.entries()) {
      const texts = messages.map(({ text }) => text);
      assert.deepEqual(
        stored.filter((text) => text.startsWith(`${nth}:`)),
        texts,
      );
    }
  }),
);

test(
  "the tutorial's first client stores its message once if the ack is lost",
  withCluster({ nodes: 1 }, async ({ cluster, cleanup }) => {
    const proxy = await Proxy.start({ target: cluster.nodes[0].client });
    cleanup(() => proxy.close());
    const witness = await Client.ready(cluster.nodes[0].url, { user: "witness" });
    await witness.ok("join", "lobby");
    const code = codeTitled(["start/tutorial.md"], "hello.mjs");
    // The first line of output is the ack of the join. The ack of the message is then lost.
    const output = [];
    const log = (line) => output.push(line) === 1 && proxy.link().drop("down");
    const finished = run(code, { io: (_url, options) => io(proxy.url, options), console: { log } });
    await witness.next("message");
    proxy.link().heal();
    await eventually("the program has its ack", () => output.at(-1).id);
    await finished;
    assert.deepEqual(await storedTexts(cluster), ["hello"]);
  }),
);
