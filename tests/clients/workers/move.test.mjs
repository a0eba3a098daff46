// A deploy with `move` is never silently wrong: a client moves with all of its state, or it reconnects and the logs say why.
import test from "node:test";
import assert from "node:assert/strict";
import { http } from "../harness/http.mjs";
import { PATIENCE, eventually } from "../harness/wait.mjs";
import { range, withWorkers } from "./support/harness.mjs";
import { RECONNECTED, assertEndings, checkFeedThroughStop } from "./support/moves.mjs";

test(
  "a client moves with all of its state",
  withWorkers({ nodes: 1 }, async ({ app, step, scenario }) => {
    const old = await app.start("traps");

    await step("the engine's middleware and allowRequest keep strangers out", async () => {
      for (const transport of ["websocket", "polling"]) {
        const options = (visitor) => ({ transports: [transport], extraHeaders: { visitor }, reconnection: false });
        for (const visitor of ["stranger", "guest", "unwanted"]) await app.client("/", options(visitor)).refused();
        await app.connect("/", options("member"));
      }
      assert.deepEqual(old.lines("admitted"), ["member", "member"]);
    });

    const [acks, rooms, late, timers, state] = await Promise.all(
      ["/acks", "/rooms", "/late", "/timers", "/state"].map((ns) => app.connect(ns)),
    );
    const [fast, slow] = [
      await app.connect("/whispers", { auth: { user: "fast" } }),
      await app.connect("/whispers", { auth: { user: "slow" } }),
    ];
    assert.equal(await acks.request("ask", "delete a draft?", 1), "timeout");
    for (const event of [
      ["enter", "attic"],
      ["enter", "garden"],
      ["exit", "lobby"],
      ["exit", "attic"],
    ])
      await rooms.request(...event);
    await Promise.all([
      late.received("ready"),
      slow.received("ready"),
      timers.received("inside"),
      state.request("store"),
    ]);
    const [rival, owner] = [await app.connect("/names"), await app.connect("/names")];
    await owner.request("claim", "ada");
    assert.equal(await rival.request("claim", "ada"), "taken");
    await rival.request("claim", "bob");
    await old.term();
    const waiting = { whisper: fast.request("whisper", "slow"), late: late.request("worker") };
    const next = await app.start("traps");

    await step("a late ack for the old worker does not reach a callback of the new one", async () => {
      const response = acks.request("ask", "delete the account?", PATIENCE);
      await acks.received("confirm", 2);
      const [first, second] = acks.events.map((event) => event.at(-1));
      first("yes");
      second("no");
      assert.equal(await response, "no");
    });

    await step("a socket does not return to rooms that it has left", async () => {
      assert.deepEqual(await rooms.request("ring", ["lobby", "attic", "garden"]), [rooms.id, "garden"]);
      assert.deepEqual(rooms.values("rung"), ["garden"]);
    });

    await step("an event does not overtake a socket that is still moving", async () => {
      assert.equal(await waiting.whisper, true);
      assert.deepEqual(await slow.received("whisper"), ["fast"]);
    });

    await step("an event waits for a listener that a callback adds", async () => {
      assert.equal(await waiting.late, next.name);
    });

    await step("only the move's own output is muted, and only until it ends", async () => {
      await timers.until("a tick of the new worker", () => timers.values("tick").includes(next.name));
      assert.deepEqual([timers.values("inside"), timers.values("outside")], [[old.name], [old.name, next.name]]);
    });

    await step("an attempt that was refused does not succeed in the replay", async () => {
      assert.deepEqual([await owner.request("name"), await rival.request("name")], ["ada", "bob"]);
    });

    await step("plain values keep their types, and the program can tell a move", async () => {
      assert.deepEqual(await state.request("load"), [0, "png", true, false]);
      assert.deepEqual(
        [old.lines("flags"), next.lines("flags"), old.lines("disconnected")],
        [["false false"], ["true true"], []],
      );
    });

    await step("none of these clients was disconnected", async () => {
      for (const client of [acks, rooms, late, timers, state, fast, slow, rival, owner]) await client.hasHistory("new");
    });

    for (const [name, config, code, order] of [
      [
        "the program's listeners for SIGTERM run after its handlers and the move",
        { hasListeners: true },
        7,
        ["saved", "earlier listener", "later listener"],
      ],
      ["io.close() moves the clients too", { closes: true, options: { signals: [] } }, 8, ["saved"]],
    ]) {
      await scenario(name, async () => {
        const old = await app.start("traps", config);
        const [busy, asked] = [await app.connect("/busy"), await app.connect("/acks")];
        busy.socket.emit("save");
        const response = asked.request("ask", "sure?", PATIENCE);
        const [next] = await Promise.all([app.start("traps"), busy.request("worker"), asked.received("confirm")]);
        old.child.kill("SIGTERM");
        await app.inPhase(old, "stopping");
        app.setFlag(old.name);
        assert.deepEqual(await busy.received("saved"), [old.name]);
        asked.events[0].at(-1)("yes");
        await old.exited(code);
        assert.deepEqual([await response, old.lines("order"), await busy.request("worker")], ["yes", order, next.name]);
        for (const client of [busy, asked]) await client.hasHistory("new");
      });
    }

    await scenario("objects that sockets share stay as the new program made them", async () => {
      let worker = await app.start("roles");
      const [admin, guest] = [await app.connect(), await app.connect()];
      await admin.request("promote");
      for (const score of [1, 2, 3]) {
        worker = await app.deploy(worker);
        assert.deepEqual(await admin.request("play"), [["read", "ban"], worker.name, score]);
        assert.deepEqual(await guest.request("play"), [["read"], worker.name, score]);
        assert.doesNotMatch(worker.log(), /left a promise pending/);
      }
    });

    await scenario("a client does not recover past a refusal or a new move.version", async () => {
      const recovery = { skipMiddlewares: false };
      const old = await app.start("roles", { recovery });
      const [expired, valid] = [await app.connect("/", { auth: { isExpired: true } }), await app.connect()];
      const next = await app.deploy(old, { recovery });
      await expired.hasHistory(...RECONNECTED);
      await app.deploy(next, { recovery, options: { move: { version: 2 } } });
      await valid.hasHistory(...RECONNECTED);
    });

    await scenario("NestJS finishes its handlers, greets once, and lets a client renew its token", async () => {
      const old = await app.start("nest");
      const [ada, bob] = [await app.connect("/nest"), await app.connect("/nest", { auth: { token: "old" } })];
      bob.socket.auth = { token: "renewed" };
      await Promise.all([ada.received("welcome"), bob.received("welcome")]);
      ada.socket.emit("report");
      const [next] = await Promise.all([app.start("nest", { expired: ["old"] }), old.logged("a report has begun")]);
      old.child.kill("SIGTERM");
      await app.inPhase(old, "stopping");
      app.setFlag("report");
      await old.exited();
      ada.socket.emit("report");
      assert.deepEqual(await ada.received("report", 2), [old.name, next.name]);
      assert.deepEqual([ada.values("welcome"), ada.history], [[ada.id], ["new"]]);
      await bob.hasHistory(...RECONNECTED);
      await next.logged("disconnected it on the new worker");
    });
  }),
);

