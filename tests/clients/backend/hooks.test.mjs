// `backend.url`: the backend checks events of the chat, and handles its own.
import test from "node:test";
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { promisify } from "node:util";
import { refusalOf } from "../harness/chat.mjs";
import { moim } from "../harness/cli.mjs";
import { Client, unique } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { commandOf, copyExamples, outputOf } from "../harness/examples.mjs";
import { spawnGuarded } from "../harness/guard.mjs";
import { http } from "../harness/http.mjs";
import { AT_REST, logOf, stayed, upgrade } from "../harness/in_place.mjs";
import { codeTitled } from "../harness/manual.mjs";
import { freePort } from "../harness/ports.mjs";
import { BUILT } from "../harness/program.mjs";
import { interpreter, missing } from "../harness/python.mjs";
import { ALLOW, gate, never, newWebhookSecret, refusal, withBackend } from "../harness/signed_backend.mjs";
import { PATIENCE, eventually, sleep } from "../harness/wait.mjs";

const room = "lobby";
const range = (length) => [...Array(length).keys()];
const stored = async (client) => (await client.ok("history", { room, limit: 1000 })).messages;

async function member(node, user, options) {
  const client = await Client.ready(node.url, { user, ...options });
  await client.ok("join", room);
  return client;
}

test(
  "the backend allows, refuses, changes and handles events",
  withBackend({ settings: { "text-type": "any" }, trace: true }, async ({ cluster, backend, step }) => {
    const [first, second] = cluster.nodes;
    const [ada, bob] = [await member(first, "ada"), await member(second, "bob")];
    const checks = () => backend.requests.filter(({ type }) => type === "check");
    const sender = { ns: "/", user: "ada", guest: false, readonly: false, sid: ada.socket.id, address: "127.0.0.1" };

    await step("it sees canonical names, the recipient, and nothing that a client has forged", async () => {
      async function seen(event, payload, expected) {
        const ack = await ada.request(event, payload);
        assert.deepEqual(
          [ack.ok, checks().at(-1)],
          [true, { type: "check", event, ...sender, room, to: null, ...expected }],
        );
        return ack;
      }
      const { id } = await seen(
        "message",
        { room: " lobby", text: "\ud83d", User: "root", to: "x", mid: "m" },
        { text: "\ufffd", fields: { to: "x" }, mid: "m" },
      );
      await seen("edit", { room, id, text: 2 }, { id, text: 2, fields: {} });
      await seen("react", { room, id, emoji: "👍" }, { id, emoji: "👍", remove: false });
      await seen("join", { room, only: "session" }, { only: "session" });
      const direct = await seen(
        "message",
        { to: "bob", text: 3 },
        { room: null, to: "bob", text: 3, fields: {}, mid: null },
      );
      await seen(
        "message",
        { room: direct.room, text: 4, to: "x" },
        { room: direct.room, to: "bob", text: 4, fields: { to: "x" }, mid: null },
      );
      assert.equal(await refusalOf(ada, "message", { room: "elsewhere", text: 5 }), "not_member");
      assert.equal(checks().at(-1).text, 4);
    });

    await step("a change is stored in place of the original", async () => {
      backend.check = ({ event }) => [
        200,
        event === "react" ? { ok: true, emoji: "🙂" } : { ok: true, text: event, fields: { checked: event } },
      ];
      const { id } = await ada.ok("message", { room, text: "original" });
      assert.equal((await bob.next("message", (message) => message.id === id))[0].checked, "message");
      await ada.ok("edit", { room, id, text: "original", phone: 1 });
      await ada.ok("react", { room, id, emoji: "original" });
      const { text, checked, phone, moim } = (await stored(ada)).at(-1);
      assert.deepEqual([text, checked, phone, moim.reactions], ["edit", "edit", undefined, { "🙂": 1 }]);
    });

    await step("a resend is the same message, whatever the backend says then", async () => {
      backend.check = () => ALLOW;
      const phone = await member(second, "ada");
      for (const address of [{ room }, { to: "cy" }]) {
        const [message, both, before] = [{ ...address, text: "original", mid: unique("mid") }, gate(), checks().length];
        backend.check = () => (
          checks().length === before + 2 && both.open(),
          both.then(() => [200, { ok: true, text: unique("changed") }])
        );
        const acks = await Promise.all([ada, phone].map((client) => client.request("message", message)));
        assert.equal(await refusalOf(ada, "message", { ...message, text: "another" }), "mid_reused");
        backend.check = () => refusal("muted");
        assert.deepEqual([acks[0].ok, acks[1], await ada.request("message", message)], [true, acks[0], acks[0]]);
      }
    });

    await step("a refusal has the backend's words, a failure can be retried, and neither is stored", async () => {
      const before = await stored(ada);
      const { id } = before.at(-1);
      backend.check = () => refusal("muted");
      for (const [event, payload] of [
        ["message", { room }],
        ["message", { to: "bob" }],
        ["edit", { room, id }],
        ["react", { room, id }],
        ["join", { room: "new" }],
      ]) {
        assert.deepEqual(await ada.request(event, { ...payload, text: 1, emoji: "x" }), {
          ok: false,
          error: { code: "muted", message: "because muted", retry: false },
        });
      }
      ada.socket.emit("message", { room, text: 1 });
      await ada.next("moim:error", ({ code }) => code === "muted");
      const changes = [{ txt: "" }, { emoji: "x" }, { fields: { user: "root" } }, { text: "x".repeat(70_000) }];
      for (const response of [
        undefined,
        [500, { ok: true }],
        [302],
        [204],
        [200, "<html>"],
        ...changes.map((change) => [200, { ok: true, ...change }]),
      ]) {
        backend.check = () => response;
        const { error } = await ada.request("message", { room, text: 1 });
        assert.deepEqual([error.code, error.retry], ["unavailable", true]);
      }
      assert.deepEqual([await stored(ada), (await ada.ok("rooms")).rooms], [before, [room]]);
      assert.match(
        (await cluster.admin(first, "/v1/cluster")).nodes.flatMap(({ warnings }) => warnings).join(),
        /backend.url: .*limits.text/,
      );
      await first.logged(/backend.url: status 500/);
      assert.match(
        (await http(first.admin, "/metrics")).text,
        /moim_backend_seconds_count\{kind="check",outcome="failed"\} 9\n/,
      );
    });

    await step("a client's events keep their order, a user has eight requests, and others do not wait", async () => {
      backend.check = () => ALLOW;
      const [tabs, slow] = [await Promise.all(range(12).map(() => member(first, "eve"))), gate()];
      backend.check = ({ user }) => (user === "eve" ? slow : ALLOW);
      const pending = () => checks().filter(({ user, event }) => user === "eve" && event === "message").length;
      const acks = tabs.flatMap((client, tab) =>
        range(5).map((text) => client.request("message", { room, text, tab })),
      );
      await eventually("eight requests", () => pending() >= 8);
      await ada.ok("message", { room, text: "not behind eve" });
      assert.equal(pending(), 8);
      slow.open(ALLOW);
      await Promise.all(acks);
      const messages = await stored(ada);
      for (const tab of range(12))
        assert.deepEqual(
          messages.filter((message) => message.tab === tab).map(({ text }) => text),
          range(5),
        );
    });

    await step("the response to a forwarded event is its ack", async () => {
      backend.forward = ({ args }) => [200, args];
      assert.deepEqual(await ada.socket.emitWithAck("search", "a", { b: 1 }), ["a", { b: 1 }]);
      assert.deepEqual(
        backend.requests.findLast(({ type }) => type === "forward"),
        { type: "forward", event: "search", args: ["a", { b: 1 }], ...sender },
      );
      backend.forward = ({ args: [status] }) => [status];
      assert.deepEqual(await ada.request("search", 204), { ok: true });
      for (const [payload, code] of [
        [403, "refused"],
        [500, "unavailable"],
        [Buffer.from("x"), "bad_request"],
      ])
        assert.equal(await refusalOf(ada, "search", payload), code);
    });

    await step("large acks wait for a polling client, and a broken connection repeats only a check", async () => {
      backend.forward = () => [200, { found: "x".repeat(500_000) }];
      const polling = await member(first, "cy", { transports: ["polling"] });
      await Promise.all(range(10).map((n) => polling.request("search", n)));
      stayed(polling);
      let attempts = 0;
      backend.check = backend.forward = () => (attempts++ % 2 ? ALLOW : undefined);
      assert.deepEqual(
        [(await ada.request("message", { room, text: 1 })).ok, await refusalOf(ada, "search", 1)],
        [true, "unavailable"],
      );
      backend.forward = () => ALLOW;
    });

    await step("a new secret is used without a restart", async () => {
      backend.secret = newWebhookSecret();
      assert.equal(await refusalOf(ada, "search", 204), "unavailable");
      writeFileSync(backend.secretFile, `${backend.secret}\r\n`);
      await eventually("the secret is reloaded", async () => (await ada.request("search", 204)).ok);
    });
  }),
);

