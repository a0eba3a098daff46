// The option `handover` does what its reference says: a client moves with its declared state, or it reconnects and the logs say why.
import test from "node:test";
import assert from "node:assert/strict";
import { eventually } from "../harness/wait.mjs";
import { range, withWorkers } from "./support/harness.mjs";
import { RECONNECTED, RECOVERED, assertEndings, checkFeedThroughStop } from "./support/moves.mjs";
import { Traffic } from "./support/traffic.mjs";

/// Replaces the option `move` of a program.
const HANDOVER = { options: { move: false, handover: true } };
const ofKind = (kind) => ({ auth: { kind }, extraHeaders: { kind } });
const logged = (worker, label, { id }) => worker.lines(`${label} ${id}`).map((line) => JSON.parse(line));

test(
  "a client moves with its declared state",
  withWorkers({ nodes: 1 }, async ({ app, scenario }) => {
    for (const [recovery, gap] of [
      [undefined, false],
      [undefined, true],
      [{ skipMiddlewares: false }, false],
      [{ skipMiddlewares: false }, true],
    ]) {
      await scenario(
        `through three deploys ${recovery ? "with" : "without"} recovery, with a ${gap ? "gap" : "successor"}`,
        async () => {
          let worker = await app.start("handover", { recovery });
          const clients = [];
          for (const transport of ["websocket", "polling"]) {
            const first = await app.connect("/", {
              transports: [transport],
              auth: { token: "t" },
              query: { tab: "1" },
              extraHeaders: { visitor: transport },
            });
            clients.push(
              first,
              await app.connectBeside(first, "/second", { auth: { token: "u" } }),
              await app.connectBeside(first, "/team-7"),
            );
          }
          const states = [];
          for (const client of clients) {
            await client.request("fill");
            const { state, flags } = await client.request("describe");
            assert.deepEqual(
              [state.rooms, flags],
              [
                [client.id, "zoo", "attic", "garden"],
                [false, false, false],
              ],
            );
            states.push(state);
          }
          assert.equal(new Set(states.map(({ connection }) => connection)).size, 2);

          for (const count of [1, 2, 3]) {
            const old = worker;
            worker = await (gap ? app.deployWithGap(old) : app.deploy(old));
            for (const [index, client] of clients.entries()) {
              const state = states[index];
              assert.deepEqual(await client.request("describe"), {
                state,
                count,
                pool: worker.name,
                flags: [true, true, false],
              });
              assert.deepEqual(logged(worker, "connection", client), [
                { moved: true, recovered: true, replaying: true, rooms: state.rooms, count },
              ]);
              assert.deepEqual(logged(worker, "restore", client), [{ gap, replaying: true }]);
              await assertEndings(old, client.id, ["onRelease"]);
              await assertEndings(worker, client.id, []);
            }
            assert.equal(worker.lines("middleware").length, clients.length);
            assert.deepEqual(await app.stopOf(old), { moved: 2, moved_with_gap: gap ? 2 : 0, reconnected: {} });
            assert.doesNotMatch(old.log(), /moim:/);
          }

          for (const client of clients.slice(0, 3))
            for (const room of ["lobby", "garden"]) client.socket.emit("ring", room);
          for (const client of clients)
            assert.deepEqual(
              [await client.received("rung"), client.values("welcome").length, client.history],
              [["garden"], 1, ["new"]],
            );
          clients[1].socket.disconnect();
          await assertEndings(worker, clients[1].id, ["disconnect"]);
        },
      );
    }

    for (const recovery of [undefined, {}]) {
      await scenario(
        `events and broadcasts arrive once and in order ${recovery ? "with" : "without"} recovery`,
        async () => {
          let worker = await app.start("chat", { ...HANDOVER, recovery });
          const traffic = await Traffic.start(app);
          assert.deepEqual(await traffic.during(async () => (worker = await app.deploy(worker))), [[], []]);
          assert.deepEqual(await traffic.during(() => app.deployWithGap(worker)), [[], []]);
        },
      );
    }

    await scenario("io.local and a subscription lose nothing with a successor", async () => {
      const old = await app.start("handover", { hasFeed: true });
      const client = await app.connect("/", ofKind("paused"));
      await checkFeedThroughStop(app, client, old, await app.start("handover", old.config));
    });

    await scenario("acks pass during the set-up, and events wait for its end", async () => {
      let worker = await app.start("handover");
      const client = await app.connect("/", ofKind("asked"));
      const responses = [];
      client.socket.on("question", (step, ack) => {
        responses.push(client.request("responses"));
        ack(step);
      });
      for (const hasGap of [false, true]) {
        worker = await (hasGap ? app.deployWithGap(worker) : app.deploy(worker));
        await client.until("both questions", () => responses.length === 2);
        for (const response of responses.splice(0))
          assert.deepEqual(await response, [worker.name, ["connection", "restore"]]);
      }
      assert.deepEqual(client.history, ["new"]);
    });

    await scenario("room events of a move are marked with replaying", async () => {
      const old = await app.start("handover");
      const [moving, failing] = [await app.connect(), await app.connect("/", ofKind("declined"))];
      await Promise.all([moving.request("join", "kept"), failing.request("join", "failed")]);
      const next = await app.deploy(old);
      await Promise.all([moving.request("join", "later"), failing.hasHistory(...RECONNECTED)]);
      const events = (worker) => ["kept", "failed", "later"].map((room) => worker.lines(`room ${room}`));
      const [kept, failed] = events(old);
      assert.deepEqual(
        [kept, failed.map((line) => line.split(" ")[0])],
        [
          ["create-room", "join-room false"],
          ["create-room", "join-room", "leave-room", "delete-room"],
        ],
      );
      assert.deepEqual(events(next), [
        ["create-room", "join-room true"],
        ["create-room", "join-room true", "leave-room true", "delete-room"],
        ["create-room", "join-room false"],
      ]);
    });

    for (const recovery of [undefined, { skipMiddlewares: false }]) {
      await scenario(
        `an idle client does not wait for a busy one, whose handler still reaches it ${recovery ? "with" : "without"} recovery`,
        async () => {
          const old = await app.start("handover", { recovery });
          const [idle, busy] = [await app.connect(), await app.connect()];
          busy.socket.emit("invite", idle.id);
          const [next] = await Promise.all([app.start("handover", { recovery }), busy.received("begun")]);
          await app.beginStop(old);
          await assertEndings(old, idle.id, ["onRelease"]);
          assert.deepEqual([await idle.request("worker"), await busy.request("worker")], [next.name, old.name]);

          app.setFlag(old.name);
          await old.exited();
          assert.deepEqual(await idle.received("invited"), [{ connected: false, isListed: false }]);
          for (const method of ["join", "disconnect"])
            await old.logged(`socket.${method} had no effect, because the socket had moved`);
          await eventually("socketsJoin reaches the socket", async () =>
            (await idle.request("describe")).state.rooms.includes("party"),
          );
          assert.deepEqual((await idle.request("describe")).state.rooms, [idle.id, "party"]);
          assert.deepEqual([await busy.request("worker"), idle.history, busy.history], [next.name, ["new"], ["new"]]);
        },
      );
    }

    await scenario("without a successor, all clients are saved at one instant when no handler runs", async () => {
      const old = await app.start("handover");
      const [idle, busy] = [await app.connect(), await app.connect()];
      busy.socket.emit("give", idle.id);
      await busy.received("begun");
      await app.beginStop(old);
      app.setFlag(old.name);
      await old.exited();
      assert.deepEqual(old.log().match(/given|save|onRelease/g), ["given", "save", "save", "onRelease", "onRelease"]);
      await app.start("handover");
      assert.deepEqual([(await idle.request("describe")).count, idle.history, busy.history], [10, ["new"], ["new"]]);
    });

    for (const [option, options] of [
      ["handover", {}],
      ["move", { handover: false, move: true }],
    ]) {
      await scenario(
        `with ${option}, listeners that begin only at stopTimeout finish, or the worker warns`,
        async () => {
          const old = await app.start("handover", { options: { ...options, stopTimeout: 1000 } });
          const [idle, busy] = await Promise.all(
            ["cleans up", "cleans up", "clean-up hangs"].map((kind) => app.connect("/", ofKind(kind))),
          );
          const ids = [idle.id, busy.id].sort();
          busy.socket.emit("give", idle.id);
          await busy.received("begun");
          await old.term();
          assert.deepEqual(old.lines("cleaned").sort(), ids);
          assert.match(old.log(), /disconnect or onRelease listeners are unfinished/);
        },
      );
    }

    await scenario("a client that is slow to restore does not keep later batches from moving", async () => {
      const old = await app.start("handover");
      const slow = await Promise.all(range(101).map(() => app.connect("/", ofKind("paused"))));
      const quick = await Promise.all(range(49).map(() => app.connect()));
      const next = await app.start("handover");
      await app.beginStop(old);
      await eventually("the last batch has begun", () => next.log().includes(`connection ${quick.at(-1).id}`));
      app.setFlag(next.name);
      await old.exited();
      assert.deepEqual(await app.stopOf(old), { moved: 150, moved_with_gap: 0, reconnected: {} });
      for (const client of [...slow, ...quick])
        assert.deepEqual([await client.request("worker"), client.history], [next.name, ["new"]]);
    });

    await scenario("a process that still runs is told of onRelease", async () => {
      const old = await app.start("handover", { lingers: true });
      const client = await app.connect("/", ofKind("without onRelease"));
      await app.start("handover");
      old.child.kill("SIGTERM");
      await old.logged("this process is still running after its sockets have moved");
      await old.logged("socket.emit had no effect, because the socket had moved");
      await old.logged("a listener for the adapter's room events was lost");
      await assertEndings(old, client.id, []);
    });
  }),
);

