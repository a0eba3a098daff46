// A message's text is a string on every path, unless `text-type` is `any`. `backend/hooks.test.mjs` covers a middleware.
import test from "node:test";
import assert from "node:assert/strict";
import { CAN_ALL } from "../harness/chat.mjs";
import { Client } from "../harness/client.mjs";
import { Cluster, withCluster } from "../harness/cluster.mjs";
import { change, exported, importInto } from "../harness/export.mjs";
import { http } from "../harness/http.mjs";
import { withBackend } from "../harness/signed_backend.mjs";

const room = "lobby";
const NOT_STRINGS = [{ toString: 1 }, ["a"], 1, true, null];
const ADVICE = /text must be a string.*text-type = "any"/;
const ANY = { ...CAN_ALL, "text-type": "any" };

const jsonLines = (lines) => lines.map((line) => JSON.stringify(line)).join("\n");
const textsOf = async (node) =>
  (await exported(node)).lines.filter(({ type }) => type === "message").map(({ text }) => text);

async function member(node, user) {
  const client = await Client.ready(node.url, { user });
  await client.ok("join", room);
  return client;
}

/// Each way to store a text, as a function that resolves to the error, if any.
async function pathsOf(node) {
  const eve = await member(node, "eve");
  const { id } = await eve.ok("message", { room, text: "", picture: { width: 1 } });
  const emit = async (event, payload) => (await eve.request(event, payload)).error;
  const post = async (path, body) => (await http(node.admin, path, { method: "POST", body })).json.error;
  const at = Date.now();
  const header = { type: "moim-export", version: 1, cluster: "old", position: "00000000001", at };
  let rooms = 0;
  function importRecords(text) {
    const address = { ns: "/", room: `exported-${rooms++}` };
    const records = [
      { line: 2, digest: 1, record: { type: "room", ...address } },
      { line: 3, record: { type: "message", ...address, id: header.position, at, user: "ada", text } },
    ];
    return post("/v1/import/records", { header, records });
  }
  return Object.entries({
    message: (text) => emit("message", { room, text }),
    "direct message": (text) => emit("message", { to: "ada", text }),
    edit: (text) => emit("edit", { room, id, text }),
    "admin post": (text) => post(`/v1/rooms/${room}/messages`, { text }),
    "admin edit": (text) => post(`/v1/rooms/${room}/messages/${id}`, { text }),
    "admin direct message": (text) => post("/v1/direct", { between: ["ada", "bob"], text }),
    "admin import": (text) => post("/v1/import", { rooms: [{ room: "old", messages: [{ text, at }] }] }),
    "admin import of records": importRecords,
  });
}

test(
  "by default, every path refuses a text that is not a string",
  withCluster({ nodes: 1, settings: CAN_ALL }, async ({ cluster: { nodes } }) => {
    for (const [path, store] of await pathsOf(nodes[0])) {
      for (const text of NOT_STRINGS) {
        const error = await store(text);
        assert.equal(error?.code, "bad_request", `${path}: ${JSON.stringify(text)}`);
        assert.match(error.message, ADVICE, path);
      }
      assert.equal(await store("{}"), undefined, path);
    }
    assert.deepEqual(new Set(await textsOf(nodes[0])), new Set(["{}"]));
  }),
);

test(
  "with text-type = any, every path accepts any JSON",
  withCluster({ nodes: 1, settings: ANY }, async ({ cluster: { nodes } }) => {
    for (const [path, store] of await pathsOf(nodes[0]))
      for (const text of NOT_STRINGS) assert.equal(await store(text), undefined, `${path}: ${JSON.stringify(text)}`);
  }),
);

test(
  "a backend cannot change a text into something else",
  withBackend({ nodes: 1 }, async ({ cluster: { nodes }, backend }) => {
    const eve = await member(nodes[0], "eve");
    const { id } = await eve.ok("message", { room, text: "first" });
    backend.check = () => [200, { ok: true, text: { toString: 1 } }];
    for (const [event, target] of [
      ["message", { room }],
      ["message", { to: "ada" }],
      ["edit", { room, id }],
    ])
      assert.equal((await eve.request(event, { ...target, text: "second" })).error?.code, "unavailable");
    await nodes[0].logged(ADVICE);
    assert.deepEqual(await textsOf(nodes[0]), ["first"]);
  }),
);

test(
  "imports and stored texts",
  withCluster({ nodes: 1, settings: ANY }, async ({ cluster, step, cleanup }) => {
    const [source] = cluster.nodes;
    async function another(settings) {
      const other = await Cluster.start({ nodes: 1, settings });
      cleanup(() => other.destroy());
      return other.nodes[0];
    }
    const strict = await another({});
    const time = Date.now();
    // The strings fill more than one batch, which a late refusal would leave behind.
    const strings = Array.from({ length: 1200 }, (_, n) => ({ room: `a${n % 2}`, user: "ada", text: `${n}`, time }));
    const fileEndingWith = (text) => jsonLines([...strings, { room, user: "ada", text, time }]);
    async function assertRefused(input, line) {
      for (const flags of [["--dry-run"], []]) {
        const output = await importInto(strict, input, { flags, code: 2 });
        assert.match(output, new RegExp(`line ${line}: ${ADVICE.source}.*nothing was imported`, "s"));
      }
      assert.deepEqual(await textsOf(strict), []);
    }

    await step("another chat's file is refused before anything is stored", async () => {
      for (const text of NOT_STRINGS.filter((text) => text !== null)) await assertRefused(fileEndingWith(text), 1201);
      assert.match(await importInto(source, fileEndingWith({ toString: 1 })), /Imported 1201 messages/);
    });

    await step("so is a moim export, which imports whole with text-type = any", async () => {
      for (const text of NOT_STRINGS) await change(source, `/v1/rooms/${room}/messages`, { text });
      const { text, lines } = await exported(source);
      await assertRefused(text, lines.findIndex((line) => typeof line.text === "object") + 1);
      const target = await another(ANY);
      await importInto(target, text);
      assert.deepEqual(await textsOf(target), await textsOf(source));
    });

    await step("a text that a user's export withholds becomes empty, and a CSV cell is a string", async () => {
      const { id } = await change(source, "/v1/rooms/hr/messages", { user: "bob", text: "draft" });
      await change(source, `/v1/rooms/hr/messages/${id}`, { text: "secret" });
      const { text } = await exported(source, "--user", "bob");
      assert.match(text, /"text":null/);
      await importInto(strict, text);
      await importInto(strict, `room,user,text,time\nsheet,ada,42,${time}\nsheet,ada,true,${time}`);
      assert.deepEqual(await textsOf(strict), ["", "42", "true"]);
    });

    await step("stored texts stay readable with text-type = string, and can be replaced", async () => {
      source.env.MOIM_TEXT_TYPE = "string";
      await cluster.restart(source);
      const ada = await member(source, "ada");
      const { messages } = await ada.ok("history", { room });
      assert.deepEqual(
        messages.map(({ text }) => text),
        [{ toString: 1 }, ...NOT_STRINGS],
      );
      const { id } = messages[0];
      assert.match((await ada.request("edit", { room, id, text: 1 })).error.message, ADVICE);
      await ada.ok("edit", { room, id, text: "mended" });
    });
  }),
);