test(
  "a silent backend fails a long queue after two timeouts",
  withBackend(
    { nodes: 1, settings: { "hook.timeout": "1s", "backend.check": "message,edit,react", "text-type": "any" } },
    async ({ cluster, backend }) => {
      const ada = await member(cluster.nodes[0], "ada");
      backend.check = never;
      const codes = await Promise.all(range(200).map((text) => refusalOf(ada, "message", { room, text })));
      assert.deepEqual([new Set(codes), await stored(ada)], [new Set(["unavailable"]), []]);
      backend.check = () => ALLOW;
      await ada.ok("message", { room, text: "again" });
    },
  ),
);

test(
  "an upgrade in place and a drain wait for the backend",
  withBackend(
    { nodes: 1 },
    async ({
      cluster: {
        nodes: [node],
      },
      backend,
    }) => {
      const clients = await Promise.all(
        ["websocket", "polling"].map((name) => member(node, name, { transports: [name] })),
      );
      /// The backend is slower than the timeout after which a client without such a request would be closed.
      async function withSlowRequests(act, hasBegun, ms) {
        let pending = 0;
        backend.check = backend.forward = () => (
          pending++,
          hasBegun()
            .then(() => sleep(ms))
            .then(() => ALLOW)
        );
        const acks = Promise.all([clients[0].request("message", { room, text: "1" }), clients[1].request("search", 1)]);
        await eventually("both are at the backend", () => pending === 2);
        const [, results] = await Promise.all([act(), acks]);
        assert.deepEqual(
          results.map(({ ok }) => ok),
          [true, true],
        );
      }
      const logged = logOf(node);
      await withSlowRequests(
        () => upgrade(node),
        () => logged(AT_REST),
        1000,
      );
      clients.forEach(stayed);
      await withSlowRequests(
        () => node.term(),
        () => eventually("the drain", async () => (await http(node.admin, "/readyz")).status === 503),
        4000,
      );
    },
  ),
);

