// Values that strict JSON parsers reject reach no reader of the chat, and a packet that cannot be parsed leaves a
// trace.
import test from "node:test";
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { Backend } from "../harness/backend.mjs";
import { CAN_ALL } from "../harness/chat.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client, unique } from "../harness/client.mjs";
import { BIN, withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { BUILT } from "../harness/program.mjs";
import { Raw } from "../harness/raw.mjs";
import { releases, skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { newWebhookSecret } from "../harness/signed_backend.mjs";
import { eventually } from "../harness/wait.mjs";

const room = "lobby";
const ODD = String.raw`{"cut":"see you \ud83d","whole":"😀","\u0000key":1,"\udc00":[1e999,1.0]}`;
const READABLE = '{"cut":"see you \ufffd","whole":"😀","\ufffdkey":1,"\ufffd":[null,1.0]}';
const REJECTED = /\\ud[89a-f]|\\u0000|1e999/i;
const MESSAGE = `{"room":"${room}","text":${ODD},"quote":${ODD},"mid":"odd"}`;
const settings = { ...CAN_ALL, "user-info": "info", relay: "cursor" };

/// Sends a request whose payload is this JSON, letter for letter. Returns the packet with its ack.
function requestVerbatim(client, event, json) {
  const ackId = 1_000_000 + client.rawSent.length;
  client.manager.engine.write(`2${ackId}["${event}",${json}]`);
  return eventually(`the ack of ${event}`, () => client.raw.find((packet) => packet.startsWith(`3${ackId}[`)));
}

const ackOf = (packet) => JSON.parse(packet.slice(packet.indexOf("[")))[0];

async function post(node, path, body) {
  const response = await fetch(`http://127.0.0.1:${node.admin}${path}`, { method: "POST", body });
  assert.equal(response.status, 200, await response.text());
}

function assertReadable(what, text, expected = READABLE) {
  assert.doesNotMatch(text, REJECTED, what);
  assert.ok(text.includes(expected), `${what}: ${text}`);
}

async function member(node, user, info) {
  const client = await Client.ready(node.url, { user, auth: { user, info } });
  await client.ok("join", room);
  return client;
}

const IMPORTED = `{"room":"old","user":"ada","time":${Date.now()},"text":${ODD},"quote":${ODD}}`;
const importOddLine = (node) => moim(["import", "--keep=quote", ...adminOf(node)], { input: IMPORTED });

/// Stores the odd value in every possible place. Returns the id of Ada's message.
async function storeOddValues(node) {
  const ada = await member(node, "ada", "Ada \ud83d");
  await post(node, `/v1/rooms/${room}/data`, `{"data":${ODD}}`);
  assert.match(await importOddLine(node), /Imported 1 message/);
  const { id } = ackOf(await requestVerbatim(ada, "message", MESSAGE));
  return { ada, id };
}

async function assertPagesAreReadable(node, bob, id) {
  for (const [event, payload, expected] of [
    ["history", { room }],
    ["join", room],
    ["rooms", { details: true }],
    ["users", { room }, "Ada \ufffd"],
  ]) {
    assertReadable(event, await requestVerbatim(bob, event, JSON.stringify(payload)), expected);
  }
  const messages = `/v1/rooms/${room}/messages`;
  for (const path of [`/v1/rooms/${room}`, messages, `${messages}/${id}`, "/v1/rooms/old/messages"]) {
    assertReadable(path, (await http(node.admin, path)).text);
  }
  assertReadable("unread", (await http(node.admin, "/v1/users/bob/unread")).text);
  assertReadable("export", await moim(["export", "-", ...adminOf(node)]));
}

async function assertOriginalsAreFound(node, id) {
  assert.equal(ackOf(await requestVerbatim(await member(node, "ada"), "message", MESSAGE)).id, id);
  assert.match(await importOddLine(node), /Imported 0 messages into 1 room, and skipped 1/);
}

test(
  "every parser can read what the chat sends",
  withCluster({ nodes: 1, start: false }, async ({ cluster, step, cleanup }) => {
    const [node] = cluster.nodes;
    const backend = await Backend.start();
    cleanup(() => backend.close());
    backend.answer = () => ({ status: 200, body: ODD });
    const secretFile = join(cluster.folder, "backend.secret");
    writeFileSync(secretFile, newWebhookSecret());
    cluster.settings = {
      ...settings,
      "text-type": "any",
      "backend.url": backend.url,
      "backend.forward": "search",
      "backend.secret-file": secretFile,
    };
    node.start();
    await cluster.ready(node);
    const bob = await member(node, "bob");
    const { ada, id } = await storeOddValues(node);

    await step("in pages", () => assertPagesAreReadable(node, bob, id));

    await step("in events and acks", async () => {
      await requestVerbatim(ada, "edit", `{"room":"${room}","id":"${id}","text":${ODD}}`);
      await requestVerbatim(ada, "cursor", `{"room":"${room}","at":${ODD}}`);
      await post(node, "/v1/emit", `{"all":true,"event":"notice","args":[${ODD}]}`);
      for (const event of ["message", "moim:room", "moim:edited", "cursor", "notice"]) {
        await bob.next(event);
        const packet = bob.raw.find((packet) => packet.startsWith(`2["${event}"`));
        assertReadable(event, packet);
      }
      assertReadable("the backend's ack", await requestVerbatim(bob, "search", "1"));
    });

    await step("and retries find their originals", () => assertOriginalsAreFound(node, id));
  }),
);

/// The last release that passes odd values on unchanged.
const LAST_WITHOUT_REPLACEMENTS = "b4b147f";

for (const release of [LAST_WITHOUT_REPLACEMENTS, releases.at(-1)]) {
  test(
    `what ${release} has stored spoils no page, and is found by retries`,
    { skip: skipWithoutRelease(release) },
    withCluster({ nodes: 1, settings, start: false }, async ({ cluster }) => {
      const [node] = cluster.nodes;
      node.bin = unpack(release, cluster.folder);
      node.start();
      await cluster.ready(node);
      const earlier = await member(node, "bob");
      const { ada, id } = await storeOddValues(node);
      for (const client of [earlier, ada]) client.close();

      Object.assign(node, { bin: BIN, env: { MOIM_TEXT_TYPE: "any" } });
      await cluster.restart(node);
      await assertPagesAreReadable(node, await member(node, "bob"), id);
      await assertOriginalsAreFound(node, id);
    }),
  );
}

test(
  "the auth hook gets readable JSON, and may quote half of an emoji in its refusal",
  withCluster({ nodes: 1, auth: "hook", start: false }, async ({ cluster, cleanup }) => {
    const [node] = cluster.nodes;
    const backend = await Backend.start();
    cleanup(() => backend.close());
    backend.answer = () => ({ status: 403, body: { message: "rude: \ud83d" } });
    cluster.settings = { "hook.url": backend.url };
    node.start();
    await cluster.ready(node);

    const raw = await Raw.open(node.client);
    cleanup(() => raw.destroy());
    raw.send(`40${ODD}`);
    assertReadable("the refusal", await raw.next((packet) => packet.startsWith("44")), "rude: \ufffd");
    assert.deepEqual(backend.questions.at(-1).auth, JSON.parse(READABLE));
  }),
);

test(
  "a Rust middleware can read a message with half of an emoji",
  withCluster({ nodes: 1, program: `${BUILT}/rules` }, async ({ cluster }) => {
    const bob = await member(cluster.nodes[0], "bob");
    await bob.ok("message", { room, text: "see you \ud83d" });
    const { error } = await bob.request("message", { room, text: "heck \ud83d" });
    assert.equal(error.message, "say it in a friendly way");
  }),
);

test(
  "a packet that cannot be parsed is counted once, and logged with a throttle",
  withCluster({ nodes: 1, settings: { namespaces: "/,/group-chat" } }, async ({ cluster, step }) => {
    const [node] = cluster.nodes;
    const counted = async () =>
      Number((await http(node.admin, "/metrics")).text.match(/^moim_packets_malformed_total (\d+)/m)[1]);
    async function assertCountedOnce(send) {
      const before = await counted();
      await send();
      await eventually("the packet is counted", async () => (await counted()) > before);
      assert.equal(await counted(), before + 1);
    }

    for (const transport of ["websocket", "polling"]) {
      await step(`NaN over ${transport}, from a client with two namespaces`, async () => {
        const user = unique("python");
        const client = await Client.ready(node.url, { user, transports: [transport] });
        await Client.ready(node.url, { user, manager: client.manager, ns: "/group-chat" });
        await assertCountedOnce(async () => {
          client.manager.engine.write('2["message",{"room":"lobby","text":NaN}]');
          await client.waitReady(2);
        });
      });
    }

    for (const packet of ['{"type":"hello"}', "4hello", '40{"user":"ada","latitude":NaN}']) {
      await step(`${packet} as the first packet`, async () => {
        const raw = await Raw.open(node.client);
        await assertCountedOnce(() => raw.send(packet));
        raw.destroy();
      });
    }

    await step("text that is not UTF-8, but not a connection that is reset", async () => {
      const [reset, garbled] = [await Raw.open(node.client), await Raw.open(node.client)];
      const { sid } = await reset.connect({ user: "reset" });
      await garbled.connect({ user: "garbled" });
      await assertCountedOnce(async () => {
        reset.socket.resetAndDestroy();
        await eventually("the session is lost", async () => (await cluster.admin(node, `/v1/sids/${sid}`)).lost_at);
        garbled.send(Buffer.from("42\xed\xa0\xbd", "latin1"));
        await node.logged(/not valid UTF-8.*garbled/);
      });
    });

    await node.logged(/its auth is ignored/);
    const warnings = node.log().match(/cannot be parsed.*/g);
    assert.match(warnings[0], /NaN.*python/);
    assert.ok(warnings.some((warning) => warning.includes("plain WebSocket")));
    assert.ok(warnings.length < (await counted()), warnings.join("\n"));
  }),
);
