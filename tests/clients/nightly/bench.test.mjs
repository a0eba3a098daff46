// Output of `moim bench` and of the benchmark scripts, each on a small scale. Only values that do not depend on the machine's speed are
// checked.
import test from "node:test";
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { Server } from "socket.io";
import { formatSummary } from "../bench/peer/summary.mjs";
import { BIN, withCluster } from "../harness/cluster.mjs";
import { skipWithout } from "../harness/installed.mjs";
import { eventually, sleep } from "../harness/wait.mjs";

const run = promisify(execFile);
const SILENCE_MS = 1600;

test("each row of moim bench measures what it says", withCluster({}, async ({ cluster, step }) => {
  const urls = cluster.nodes.map((node) => node.url).join();
  const bench = async (...args) => {
    const { stdout } = await run(BIN, ["bench", ...args, "--url", urls, "--json"], { timeout: 300_000 });
    return JSON.parse(stdout);
  };
  await step("connect", async () => {
    const figures = await bench("connect", "--sockets", "20");
    assert.equal(figures.sockets, 20);
    assert.ok(figures.ready_p50_ms > 0 && figures.p50_ms >= figures.ready_p50_ms);
  });
  await step("rooms", async () => assert.ok((await bench("rooms", "--seconds", "1")).requests_per_second > 0));
  await step("fanout", async () => {
    const { acked, missing, deliveries_per_second } = await bench("fanout", "--rate", "20", "--seconds", "1");
    assert.deepEqual({ acked, missing }, { acked: 1, missing: 0 });
    assert.ok(deliveries_per_second > 0);
  });
  await step("fanout with refused messages", async () => {
    const args = "bench fanout --sockets 1 --rate 1 --seconds 1 --text 70000 --url".split(" ");
    assert.match((await run(BIN, [...args, urls], { timeout: 300_000 })).stderr, /refused messages.*too_large/);
  });
  await step("ramp", async () => {
    const figures = await bench("ramp", "--rooms", "4", "--rate", "20", "--steps", "2", "--seconds", "1", "--p99-ms", "60000");
    assert.deepEqual([figures.sockets, figures.at_20_missing, figures.at_25_missing, figures.sustained_messages_per_second], [20, 0, 0, 25]);
  });
  // Several tasks read at once, and some clients may not have heard anything yet.
  await step("storm", async () => assert.equal((await bench("storm", "--sockets", "200", "--rounds", "2")).recovered, 1));
  await step("rolling-restart", async () => {
    const admin = cluster.nodes.map((node) => `127.0.0.1:${node.admin}`).join();
    const figures = await bench("rolling-restart", "--in-place", "--sockets", "20", "--rate", "20", "--admin", admin);
    const { sockets, disconnects, lost, doubled } = figures;
    assert.deepEqual({ sockets, disconnects, lost, doubled }, { sockets: 20, disconnects: 0, lost: 0, doubled: 0 });
    assert.ok(figures.acked > 0 && figures.silence_max_ms > 0);
    assert.deepEqual([figures.unacked, figures.emitted], [0, figures.acked]);
  });
  await step("rolling-restart sees a silence between two messages of a client, and counts emits without an ack", async () => {
    const node = await cluster.follower();
    const sockets = async () => (await cluster.admin(node, "/v1/cluster")).nodes.find(({ name }) => name === node.name).sockets;
    await eventually("the earlier clients have left", async () => (await sockets()) === 0);
    // Each client sends once in a minute.
    const running = bench("rolling-restart", "--sockets", "3000", "--rate", "50", "--seconds", "10");
    await eventually("the clients are connected", async () => (await sockets()) === 1000);
    await sleep(3000);
    await node.freeze();
    await sleep(SILENCE_MS);
    await node.kill9();
    const { silence_max_ms, unacked, lost } = await running;
    assert.ok(silence_max_ms >= SILENCE_MS - 100 && unacked > 0, `${silence_max_ms} ms, ${unacked} without an ack`);
    assert.equal(lost, 0);
    node.start();
    await cluster.ready(node);
  });
  await step("a bound that is missed is an exit code", async () => {
    const missed = bench("storm", "--sockets", "20", "--rounds", "1", "--min", "recovered=2");
    const error = await missed.then(() => assert.fail("it was met"), (error) => error);
    assert.equal(error.code, 1);
    assert.match(error.stderr, /recovered/);
  });
}));