test(
  "a drain finishes the events of a client that has left, and refuses late ones of a busy client",
  withBackend({ settings: { "text-type": "any" }, nodes: 1 }, async ({ cluster, backend }) => {
    const [[node], slow] = [cluster.nodes, gate()];
    const [ada, bob] = [
      await member(node, "ada", { transports: ["websocket"] }),
      await member(node, "bob", { transports: ["websocket"] }),
    ];
    backend.check = backend.forward = () => slow;
    for (const text of range(20)) ada.socket.emit("message", { room, text });
    ada.close();
    const acks = [];
    const send = () => bob.socket.emit("search", (ack) => acks.push(ack.error?.code));
    send();
    await eventually("both are at the backend", () =>
      ["message", "search"].every((name) => backend.requests.some(({ event }) => event === name)),
    );
    const restarted = cluster.restart(node);
    await eventually("a refusal", () => (send(), acks.includes("unavailable")), { every: 200 });
    slow.open(ALLOW);
    await restarted;
    assert.deepEqual(
      (await stored(await member(node, "cy"))).map(({ text }) => text),
      range(20),
    );
  }),
);

test(
  "a request that has waited for its slot gets a whole timeout",
  withBackend({ nodes: 1, settings: { "hook.timeout": "8s" } }, async ({ cluster, backend }) => {
    const USER_SLOTS = 8;
    const [node] = cluster.nodes;
    const [waiting, ...tabs] = await Promise.all(
      range(USER_SLOTS + 1).map(() => Client.ready(node.url, { user: "eve" })),
    );
    const slots = gate();
    backend.forward = () => slots;
    for (const tab of tabs) tab.socket.emit("search", 1);
    const searches = () => backend.requests.filter(({ event }) => event === "search").length;
    await eventually("all slots are taken", () => searches() === USER_SLOTS);
    backend.forward = never;
    const ack = waiting.request("search", 1);
    // The request waits while another user connects and joins.
    await member(node, "bob");
    assert.equal(searches(), USER_SLOTS);
    const freedAt = performance.now();
    slots.open(ALLOW);
    assert.equal((await ack).error.code, "unavailable");
    // A slow machine can only make this longer.
    assert.ok(performance.now() - freedAt >= 8000, "the timeout starts when the request gets its slot");
  }),
);

