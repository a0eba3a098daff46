// A webhook that fails: no member can stop it, an operator can skip an event, and the backend hears of every loss.
import test from "node:test";
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import Fastify from "fastify";
import { CAN_ALL } from "../harness/chat.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client } from "../harness/client.mjs";
import { BIN, withCluster } from "../harness/cluster.mjs";
import { copyExamples } from "../harness/examples.mjs";
import { spawnGuarded } from "../harness/guard.mjs";
import { http } from "../harness/http.mjs";
import { freePort } from "../harness/ports.mjs";
import { skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { ALLOW, gate, newWebhookSecret, withBackend } from "../harness/signed_backend.mjs";
import { eventually } from "../harness/wait.mjs";
import { run } from "../hosts/command.mjs";

const room = "lobby";
const MESSAGES_ONLY = { "webhook.events": "message", "webhook.timeout": "60s" };
const LONE_NODE = { nodes: 1, settings: MESSAGES_ONLY };
/// A release that has the webhook, and sends no gap after a restore.
const OLD_RELEASE = "a7cd9a8";
/// Difference that the clocks and timers of two processes may have.
const CLOCK_TOLERANCE_MS = 20;

/// JSON that a member sends, and what the backend gets for it.
const RENAMED_KEYS = [
  ['{"__proto__":{"a":1}}', '{"__proto___":{"a":1}}'],
  ['{"constructor":{"a":1,"prototype":{}}}', '{"constructor":{"a":1,"prototype_":{}}}'],
  ['{"\\u005f_prot\\u006F__" : 1}', '{"__proto___":1}'],
  ['{"\\u0063onstructor" : { "pr\\u006ftotype" : null }}', '{"constructor":{"prototype_":null}}'],
  ['{"a":[{"b":{"__proto__":{"__proto__":[]}}}]}', '{"a":[{"b":{"__proto___":{"__proto___":[]}}}]}'],
  [
    '{"constructor":{"constructor":{"prototype":1},"a":["}"],"prototype":2}}',
    '{"constructor":{"constructor":{"prototype_":1},"a":["}"],"prototype_":2}}',
  ],
  ['{"\\u0000a":{"\\u0000":1}}', '{"\\ufffda":{"\\ufffd":1}}'],
];
/// JSON that only resembles those keys.
const UNCHANGED_KEYS = [
  '{"prototype":{"constructor":null},"constructor":[{"prototype":1}]}',
  '{"constructor":{"a":{"prototype":1}},"b":{"prototype":1}}',
  '{"a":"__proto__","b":"\\"__proto__\\":1","c":["__proto__"],"constructor":"prototype"}',
];

const post = async (node, text) =>
  (await http(node.admin, `/v1/rooms/${room}/messages`, { method: "POST", body: { text } })).json.id;
const eventIdOf = (messageId) => `${messageId}-000000`;
const isDelivered = (backend, id) =>
  eventually(`${id} is delivered`, () => backend.dataOf("message").some((message) => message.id === id));
/// All events that the backend got in its requests from this index on, accepted or not.
const eventsFrom = (backend, index) => backend.requests.slice(index).flatMap(({ events }) => events ?? []);
const eventFailures = async (node) =>
  Number((await http(node.admin, "/metrics")).text.match(/^moim_webhook_event_failures (\d+)/m)[1]);
const status = (node) => moim(["status", ...adminOf(node)]);
/// A backend's function that gives `failure` to each batch with the text "refused".
const refusingWith =
  (failure) =>
  ({ events }) =>
    events.some(({ data }) => data.text === "refused") ? failure : ALLOW;

/// Posts the texts while the backend holds an earlier batch, so that they are one backlog. `respond` gets the batches after that one.
/// Texts in an inner array are posted at once. Returns the ids of the messages, in order.
async function postBacklog(node, backend, texts, respond) {
  const [arrived, released, ids] = [gate(), gate(), []];
  backend.events = () => (arrived.open(), released);
  await post(node, "held");
  await arrived;
  for (const group of texts) ids.push(...(await Promise.all([group].flat().map((text) => post(node, text)))));
  backend.events = respond;
  released.open(ALLOW);
  return ids.sort();
}

/// Sends a request whose payload is this JSON, letter for letter. Returns its ack.
async function requestVerbatim(client, event, json) {
  // The stock client counts its own acks from 0, and ignores others.
  const ackId = 1_000_000 + client.rawSent.length;
  client.manager.engine.write(`2${ackId}["${event}",${json}]`);
  const packet = await eventually(`the ack of ${event} ${json}`, () =>
    client.raw.find((packet) => packet.startsWith(`3${ackId}[`)),
  );
  const [ack] = JSON.parse(packet.slice(packet.indexOf("[")));
  assert.equal(ack.ok, true, `${event} ${json}: ${JSON.stringify(ack)}`);
  return ack;
}

/// Ends all nodes, and gives the first one an empty data folder.
async function loseAllData(cluster) {
  await Promise.all(cluster.nodes.map((node) => node.kill9()));
  cluster.nodes[0].data += "-next";
}

async function start(node) {
  node.start();
  await node.cluster.ready(node);
}

test(
  "Fastify parses every request, whatever keys a member sends",
  withCluster({ nodes: 1, start: false }, async ({ cluster, step, cleanup }) => {
    const [[node], app, requests] = [cluster.nodes, Fastify({ forceCloseConnections: true }), []];
    app.post("/", async ({ body }) => (requests.push(body), { ok: true }));
    const [url, secretFile] = [
      await app.listen({ port: 0, host: "127.0.0.1" }),
      join(cluster.folder, "backend.secret"),
    ];
    cleanup(() => app.close());
    writeFileSync(secretFile, newWebhookSecret());
    cluster.settings = {
      ...CAN_ALL,
      "text-type": "any",
      "backend.secret-file": secretFile,
      "backend.url": url,
      "webhook.url": url,
      "backend.check": "message,edit,react",
      "backend.forward": "search",
      "hook.timeout": "60s",
    };
    await start(node);
    const [ada, bob] = await Promise.all(["ada", "bob"].map((user) => Client.ready(node.url, { user })));
    for (const client of [ada, bob]) await client.ok("join", room);
    const lastRequest = (type) => requests.findLast((request) => request.type === type);
    const delivered = (type, id) =>
      eventually(`${type} at the webhook`, () =>
        eventsFrom({ requests }, 0).find((event) => event.type === type && event.data.id === id),
      );
    /// Checks that a message has this JSON as its text, and its keys as fields.
    function assertHas(message, json) {
      const expected = JSON.parse(json);
      const fields = Object.fromEntries(Object.entries(message).filter(([key]) => Object.hasOwn(expected, key)));
      assert.deepEqual([message.text, fields], [expected, expected]);
    }

    for (const [sent, expected] of [...RENAMED_KEYS, ...UNCHANGED_KEYS.map((json) => [json, json])]) {
      await step(sent, async () => {
        const content = `"room":"${room}","text":${sent},${sent.slice(1, -1)}`;
        const forMembers = sent.includes("\\u0000") ? expected : sent;
        async function expectEverywhere(id, { atWebhook, atMember }) {
          const { text, fields } = lastRequest("check");
          assertHas({ text, ...fields }, expected);
          assertHas((await delivered(atWebhook, id)).data, expected);
          assertHas((await bob.next(atMember, (message) => message.id === id))[0], forMembers);
        }
        await expectEverywhere((await requestVerbatim(ada, "message", `{${content}}`)).id, {
          atWebhook: "message",
          atMember: "message",
        });
        const { id } = await ada.ok("message", { room, text: "draft" });
        await requestVerbatim(ada, "edit", `{"id":"${id}",${content}}`);
        await expectEverywhere(id, { atWebhook: "edited", atMember: "moim:edited" });
        await requestVerbatim(ada, "search", sent);
        assert.deepEqual(lastRequest("forward").args, [JSON.parse(expected)]);
      });
    }

    await step("only the webhook gets U+FFFD for U+0000 in a text", async () => {
      const { id } = await ada.ok("message", { room, text: "a\0" });
      assert.deepEqual([lastRequest("check").text, (await delivered("message", id)).data.text], ["a\0", "a\ufffd"]);
    });
  }),
);

test(
  "a failure that repeats halves the batch",
  withBackend(
    LONE_NODE,
    async ({
      cluster: {
        nodes: [node],
      },
      backend,
      step,
    }) => {
      const backlog = Array(6).fill(Array(50).fill("good"));

      await step("a backend that fails on more than 100 events gets a backlog of 300", async () => {
        const ids = await postBacklog(node, backend, backlog, ({ events }) => (events.length > 100 ? [502] : ALLOW));
        await isDelivered(backend, ids.at(-1));
        assert.deepEqual(
          backend
            .dataOf("message")
            .slice(-ids.length)
            .map(({ id }) => id),
          ids,
        );
      });

      for (const [name, failure] of [
        ["status 400", [400]],
        ["status 500", [500]],
        ["a reset connection", undefined],
      ]) {
        await step(`the events before one that gets ${name} arrive`, async () => {
          const [, good, , last] = await postBacklog(
            node,
            backend,
            ["good", "good", "refused", "good"],
            refusingWith(failure),
          );
          await isDelivered(backend, good);
          backend.events = () => ALLOW;
          await isDelivered(backend, last);
        });
      }

      await step("the batch grows back quickly", async () => {
        const [refused] = await postBacklog(node, backend, ["refused", "good"], refusingWith([500]));
        await eventually(
          "the event is sent alone",
          () =>
            backend.requests
              .at(-1)
              .events.map(({ data }) => data.id)
              .join() === refused,
        );
        const sizes = [];
        const ids = await postBacklog(node, backend, backlog, ({ events }) => (sizes.push(events.length), ALLOW));
        await isDelivered(backend, ids.at(-1));
        assert.ok(sizes.length <= 12, `batches of ${sizes.join(", ")} events`);
      });
    },
  ),
);

test(
  "Retry-After",
  withBackend(
    LONE_NODE,
    async ({
      cluster: {
        nodes: [node],
      },
      backend,
      step,
    }) => {
      const retryAfter = (status, value) => [status, "", { "retry-after": value }];
      const inSeconds = () => ({ value: 1, due: Date.now() + 1000 });
      const asDate = () => {
        const value = new Date(Date.now() + 2000).toUTCString();
        return { value, due: Date.parse(value) };
      };

      for (const [failure, delay] of [
        [429, inSeconds],
        [503, asDate],
        [500, inSeconds],
      ]) {
        await step(`delays the next attempt after status ${failure}`, async () => {
          let requested;
          const retried = gate();
          const [id] = await postBacklog(node, backend, ["good"], () => {
            if (requested) return (retried.open(Date.now()), ALLOW);
            requested = delay();
            return retryAfter(failure, requested.value);
          });
          await isDelivered(backend, id);
          const earlyByMs = requested.due - (await retried);
          assert.ok(earlyByMs <= CLOCK_TOLERANCE_MS, `${earlyByMs} ms too early`);
        });
      }

      await step("with status 429 or 503 blames no event", async () => {
        const released = gate();
        const responses = [...[429, 429, 429, 503].map((failure) => retryAfter(failure, 0)), released];
        const [id] = await postBacklog(node, backend, ["good"], () => responses.shift());
        const report = await eventually("the last failure", async () =>
          (await status(node)).match(/^.*status 503.*$/m),
        );
        released.open(ALLOW);
        assert.doesNotMatch(report[0], /webhook skip/);
        await isDelivered(backend, id);
      });

      await step("is not needed for status 429 to keep the size of a batch", async () => {
        const sizes = [];
        const ids = await postBacklog(node, backend, Array(8).fill("good"), ({ events }) =>
          sizes.push(events.length) > 3 ? ALLOW : [429, ""],
        );
        await isDelivered(backend, ids.at(-1));
        assert.deepEqual(sizes, [8, 8, 8, 8]);
      });

      await step("ends with a skip", async () => {
        const [seconds, began] = [60, Date.now()];
        const [id] = await postBacklog(node, backend, ["refused"], refusingWith(retryAfter(500, seconds)));
        await eventually("the failure", async () => (await status(node)).includes("status 500"));
        await moim(["webhook", "skip", eventIdOf(id), ...adminOf(node)]);
        await isDelivered(backend, await post(node, "good"));
        assert.ok(Date.now() - began < seconds * 1000);
      });
    },
  ),
);

test(
  "an event that keeps failing",
  withBackend({ settings: MESSAGES_ONLY }, async ({ cluster, backend, step }) => {
    const leader = await cluster.leader();
    const [follower] = cluster.others(leader);
    const skip = (id) => http(follower.admin, "/v1/webhook/skip", { method: "POST", body: { id } });
    const isOldest = (id) =>
      eventually(`${id} is the oldest`, async () => (await cluster.admin(follower, "/v1/webhook")).oldest?.id === id);
    const messages = await postBacklog(
      leader,
      backend,
      ["good", "refused", "good", "refused", "good"],
      refusingWith([400]),
    );
    const [before, refused, between, refusedToo, after] = messages.map(eventIdOf);

    await step("is named by the status, a metric and a route", async () => {
      const warning = await eventually("the warning", async () =>
        (await status(follower)).split("\n").find((line) => line.includes(`moim webhook skip ${refused}`)),
      );
      for (const word of [leader.name, "message", room]) assert.match(warning, new RegExp(`\\b${word}\\b`));
      await eventually("the metric counts the attempts", async () => (await eventFailures(leader)) >= 2);
      await isOldest(refused);
      const { events, bytes, dropped, oldest } = await cluster.admin(follower, "/v1/webhook");
      assert.deepEqual([events, bytes > 0, dropped], [4, true, 0]);
      assert.deepEqual(
        oldest,
        eventsFrom(backend, 0).find(({ id }) => id === refused),
      );
      assert.match(await moim(["webhook", "show", ...adminOf(follower)]), new RegExp(`4 events[^]*${refused}`));
    });

    await step("is the only one that can be skipped", async () => {
      assert.deepEqual((await skip(before)).json, { ok: true, skipped: false });
      for (const id of [between, refusedToo, `${messages.at(-1)}-000009`])
        assert.equal((await skip(id)).status, 409, id);
      for (const id of ["", "nonsense", 7, undefined]) assert.equal((await skip(id)).status, 400, `${id}`);
      assert.equal((await cluster.admin(follower, "/v1/webhook")).events, 4);
    });

    await step("is skipped once, through any node", async () => {
      assert.deepEqual((await skip(refused)).json, { ok: true, skipped: true });
      assert.deepEqual((await skip(refused)).json, { ok: true, skipped: false });
      await isOldest(refusedToo);
      await moim(["webhook", "skip", refusedToo, ...adminOf(follower)]);
    });

    await step("becomes a gap, and all later events follow", async () => {
      await isDelivered(backend, messages.at(-1));
      const expected = [
        [before, "message"],
        [refused, "gap"],
        [between, "message"],
        [refusedToo, "gap"],
        [after, "message"],
      ];
      assert.deepEqual(
        backend.delivered.slice(-5).map(({ id, type }) => [id, type]),
        expected,
      );
      await eventually(
        "the backlog is empty",
        async () => (await cluster.admin(follower, "/v1/webhook")).oldest === null,
      );
      await eventually("the metric is reset", async () => (await eventFailures(leader)) === 0);
      await cluster.stateHashes();
    });

    await step("may be a gap, which needs --gap", async () => {
      const respond = ({ events }) =>
        events.some(({ type, data }) => type === "gap" || data.text === "refused") ? [400] : ALLOW;
      const [id] = (await postBacklog(leader, backend, ["refused"], respond)).map(eventIdOf);
      await isOldest(id);
      for (const skipped of [true, false]) assert.deepEqual((await skip(id)).json, { ok: true, skipped });
      await eventually("the warning", async () => (await status(follower)).includes(`moim webhook skip ${id} --gap`));
      await moim(["webhook", "skip", id, "--gap", ...adminOf(follower)]);
      await isDelivered(backend, await post(leader, "good"));
    });

    await step("is not blamed for a backend that is down", async () => {
      await eventually("the earlier warnings end", async () => !(await status(follower)).includes("webhook"));
      backend.close();
      await post(leader, "good");
      await eventually("the warning", async () => (await status(follower)).includes("webhook.url"));
      assert.doesNotMatch(await status(follower), /webhook skip/);
      assert.equal(await eventFailures(leader), 0);
    });
  }),
);

test(
  "only an operator skips an event",
  withBackend(LONE_NODE, async ({ cluster, backend }) => {
    const [[node], tokensFile] = [cluster.nodes, join(cluster.folder, "operators")];
    const [id] = await postBacklog(node, backend, ["refused"], refusingWith([400]));
    await eventually("the event is refused", () => eventsFrom(backend, 0).some(({ data }) => data.id === id));
    const [reader, operator] = await Promise.all(
      ["read", "operate"].map(async (role) => (await run(BIN, ["token", "admin", "--role", role])).split("\n")),
    );
    writeFileSync(tokensFile, [reader, operator].map(([, line]) => line).join("\n"));
    node.env = { MOIM_ADMIN_TOKENS_FILE: tokensFile };
    await node.kill9();
    await start(node);
    const skipAs = ([token]) =>
      http(node.admin, "/v1/webhook/skip", {
        method: "POST",
        body: { id: eventIdOf(id) },
        headers: { authorization: `Bearer ${token}` },
      });
    assert.equal((await skipAs(reader)).status, 403);
    assert.deepEqual((await skipAs(operator)).json, { ok: true, skipped: true });
  }),
);

/// Starts the node of a restored or recovered cluster. Its webhook must begin with a gap above all events that the backend has seen.
async function expectGapFirst(node, backend) {
  const [count, lastId] = [backend.requests.length, backend.delivered.at(-1).id];
  await start(node);
  const first = await eventually("an event", () => eventsFrom(backend, count)[0]);
  assert.equal(first.type, "gap");
  assert.ok(first.id > lastId, `${first.id} is above ${lastId}`);
  await isDelivered(backend, await post(node, "afterwards"));
}

for (const [maker, skip, program] of [
  ["this version", false, () => BIN],
  [OLD_RELEASE, skipWithoutRelease(OLD_RELEASE), (folder) => unpack(OLD_RELEASE, folder)],
]) {
  test(
    `a cluster that is restored from a backup of ${maker} sends a gap first`,
    { skip },
    withBackend(LONE_NODE, async ({ cluster, backend }) => {
      const [[node], backup] = [cluster.nodes, join(cluster.folder, "chat.backup")];
      await loseAllData(cluster);
      node.bin = program(cluster.folder);
      await start(node);
      await post(node, "kept");
      await run(node.bin, ["backup", backup, ...adminOf(node)]);
      await isDelivered(backend, await post(node, "lost"));
      await loseAllData(cluster);
      await moim(["restore", backup, "--data", node.data]);
      node.bin = BIN;
      await expectGapFirst(node, backend);
    }),
  );
}

test(
  "a recovered cluster sends a gap first",
  withBackend({ settings: MESSAGES_ONLY }, async ({ cluster, backend }) => {
    const [leader, survivor] = [await cluster.leader(), await cluster.follower()];
    await isDelivered(backend, await post(leader, "kept"));
    await survivor.kill9();
    await isDelivered(backend, await post(leader, "lost"));
    await Promise.all(cluster.others(survivor).map((node) => node.kill9()));
    await moim(["node", "recover", "--data", survivor.data, "--force"]);
    await expectGapFirst(survivor, backend);
  }),
);

test(
  "the manual's backend handles the events of a new cluster",
  withCluster({ nodes: 1, start: false }, async ({ cluster, step, cleanup }) => {
    const [file, port, [node]] = [(name) => join(cluster.folder, name), await freePort(), cluster.nodes];
    copyExamples(cluster.folder, "backend.mjs");
    writeFileSync(file("backend.secret"), newWebhookSecret());
    const backend = spawnGuarded(process.execPath, ["backend.mjs"], {
      cwd: cluster.folder,
      env: { PORT: port },
      logFile: file("backend.log"),
    });
    cleanup(() => (backend.kill("SIGKILL"), backend.exit));
    await eventually("the backend listens", () => http(port, "/"));
    const url = `http://127.0.0.1:${port}`;
    cluster.settings = {
      "backend.secret-file": file("backend.secret"),
      "backend.url": url,
      "backend.forward": "search",
      "webhook.url": url,
    };

    let lastId = "";
    /// The backend skips an event whose id is not above all earlier ones, and would not find its message.
    async function startAndExpectHigherIds(text) {
      await start(node);
      const ada = await Client.ready(node.url, { user: "ada" });
      await ada.ok("join", room);
      const { id } = await ada.ok("message", { room, text });
      assert.ok(id > lastId, `${id} is above ${lastId}`);
      lastId = id;
      await eventually("the backend has the message", async () => (await ada.ok("search", text)).found.includes(text));
      ada.close();
    }
    await startAndExpectHigherIds("first");

    await step("after one that has come further", async () => {
      for (let nth = 0; nth < 10; nth++) lastId = await post(node, "further");
      await loseAllData(cluster);
      await startAndExpectHigherIds("new");
    });

    await step("after one that was just restarted", async () => {
      await node.kill9();
      await startAndExpectHigherIds("restarted");
      await loseAllData(cluster);
      await startAndExpectHigherIds("new after a restart");
    });

    await step("after one that was just restored", async () => {
      await moim(["backup", file("chat.backup"), ...adminOf(node)]);
      await loseAllData(cluster);
      await moim(["restore", file("chat.backup"), "--data", node.data]);
      await startAndExpectHigherIds("restored");
      await loseAllData(cluster);
      await startAndExpectHigherIds("new after a restore");
    });
  }),
);
