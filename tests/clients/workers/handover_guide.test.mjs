// The code blocks of src/docs/extend/handover.md and src/docs/reference/handover.md, run as they are printed.
import test from "node:test";
import assert from "node:assert/strict";
import { codeTitled } from "../harness/manual.mjs";
import { PATIENCE, within } from "../harness/wait.mjs";
import { range, withWorkers } from "./support/harness.mjs";
import { openProject } from "./support/project.mjs";

const [GUIDE, REFERENCE] = ["extend/handover.md", "reference/handover.md"];
/// Time by which the old worker reads the feed later than the new worker.
const FEED_LAG_MS = 500;
/// Changes that the client gets from each worker.
const CHANGES = 20;

/// A whole program around parts that use `io` and `moim`.
const programOf = (...parts) => `
import { createServer } from "node:http";
import { moim } from "moim";
import { Server } from "socket.io";

const server = createServer();
const io = new Server(server);
${parts.join("\n")}
server.listen(process.env.PORT, "127.0.0.1");
`;

/// The code of an outside feed that has a change every 5 ms. All processes see the same changes, each after its own lag.
const feedWith = (lagMs) => `
const feed = {
  get lastCursor() {
    return Math.floor((Number(process.hrtime.bigint() / 1_000_000n) - ${lagMs}) / 5);
  },
  subscribe(cursor, listener) {
    const timer = setInterval(() => {
      while (cursor < feed.lastCursor) listener({ cursor: ++cursor, worker: process.env.MOIM_WORKER_NAME });
    }, 5);
    return () => clearInterval(timer);
  },
};`;

test(
  "the examples of handover work as printed",
  withWorkers({ nodes: 1 }, async (context) => {
    const { app, cluster, step } = context;
    const run = openProject(context);
    const workers = [];

    async function start(code) {
      const worker = await run(`worker${workers.length + 1}`, code);
      workers.push(worker);
      await app.inPhase(worker, "ready");
      return worker;
    }

    async function stop({ name, child, log }) {
      child.kill("SIGTERM");
      assert.deepEqual(await within(PATIENCE, `${name} exits`, child.exit), { code: 0, signal: null }, log());
    }

    /// Each order of a deploy replaces a worker, and returns the new one.
    const ORDERS = {
      "with a successor": (old, code) => start(code).then((next) => stop(old).then(() => next)),
      "with a gap": (old, code) => stop(old).then(() => start(code)),
    };

    const scenario = (name, body) =>
      step(name, async () => {
        await Promise.all(workers.map(({ child }) => child.kill("SIGKILL") && child.exit));
        await app.reset();
        await body();
      });

    await scenario(
      "the client of the first program stays connected, is greeted once, and its count continues",
      async () => {
        const program = codeTitled([GUIDE], "handover.mjs");
        const old = await start(program);
        const client = await run(
          "client",
          codeTitled(["extend/workers.md"], "client.mjs").replace("http://127.0.0.1:3000", cluster.nodes[0].url),
        );
        await client.prints(/^version 1, /m);
        await ORDERS["with a successor"](old, program.replace("version 1", "version 2"));
        await client.prints(/^version 2, .*\n/m);
        client.child.kill("SIGKILL");
        await client.child.exit;

        const [connect, greeting, ...messages] = client.log().trim().split("\n");
        assert.match(`${connect}\n${greeting}`, /^connected as .*\nwelcome$/);
        assert.deepEqual(
          messages.map((line) => line.replace(/^version \d, /, "")),
          range(messages.length).map((index) => `message ${index + 1}: ${index + 1}`),
        );
      },
    );

    for (const [order, deploy] of Object.entries(ORDERS)) {
      await scenario(`${order}, each cart moves, and the old worker forgets it`, async () => {
        const program = programOf(
          codeTitled([GUIDE], "save and restore"),
          'process.on("exit", () => console.log("carts:", carts.size));',
        );
        const old = await start(program);
        const [full, empty] = [await app.connect(), await app.connect()];
        assert.deepEqual([await full.request("add", "tea"), await full.request("add", "milk")], [1, 2]);
        await deploy(old, program);
        assert.deepEqual([await full.request("add", "rice"), await empty.request("add", "rice")], [3, 1]);
        assert.deepEqual([full.history, empty.history, old.log()], [["new"], ["new"], "carts: 0\n"]);
      });

      await scenario(`${order}, each change of a feed arrives once, although the old worker is behind`, async () => {
        const program = (lagMs) => programOf(feedWith(lagMs), codeTitled([GUIDE], "resume a feed"));
        const old = await start(program(FEED_LAG_MS));
        const client = await app.connect();
        const servedBy = ({ name }) =>
          client.until(
            `changes from ${name}`,
            () => client.values("change").filter(({ worker }) => worker === name).length >= CHANGES,
          );
        await servedBy(old);
        await servedBy(await deploy(old, program(0)));
        const cursors = client.values("change").map(({ cursor }) => cursor);
        assert.deepEqual(
          cursors,
          range(cursors.length).map((index) => cursors[0] + index),
        );
        assert.deepEqual(client.history, ["new"]);
      });

      await scenario(`${order}, the listener for room events counts only the real joins`, async () => {
        const program = programOf(
          `
        await moim(io, { handover: true });
        const [raised, counted] = [[], []];
        const countJoin = (room) => counted.push(room);
        io.of("/").adapter.on("join-room", (room) => raised.push(room));
        io.on("connection", (socket) => socket.on("join", (room, ack) => {
          socket.join(room);
          ack({ raised, counted });
        }));`,
          codeTitled([REFERENCE], "count real joins"),
        );
        const old = await start(program);
        const client = await app.connect();
        assert.deepEqual((await client.request("join", "before")).counted, [client.id, "before"]);
        await deploy(old, program);
        assert.deepEqual(await client.request("join", "after"), {
          raised: [client.id, "before", "after"],
          counted: ["after"],
        });
      });
    }

    await scenario("a restore that refuses a gap makes the client reconnect only after a gap", async () => {
      const restore = codeTitled([GUIDE], "refuse a gap");
      const program = programOf(
        `await moim(io, { handover: {\n${restore}\n} });`,
        'io.on("connection", (socket) => socket.on("moved", (ack) => ack(socket.moved)));',
      );
      const first = await start(program);
      const client = await app.connect();
      const second = await ORDERS["with a successor"](first, program);
      assert.deepEqual([await client.request("moved"), client.history], [true, ["new"]]);
      await ORDERS["with a gap"](second, program);
      await client.hasHistory("new", "lost", "new");
    });
  }),
);