test(
  "handover suits other programs and runtimes",
  withWorkers({ nodes: 1 }, async ({ app, scenario }) => {
    await scenario("a program for Socket.IO's own recovery moves unchanged, and recovers afterwards", async () => {
      const old = await app.start("recovering");
      const client = await app.connect("/", { auth: { user: "ada" } });
      await client.request("say");
      const next = await app.deploy(old);
      assert.deepEqual([await client.request("say"), client.history], [next.name, ["new"]]);
      await client.received("said", 3);
      await client.drop();
      await client.reconnect();
      await client.request("say");
      assert.deepEqual(
        [await client.received("said", 4), client.history],
        [["welcome", "ada:1", "ada:2", "ada:3"], RECOVERED],
      );
    });

    await scenario("NestJS keeps the state of a provider, greets once, and lets a client renew its token", async () => {
      const old = await app.start("nest_handover");
      const [ada, bob] = [await app.connect("/nest"), await app.connect("/nest", { auth: { token: "old" } })];
      const { id } = bob;
      bob.socket.auth = { token: "renewed" };
      await Promise.all([ada.received("welcome"), bob.received("welcome")]);
      await ada.request("add", "tea");
      const next = await app.deploy(old, { expired: ["old"] });
      assert.deepEqual(await ada.request("add", "milk"), { worker: next.name, cart: ["tea", "milk"] });
      assert.deepEqual([ada.values("welcome").length, ada.history], [1, ["new"]]);
      await bob.hasHistory(...RECONNECTED);
      await assertEndings(old, ada.id, ["onRelease"]);
      await assertEndings(old, id, ["disconnect"]);
      await assertEndings(next, id, ["onRelease"]);
    });

    await scenario("with enabled: false, onRelease exists and does nothing", async () => {
      const server = await app.spawn("handover", { options: { enabled: false } });
      await server.logged("listening");
      const client = await app.connect("/", { server });
      await client.received("welcome");
      assert.deepEqual(logged(server, "connection", client), [{ recovered: false, rooms: [client.id] }]);
      client.socket.disconnect();
      await assertEndings(server, client.id, ["disconnect"]);
    });

    await scenario("a switch from move costs one reconnect, and no file of move is loaded after it", async () => {
      const filesOfMove = async () => (await client.request("files")).filter((file) => file.includes("/npm/move/"));
      const old = await app.start("handover", { options: { handover: false, move: true } });
      const client = await app.connect();
      assert.notDeepEqual(await filesOfMove(), []);
      const next = await app.deploy(old, { options: {} });
      await client.hasHistory(...RECONNECTED);
      assert.deepEqual((await app.stopOf(old)).reconnected, { "the next worker does not have the option move": 1 });
      const last = await app.deploy(next);
      assert.deepEqual(
        [await client.request("worker"), await filesOfMove(), client.history],
        [last.name, [], RECONNECTED],
      );
    });

    await scenario("a client moves between runtimes that lack the hooks of Node.js", async () => {
      let worker = await app.start("stopping", { ...HANDOVER, lacks: "promiseHooks" });
      const client = await app.connect();
      for (const lacks of ["asyncHooks", "promiseHooks"]) {
        worker = await app.deploy(worker, { lacks });
        assert.deepEqual([await client.request("worker"), client.history], [worker.name, ["new"]]);
      }
    });
  }),
);