test(
  "what a replay alone would get wrong is right, or is reported",
  withWorkers({ nodes: 1 }, async ({ app, step, scenario }) => {
    const old = await app.start("mends");
    const [drafts, sessions, random, signedIn, news] = await Promise.all(
      ["/drafts", "/sessions", "/random", "/client", "/news"].map((ns) => app.connect(ns)),
    );
    await Promise.all([
      drafts.request("open", "plan"),
      sessions.request("visit"),
      random.request("login"),
      signedIn.request("sign in"),
      news.received("came"),
    ]);
    const ids = new Map([random, signedIn].map((client) => [client, client.id]));
    const next = await app.deploy(old);

    await step("a moved socket runs onRelease, and no disconnect handler", async () => {
      assert.deepEqual([await drafts.request("worker"), drafts.history], [next.name, ["new"]]);
      await assertEndings(old, drafts.id, ["onRelease"]);
      await assertEndings(next, drafts.id, []);
    });

    await step("neither worker reports a leave, or an empty room", () => {
      assert.deepEqual(
        [old.lines("room plan"), next.lines("room plan")],
        [
          ["create-room", "join-room false"],
          ["create-room", "join-room true"],
        ],
      );
    });

    await step("the set-up does not find the plain half of an object", async () => {
      assert.deepEqual([await sessions.request("visit"), sessions.history], [[2, next.name], ["new"]]);
    });

    await step("the new worker warns if it drops the broadcast of a timer", () =>
      next.logged('a move has dropped the broadcast "came" of a timer'),
    );

    for (const [name, client, reason] of [
      ["its room belongs to the old process", random, "the new worker put it into a room that it was never in"],
      [
        "a skipped event has logged it in on socket.client",
        signedIn,
        'the new worker did not set "socket.client.user"',
      ],
    ]) {
      await step(`a client reconnects with one disconnect if ${name}`, async () => {
        await Promise.all([client.hasHistory(...RECONNECTED), next.logged(reason)]);
        await assertEndings(old, ids.get(client), ["onRelease"]);
        await assertEndings(next, ids.get(client), ["disconnect"]);
      });
    }

    await scenario("io.local and a subscription lose nothing with a successor", async () => {
      const old = await app.start("mends");
      const client = await app.connect("/feed");
      await checkFeedThroughStop(app, client, old, await app.start("mends"));
    });

    async function pauseMove(config) {
      const old = await app.start("mends", config);
      const client = await app.connect("/roles");
      const next = await app.start("mends");
      old.child.kill("SIGTERM");
      await next.logged("paused");
      return { old, next, client, id: client.id };
    }

    await scenario(
      "a client reconnects with one disconnect if the new worker has missed a serverSideEmit",
      async () => {
        const { old, next, client, id } = await pauseMove();
        assert.equal((await http(next.config.port, "/demote")).text, "1");
        app.setFlag(next.name);
        await Promise.all([client.hasHistory(...RECONNECTED), old.exited()]);
        assert.deepEqual((await app.stopOf(old)).reconnected, {
          "its state changed on the old worker during the move": 1,
        });
        await assertEndings(old, id, ["onRelease"]);
        await assertEndings(next, id, ["disconnect"]);
      },
    );

    await scenario("a client moves although its replay outlasts the stop of the old worker", async () => {
      const { old, next, client, id } = await pauseMove({ options: { stopTimeout: 3000 } });
      await old.exited();
      app.setFlag(next.name);
      assert.deepEqual([await client.request("worker"), client.history], [next.name, ["new"]]);
      await assertEndings(old, id, ["onRelease"]);
    });

    await scenario("the old worker runs the disconnect handlers if the new worker dies", async () => {
      const { old, next, id } = await pauseMove();
      await next.kill9();
      await old.exited();
      await assertEndings(old, id, ["disconnect"]);
    });
  }),
);

