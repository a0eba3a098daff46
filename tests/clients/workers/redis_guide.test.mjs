// src/docs/extend/redis.md, with a real Redis and HAProxy: the switch to moim and the way back, while clients chat.
import test from "node:test";
import assert from "node:assert/strict";
import { copyFileSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { createAdapter } from "@socket.io/redis-adapter";
import { createClient } from "redis";
import { Server } from "socket.io";
import { spawnGuarded } from "../harness/guard.mjs";
import { Haproxy } from "../harness/haproxy.mjs";
import { requireProgram, skipWithout } from "../harness/installed.mjs";
import { codeTitled } from "../harness/manual.mjs";
import { freePort } from "../harness/ports.mjs";
import { PATIENCE, eventually, within } from "../harness/wait.mjs";
import { range, withWorkers } from "./support/harness.mjs";
import { openProject } from "./support/project.mjs";

const GUIDE = ["extend/redis.md"];
const KEY = "my-app";
const CHAT = `
io.on("connection", (socket) => {
  socket.join("lobby");
  socket.emit("served by", process.env.MOIM_WORKER_NAME);
  socket.on("say", (text, ack) => ack(io.to("lobby").emit("said", text)));
});
server.listen(process.env.PORT, "127.0.0.1", () => console.log("listening"));`;
const SERVER = `
import { createServer } from "node:http";
import { Server } from "socket.io";
const server = createServer((request, response) => response.end("a page"));
const io = new Server(server);`;
const OLD_SERVER = `${SERVER}
import { createAdapter } from "@socket.io/redis-adapter";
import { createClient } from "redis";
const [pub, sub] = await Promise.all([0, 1].map(() => createClient({ url: process.env.REDIS_URL }).connect()));
io.adapter(createAdapter(pub, sub, { key: "${KEY}" }));
process.on("SIGTERM", () => {
  io.engine.close();
  pub.quit().then(() => process.exit());
});
${CHAT}`;

/// Lets every client say numbered lines, each after the ack of the last one or the loss of its connection.
function chat(clients) {
  let isOver = false;
  const acked = clients.map(() => []);
  const talks = clients.map(async (client, sender) => {
    for (let number = 0; !isOver; number++) {
      await client.connected();
      const line = `${sender}:${number}`;
      await client.request("say", line).then(
        () => acked[sender].push(line),
        () => {},
      );
    }
  });
  return {
    acked,
    /// Waits until every client has heard several further lines of every other.
    async continues() {
      const marks = acked.map(({ length }) => length + 5);
      const hears = (client) =>
        acked.every((lines, sender) => lines.slice(marks[sender]).some((line) => client.values("said").includes(line)));
      await eventually("everybody hears everybody", () => clients.every(hears));
    },
    async stop() {
      isOver = true;
      await Promise.all(talks);
      for (const client of clients)
        await client.until("the last lines", () =>
          acked.every((lines) => client.values("said").includes(lines.at(-1))),
        );
    },
  };
}

/// Checks that no client got a line twice, and that it missed at most one run of each sender's lines for each of its reconnects.
async function whileChatting(clients, change) {
  for (const client of clients) client.events = client.events.filter(([name]) => name !== "said");
  const connects = clients.map(({ history }) => history.length);
  const talk = chat(clients);
  await talk.continues();
  await change();
  await talk.continues();
  await talk.stop();
  let missed = 0;
  for (const [index, client] of clients.entries()) {
    const heard = new Set(client.values("said"));
    assert.equal(heard.size, client.values("said").length, "no duplicates");
    const reconnects = (client.history.length - connects[index]) / 2;
    for (const lines of talk.acked) {
      const gaps = lines.filter((line, nth) => !heard.has(line) && (nth === 0 || heard.has(lines[nth - 1])));
      assert.ok(gaps.length <= reconnects, `client ${index} has gaps at ${gaps}, after ${reconnects} reconnects`);
      missed += lines.filter((line) => !heard.has(line)).length;
    }
  }
  console.log(`${missed} of ${talk.acked.flat().length * clients.length} deliveries were missed`);
}

test(
  "an app moves from Redis to moim and back, and loses only what a client misses while it reconnects",
  { skip: skipWithout("redis-server", "haproxy") },
  withWorkers({ nodes: 3, auth: null }, async (context) => {
    const { app, cluster, step, cleanup } = context;
    const port = await freePort();
    const logFile = join(cluster.folder, "redis.log");
    const redisArgs = ["--bind", "127.0.0.1", "--port", port, "--save", "", "--dir", cluster.folder];
    const redis = spawnGuarded(requireProgram("redis-server"), redisArgs, { logFile });
    cleanup(() => redis.kill("SIGKILL") && redis.exit);
    await eventually("Redis is ready", () => readFileSync(logFile, "utf8").includes("Ready to accept"));
    const REDIS_URL = `redis://127.0.0.1:${port}`;

    const run = openProject(context);
    copyFileSync(
      new URL("../../../src/examples/redis_bridge.mjs", import.meta.url),
      join(cluster.folder, "project/redis_bridge.mjs"),
    );
    let started = 0;
    async function startTwo(kind, code) {
      const programs = await Promise.all(range(2).map(() => run(`${kind}${++started}`, code, { REDIS_URL })));
      for (const program of programs)
        await (kind === "old" ? program.prints(/listening/) : app.inPhase(program, "ready"));
      return programs;
    }
    const stop = (programs) =>
      Promise.all(programs.map(({ child }) => child.kill("SIGTERM") && within(PATIENCE, "an exit", child.exit)));

    let old = await startTwo("old", OLD_SERVER);
    const haproxy = await Haproxy.start(cluster, { mode: "offered", workerPorts: [1, 1] });
    cleanup(() => haproxy.close());
    const file = join(cluster.folder, "haproxy.cfg");
    const shipped = readFileSync(file, "utf8");
    const rule = codeTitled(GUIDE, "the switch").trim().replace("backend moim", "backend nodes");
    assert.ok(shipped.includes(rule));
    /// The app's backend keeps the old servers, with sticky sessions.
    function route({ isSwitched }) {
      const servers = old.map(({ name, port }) => `  server ${name} 127.0.0.1:${port}\n`).join("");
      const text = shipped.replace(/^backend app\n[^]*?\n\n/m, `backend app\n  balance url_param user\n${servers}\n`);
      writeFileSync(file, isSwitched ? text : text.replace(rule, ""));
      return haproxy.reload();
    }
    await route({ isSwitched: false });

    const connect = (user, transports) => app.connect("/", { server: haproxy, query: { user }, transports });
    const clients = await Promise.all(
      [["websocket"], ["websocket"], ["websocket"], ["polling"]].map((it, user) => connect(user, it)),
    );
    const isOn = (kind) => (client) => client.socket.connected && client.values("served by").at(-1)?.startsWith(kind);
    const allOn = (kind) => eventually(`all clients are on ${kind}`, () => clients.every(isOn(kind)));
    const bridge = codeTitled(GUIDE, "in place of the Redis adapter");
    const workers = await startTwo("worker", `${SERVER}\n${bridge.replace('"socket.io"', `"${KEY}"`)}${CHAT}`);

    await step("after the switch, WebSockets stay on the old servers, and new clients reach the workers", async () => {
      await whileChatting(clients, () =>
        route({ isSwitched: true }).then(() => eventually("the poller has moved", () => isOn("worker")(clients[3]))),
      );
      clients.push(await connect("new", ["polling", "websocket"]));
      await clients[4].until("it has upgraded", () => clients[4].socket.io.engine.transport.name === "websocket");
      await clients[4].received("served by", 1);
      assert.deepEqual(clients.map(isOn("old")), [true, true, true, false, false]);
    });

    await step("both sides hear every line, and an existing emitter", async () => {
      await whileChatting(clients, async () => {});
      const connections = await Promise.all(range(2).map(() => createClient({ url: REDIS_URL }).connect()));
      const emitter = new Server({ adapter: createAdapter(...connections, { key: KEY }) });
      emitter.to("lobby").except([clients[0].id, clients[4].id]).emit("notice", "not for all");
      emitter.emit("notice", Buffer.from("for all"));
      await Promise.all(connections.map((connection) => connection.quit()));
      for (const [index, client] of clients.entries()) {
        const expected = [...(index % 4 ? ["not for all"] : []), Buffer.from("for all")];
        assert.deepEqual(await client.received("notice", expected.length), expected);
      }
    });

    await step("a bridge with another key warns of the old servers", async () => {
      const emitOnly = bridge.replace("moim(io)", "moim(io, { emitOnly: true })");
      const stray = await run("stray", `${SERVER}\n${emitOnly}`, { REDIS_URL });
      await stray.prints(/found servers with the key "my-app", but the bridge uses "socket.io"/);
      for (const worker of workers) assert.doesNotMatch(worker.log(), /Redis bridge/);
      stray.child.kill("SIGKILL");
    });

    await step("the stop of the old servers moves the rest", async () => {
      await whileChatting(clients, () => stop(old).then(() => allOn("worker")));
      assert.deepEqual(clients[4].history, ["new"]);
    });

    await step("the way back is the same steps in reverse", async () => {
      old = await startTwo("old", OLD_SERVER);
      await whileChatting(clients, async () => {
        await route({ isSwitched: false });
        await stop(workers);
        await allOn("old");
      });
    });
  }),
);