const SET_UP = "its middleware or connection handler";
const REFUSED = "io.engine.use or allowRequest refused it on the new worker";
/// The listeners that a failed move runs on the new worker.
const [NEITHER, RELEASED, DISCONNECTED] = [[], ["onRelease"], ["disconnect"]];

/// Rows of a kind in `programs/handover_cases.mjs`, its reason, and the new worker's listeners. A row without a reason has to move.
/// Each group is one deploy, because a node keeps only eight reasons for a stop.
const CASES = {
  "on the old worker": [
    ["save declines", "handover.save declined it", NEITHER],
    ["save throws", 'handover.save threw "no database"', NEITHER],
    ["save returns a promise", "handover.save returned a promise", NEITHER],
    ["save returns an instance", 'an instance of a class in "cart.owner"', NEITHER],
    ["data is an instance", "its socket.data is not a plain object", NEITHER],
    ["state of 5 MiB", "exceeds 4 MiB", NEITHER],
    ["state of 3 MiB"],
    ["state changes", "its state changed on the old worker during the move", RELEASED],
  ],
  "at a refusal": [
    ["engine refuses", REFUSED, NEITHER],
    ["allowRequest refuses", REFUSED, NEITHER],
    ["middleware refuses", 'a middleware refused it on the new worker: "token expired"', NEITHER],
    ["engine ends other sessions", "the program disconnected it on the new worker", NEITHER],
    ["middleware ends other sessions", "the program disconnected it on the new worker", NEITHER],
    ["handler disconnects", "the program disconnected it on the new worker", RELEASED],
    ["restore disconnects", "the program disconnected it on the new worker", RELEASED],
    ["restore declines", "handover.restore declined it", RELEASED],
    ["restore declines without onRelease", "handover.restore declined it", DISCONNECTED],
    ["restore throws", 'handover.restore threw "no database"', RELEASED],
  ],
  "if the set-up changes the moved state": [
    ["middleware changes data", `${SET_UP} changed "socket.data.role"`, RELEASED],
    ["handler changes data", `${SET_UP} changed "socket.data.score"`, RELEASED],
    ["handler sets a deleted key", `${SET_UP} changed "socket.data.trial"`, RELEASED],
    ["middleware joins", `${SET_UP} joined a room that it was not in`, RELEASED],
    ["middleware joins with socketsJoin", `${SET_UP} joined a room that it was not in`, RELEASED],
    ["handler joins", `${SET_UP} joined a room that it was not in`, RELEASED],
    ["handler repeats itself"],
    ["restore changes the state"],
  ],
  "if a listener is missing": [
    ["listener is lost", 'lacks a listener for "news"', RELEASED],
    ["second listener is lost", 'lacks a listener for "worker"', RELEASED],
    ["onAny is lost", "lacks a listener of onAny", RELEASED],
    ["use is lost", "lacks a middleware of socket.use", RELEASED],
    ["listener comes late"],
    ["restore repeats the login"],
  ],
  "if a property is missing": [
    ["property is lost", 'lacks "socket.user"', RELEASED],
    ["client is lost", 'lacks "socket.client.user"', RELEASED],
    ["conn is lost", 'lacks "socket.conn.user"', RELEASED],
    ["request is lost", 'lacks "socket.request.user"', RELEASED],
    ["handshake is lost", 'lacks "socket.handshake.user"', RELEASED],
    ["instance is lost", 'lacks "socket.data.user"', RELEASED],
  ],
  "if a property has changed": [
    ["value is outdated", 'lacks the last value of "socket.role"', RELEASED],
    ["field is outdated", 'lacks the last value of "socket.user.role"', RELEASED],
    ["field of an instance is outdated", 'lacks the last value of "socket.data.user.rights"', RELEASED],
    ["date is outdated", 'lacks the last value of "socket.user.until"', RELEASED],
    ["index 0 is lost", 'lacks "socket.player"', RELEASED],
    ["shared object has changed"],
    ["shared object has changed too"],
    ["empty properties are lost"],
  ],
  "if the set-up takes more than 10 s": [
    ["engine hangs", "io.engine.use or allowRequest did not finish on the new worker within 10 s", NEITHER],
    ["middleware hangs", `${SET_UP} did not finish on the new worker within 10 s`, NEITHER],
    ["handler hangs", `${SET_UP} did not finish on the new worker within 10 s`, RELEASED],
    ["restore hangs", "handover.restore did not finish on the new worker within 10 s", RELEASED],
    ["nothing hangs"],
  ],
};
const CASES_AFTER_A_GAP = [
  ["middleware refuses", "a middleware refused it on the new worker", NEITHER],
  ["engine refuses", REFUSED, NEITHER],
  ["allowRequest refuses", REFUSED, NEITHER],
  ["middleware hangs", `${SET_UP} did not finish on the new worker within 10 s`, NEITHER],
  ["handler disconnects", "the program disconnected it on the new worker", DISCONNECTED],
  ["restore declines", "handover.restore declined it", DISCONNECTED],
  ["listener is lost", 'lacks a listener for "news"', DISCONNECTED],
  ["restore repeats the login"],
];