const SHORT_PINGS = { settings: { "ping.interval": "1s", "ping.timeout": "1s", "limits.handshakes": 50 } };

test("the clients of rolling-restart respond to pings while the others connect", withCluster(SHORT_PINGS, async ({ cluster }) => {
  const args = `bench rolling-restart --sockets 300 --seconds 1 --json --url ${cluster.nodes[0].url}`.split(" ");
  assert.equal(JSON.parse((await run(BIN, args, { timeout: 300_000 })).stdout).disconnects, 0);
}));

test("a storm with messages joins again on a server without recovery", async () => {
  const http = createServer().listen(0, "127.0.0.1");
  const io = new Server(http);
  io.on("connection", (socket) => {
    socket.on("join", (room, ack) => (socket.join(room), ack({ ok: true })));
    socket.on("message", (message) => io.to(message.room).emit("message", message));
    socket.emit("ready", { recovered: false });
  });
  await once(http, "listening");
  const args = `bench storm --message --sockets 20 --rounds 2 --json --url http://127.0.0.1:${http.address().port}`.split(" ");
  const { stdout } = await run(BIN, args, { timeout: 300_000 }).finally(() => io.close());
  assert.equal(JSON.parse(stdout).recovered, 0);
});

test("bench-peer.sh delays the links of both stacks, and both recover sessions", { skip: skipWithout("redis-server", "cc") }, async () => {
  const script = fileURLToPath(new URL("../../../scripts/bench-peer.sh", import.meta.url));
  const options = { env: { ...process.env, MOIM_BIN: BIN }, timeout: 300_000 };
  const { stdout } = await run(script, ["--peers", "node", "--seconds", "1", "delay40", "recovery"], options);
  const row = (name) => stdout.split("\n").find((line) => line.includes(name)).split("|").slice(2, 5).map(Number);
  const [moim, node, ratio] = row("lone ack at a follower");
  assert.ok(moim >= 1 && node >= 1, stdout);
  assert.ok(Math.abs(moim / node / ratio - 1) < 0.02, stdout);
  assert.ok(row("recovered").every((figure) => figure > 0), stdout);
});

// The `company` part of scripts/nightly.sh runs these with 2,000 users, which needs an optimised build.
const COMPANY_VARIANTS = {
  "ten times the rooms": { users: 30, args: ["--rooms-per-user", "600"] },
  "a tenth of the hook's capacity": { users: 200, args: ["--hook-rate", "10"] },
};

for (const [name, { users, args }] of Object.entries(COMPANY_VARIANTS)) {
  test(`a company's logins end with ${name}`, async () => {
    const script = fileURLToPath(new URL("../bench/company.mjs", import.meta.url));
    const running = run(process.execPath, [script, "--quick", "--users", String(users), ...args]);
    const { stdout } = await running.catch((error) => assert.fail(error.stdout + error.stderr));
    assert.ok(stdout.includes(`| Users with an up-to-date store | ${users} | ${users} | ${users} |`), stdout);
  });
}

test("used_clients.mjs takes the clients of the chat and of workers through every step", async () => {
  const script = fileURLToPath(new URL("../bench/used_clients.mjs", import.meta.url));
  const { stdout } = await run(process.execPath, [script, "--clients", "50"], { timeout: 300_000 });
  assert.deepEqual(stdout.match(/(?<=^== )\w+/gm), ["chat", "workers", "recovery"]);
  assert.match(stdout, /^replay of 100 messages .* KiB .* target 1\.65: (not )?reached$/m);
});

test("a summary's ratio is the quotient of the medians beside it, and is empty without a figure", () => {
  const runs = [[1, 2], [2, 4], [4, 1]].map(([moim, node]) => ({ moim: { rate: moim }, node: { rate: node } }));
  assert.equal(formatSummary([{ title: "ramp", runs }], ["node", "failed"]).split("\n").at(-1), "| ramp: rate | 2 | 2 | 1 |  |  |");
});