/// Clients of `programs/unmovable.mjs`. One without a `reason` has to move. The guard reports its reasons `atOnce`.
const CASES = {
  "an undeclared event joins a room": { events: [["join"]], reason: '"join" joined a room', atOnce: true },
  "an undeclared event joins a room after an await": {
    events: [["join later"]],
    reason: '"join later" joined a room',
    atOnce: true,
  },
  "an undeclared event sets a property": {
    events: [["rename"]],
    reason: `"rename" set the socket's property "username"`,
    atOnce: true,
  },
  "an undeclared event adds a listener": {
    events: [["subscribe"]],
    reason: '"subscribe" added a listener',
    atOnce: true,
  },
  "an undeclared event changes data and leaves a room": { events: [["harmless"]] },
  "an undeclared event changes an instance": { events: [["mute"]], reason: '"mute" changed "data.user"', atOnce: true },
  "an undeclared event changes socket.client": {
    events: [["sign in"]],
    reason:
      '"sign in" changed "client", which does not move. Switch from move to handover, which replays no events. Or add the event to move.replay, which repeats all of its writes',
    atOnce: true,
  },
  "an undeclared event changes the handshake": {
    events: [["renew"]],
    reason: '"renew" changed "handshake.auth"',
    atOnce: true,
  },
  "an undeclared event adds middleware": { events: [["filter"]], reason: '"filter" added a listener', atOnce: true },
  "an undeclared event extends a property": {
    events: [["create", "message"]],
    reason: `"create" set the socket's property "channels"`,
    atOnce: true,
  },
  "that event is declared with its first argument": { events: [["create", "login"]] },
  "its data is a proxy": { auth: { kind: "proxy" } },
  "a timeout that began again disconnects it": { auth: { kind: "timeout" }, reason: "disconnected it" },
  "a callback of fs wants an ack": { auth: { kind: "file" }, reason: 'wants an ack for "file was read"' },
  "64 events are to be replayed": { events: range(64).map(() => ["often"]) },
  "65 events are to be replayed": { events: range(65).map(() => ["often"]), reason: '"often" exceeded', atOnce: true },
  "more than 1 MiB is to be replayed": {
    events: range(2).map(() => ["large", Buffer.alloc(530_000)]),
    reason: '"large" exceeded',
    atOnce: true,
  },
  "the engine's middleware refuses it": {
    extraHeaders: { session: "expires" },
    reason: "io.engine.use or allowRequest refused it",
  },
  "a middleware refuses it": { auth: { kind: "refused" }, reason: 'refused it on the new worker: "token expired"' },
  "the connection handler disconnects it": {
    auth: { kind: "disconnected" },
    reason: "disconnected it on the new worker",
  },
  "the connection handler wants an ack": { auth: { kind: "challenge" }, reason: 'wants an ack for "challenge"' },
  "the connection handler wants an ack for an event of skip": { auth: { kind: "skipped challenge" } },
  "a replayed event no longer joins its room": {
    events: [["join once"]],
    reason: '"join once" joined a room the first time, but not',
  },
  "a replayed event gets an error": { events: [["redeem"]], reason: '"redeem" got another kind of ack' },
  "a listener does not come back": {
    events: [["add listener once"]],
    reason: 'did not add its listener for "lost listener"',
  },
  "a property that is not plain does not come back": {
    events: [["open stream"]],
    reason: 'property "stream" is not plain data',
  },
};