test(
  "a client that cannot move reconnects, and the worker and the node say why",
  withWorkers({ nodes: 1 }, async ({ app, step, scenario }) => {
    const recovery = { skipMiddlewares: false };
    const start = (config) => app.start("handover_cases", { recovery, ...config });

    /// Checks that `count` clients of `old` have reconnected for this reason.
    async function explained(reason, count, old, next) {
      await eventually(`${reason} in a worker's log`, () =>
        [old, next].some((worker) =>
          worker.lines("moim: a client reconnects instead of moving, because").join().includes(reason),
        ),
      );
      const { reconnected } = await app.stopOf(old);
      assert.deepEqual(
        Object.keys(reconnected)
          .filter((why) => why.includes(reason))
          .map((why) => reconnected[why]),
        [count],
        JSON.stringify(reconnected),
      );
    }

    for (const [group, rows, gap] of [...Object.entries(CASES), ["after a gap", CASES_AFTER_A_GAP, true]]) {
      await app.reset();
      const old = await start();
      const clients = await Promise.all(rows.map(([kind]) => app.connect("/", ofKind(kind))));
      await Promise.all(clients.map((client) => client.request("login")));
      const ids = clients.map(({ id }) => id);
      const next = await (gap ? app.deployWithGap(old, { isNext: true }) : app.deploy(old, { isNext: true }));
      for (const [index, [kind, reason, listeners = NEITHER]] of rows.entries()) {
        await step(
          reason ? `it reconnects as a new socket ${group}: ${kind}` : `it moves: ${kind}${gap ? ", after a gap" : ""}`,
          async () => {
            const client = clients[index];
            if (reason) await client.hasHistory(...RECONNECTED);
            if (reason) await explained(reason, rows.filter((row) => row[1] === reason).length, old, next);
            assert.deepEqual(
              [await client.request("worker"), client.history],
              [next.name, reason ? RECONNECTED : ["new"]],
            );
            if (kind.endsWith("without onRelease")) await assertEndings(old, ids[index], NEITHER);
            else await assertEndings(old, ids[index], reason && !gap ? DISCONNECTED : RELEASED);
            await assertEndings(next, ids[index], listeners);
          },
        );
      }
    }

    await scenario("the sockets of one connection reconnect together, also if a namespace is gone", async () => {
      const old = await start();
      const [first, other] = [await app.connect(), await app.connect()];
      const [second, removed] = [
        await app.connectBeside(first, "/second", ofKind("restore declines")),
        await app.connectBeside(other, "/removed"),
      ];
      const ids = [first, second, other, removed].map(({ id }) => id);
      const next = await app.deploy(old, { isNext: true });
      for (const client of [first, second, other]) await client.hasHistory(...RECONNECTED);
      assert.equal((await removed.refused()).message, "Invalid namespace");
      await explained("handover.restore declined it", 1, old, next);
      await explained("namespace", 1, old, next);
      for (const id of ids) await assertEndings(old, id, DISCONNECTED);
      for (const id of ids.slice(0, 3)) await assertEndings(next, id, RELEASED);
    });

    await scenario("after stopTimeout a busy client recovers, and one that is not restored is new", async () => {
      const old = await start({ options: { stopTimeout: 2000 } });
      const [hanging, asked, unacked, restoring] = await Promise.all(
        ["", "", "", "restore hangs"].map((kind) => app.connect("/", ofKind(kind))),
      );
      const ids = [hanging, asked, unacked, restoring].map(({ id }) => id);
      hanging.socket.emit("hang");
      asked.socket.emit("ask");
      const [next] = await Promise.all([start(), hanging.request("worker"), asked.received("ignored")]);
      await assert.rejects(unacked.request("stop without ack"), /disconnected/);
      await old.exited();
      for (const client of [hanging, asked, unacked]) await client.hasHistory(...RECOVERED);
      await restoring.hasHistory(...RECONNECTED);
      for (const reason of [
        '"hang" was still being handled',
        '"ignored" had no ack from the client',
        '"stop without ack" was not acked',
        "the new worker had not restored it",
      ]) {
        await explained(reason, 1, old, next);
      }
      for (const id of ids) await assertEndings(old, id, DISCONNECTED);
    });

    for (const [name, from, to, reason, history] of [
      [
        "another version",
        { version: 1 },
        { version: "2" },
        'handover.version has changed from "1" to "2"',
        RECONNECTED,
      ],
      [
        "no handover",
        {},
        { options: { handover: false } },
        "the next worker does not have the option handover",
        RECOVERED,
      ],
      ["no recovery", {}, { recovery: undefined }, "connectionStateRecovery was switched on or off", RECONNECTED],
    ]) {
      for (const gap of [false, true]) {
        await scenario(
          `it reconnects if the next worker has ${name}, with a ${gap ? "gap" : "successor"}`,
          async () => {
            const old = await start(from);
            const client = await app.connect();
            const { id } = client;
            await client.request("login");
            const next = await (gap ? app.deployWithGap(old, to) : app.deploy(old, to));
            await client.hasHistory(...history);
            await explained(reason, 1, old, next);
            await assertEndings(old, id, gap ? RELEASED : DISCONNECTED);
            await assertEndings(next, id, NEITHER);
          },
        );
      }
    }
  }),
);