test(
  "a middleware changes a message before the backend checks it",
  withBackend({ nodes: 1, program: `${BUILT}/library` }, async ({ cluster, backend }) => {
    const ada = await member(cluster.nodes[0], "ada", { ns: "/table/red", auth: { user: "ada", ticket: "bought" } });
    backend.check = ({ text }) => [200, { ok: true, text: `rolled ${text}` }];
    const roll = () => ada.ok("message", { room, text: "/roll", mid: "one" });
    assert.deepEqual(await roll(), await roll());
    assert.equal(await refusalOf(ada, "message", { room, text: "/number" }), "bad_request", "it must stay a string");
    assert.deepEqual(
      (await stored(ada)).map(({ text }) => text),
      ["rolled 1"],
    );
  }),
);

test("settings that would check nothing are refused", async () => {
  const url = "--backend-url http://127.0.0.1/ --backend-secret-file none";
  for (const [flags, why] of [
    ["--backend-check message", /--backend-url must be set together/],
    [url, /--backend-url must be set together/],
    ["--webhook-url http://127.0.0.1/", /moim token secret/],
    [`${url} --backend-check messages`, /choose from message, edit/],
    [`${url} --backend-check edit --relay edit`, /only one of/],
    [`${url} --backend-forward message`, /choose another name/],
    [
      `${url} --backend-check join --webhook-url http://127.0.0.1/ --webhook-events edit`,
      /choose from message, edited/,
    ],
  ])
    assert.match(await moim(`config check --auth open ${flags}`.split(" "), { code: 2 }), why);
});

for (const [name, skip] of [["backend.mjs"], ["backend.py", missing()]]) {
  test(
    `the manual's ${name} works with the manual's commands`,
    { skip },
    withCluster({ nodes: 1, start: false }, async ({ cluster, cleanup }) => {
      const [file, port, [node]] = [(name) => join(cluster.folder, name), await freePort(), cluster.nodes];
      copyExamples(cluster.folder, name);
      for (const name of ["old.secret", "backend.secret"]) writeFileSync(file(name), await moim(["token", "secret"]));
      const flags = codeTitled(["extend/backend.md"], "start a node")
        .replaceAll("4000", port)
        .matchAll(/--(\S+) (\S+)/g);
      cluster.settings = {
        ...Object.fromEntries([...flags].map((flag) => flag.slice(1))),
        "backend-secret-file": [file("old.secret"), file("backend.secret")],
      };
      const { program, args } = commandOf("extend/backend.md", name);
      const backend = spawnGuarded({ node: () => process.execPath, python3: interpreter }[program](), args, {
        cwd: cluster.folder,
        env: { PORT: port },
        logFile: file("backend.log"),
      });
      cleanup(() => (backend.kill("SIGKILL"), backend.exit));
      node.start();
      await cluster.allReady();
      await eventually(
        "an unsigned request is refused",
        async () => (await http(port, "/", { method: "POST", body: { type: "events", events: [] } })).status === 401,
      );
      const bob = await member(node, "bob");
      assert.equal(await refusalOf(bob, "join", "staff"), "staff_only");
      bob.socket.io.engine.write(`2["message",{"room":"lobby","text":"\\ud83d","n":${"9".repeat(5000)}}]`);
      const { id } = await bob.ok("message", { room, text: "darn 점심" });
      await bob.ok("react", { room, id, emoji: "👍" });
      assert.deepEqual(
        [
          await refusalOf(bob, "react", { room, id, emoji: "darn" }),
          await refusalOf(bob, "message", { room, text: "", caption: "darn" }),
        ],
        ["rude", "rude"],
      );
      assert.equal(
        await eventually("the webhook has the message", async () => (await bob.ok("search", "점심")).found[0]),
        "**** 점심",
      );
      assert.equal((await stored(bob)).length, 2);

      const client = codeTitled(["extend/backend.md"], "bob.mjs");
      writeFileSync(file("bob.mjs"), client.replace("http://127.0.0.1:3000", node.url));
      const { stdout } = await promisify(execFile)(process.execPath, [file("bob.mjs")], { env: {}, timeout: PATIENCE });
      assert.equal(stdout, outputOf("extend/backend.md", "bob.mjs"));
    }),
  );
}