test(
  "a client that cannot move reconnects, and the logs say why",
  withWorkers({ nodes: 1 }, async ({ app, cluster, step, scenario }) => {
    async function explained(reason, ...workers) {
      await eventually(`${reason} in a worker's log`, () => workers.some((worker) => worker.log().includes(reason)));
      await eventually(`${reason} in the node's log`, () =>
        cluster.nodes[0].log().replaceAll("\\", "").includes(reason),
      );
    }

    const old = await app.start("unmovable");
    const cases = await Promise.all(
      Object.entries(CASES).map(async ([name, { events = [], reason, atOnce, ...options }]) => {
        const client = app.client("/", options);
        client.socket.onAny((_event, ack) => ack());
        await Promise.all([...events, ["worker"]].map((event) => client.request(...event)));
        return { name, client, reason, atOnce };
      }),
    );
    const warnings = old.log();
    const next = await app.deploy(old, { isNext: true });
    for (const { name, client, reason, atOnce } of cases) {
      await step(`it ${reason ? "reconnects" : "moves"} if ${name}`, async () => {
        if (atOnce) assert.ok(warnings.includes(reason), warnings);
        if (reason) await Promise.all([client.hasHistory(...RECONNECTED), explained(reason, old, next)]);
        assert.equal(await client.request("worker"), next.name);
        assert.deepEqual(client.history, reason ? RECONNECTED : ["new"]);
      });
    }

    await scenario("it reconnects if a handler runs or an ack is missing after stopTimeout", async () => {
      const old = await app.start("unmovable", { options: { stopTimeout: 1500 } });
      const [hanging, asked, unacked] = await Promise.all(range(3).map(() => app.connect()));
      hanging.socket.emit("hang");
      asked.socket.emit("ask");
      await Promise.all([app.start("unmovable"), hanging.request("worker"), asked.received("ignored")]);
      await assert.rejects(unacked.request("stop without ack"), /disconnected/);
      await old.exited();
      for (const client of [hanging, asked, unacked]) await client.hasHistory(...RECONNECTED);
      for (const reason of [
        '"hang" was still being handled',
        '"ignored" had no ack from the client',
        '"stop without ack" was not acked',
      ])
        await explained(reason, old);
    });

    await scenario("it moves only between workers with move and the same version", async () => {
      let worker = await app.start("chat", { options: { move: { version: 1 } } });
      const client = await app.connect();
      for (const [move, changes, reason] of [
        [{ version: 1 }, []],
        [{ version: 2 }, ["lost", "new"], 'move.version has changed from "1" to "2"'],
        [false, ["lost", "new"], "does not have the option move"],
        [false, ["lost", "new"]],
      ]) {
        const [old, expected] = [worker, [...client.history, ...changes]];
        worker = await app.deploy(old, { options: { move } });
        await client.hasHistory(...expected);
        assert.equal(await client.request("say", "hello"), worker.name);
        assert.deepEqual(client.history, expected);
        if (reason) await explained(reason, old, worker);
      }
    });
  }),
);
