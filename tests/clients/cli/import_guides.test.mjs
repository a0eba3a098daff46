// The recipes in the import and export guides, and imports that must not add or lose anything silently.
import test from "node:test";
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { dirname, join, resolve } from "node:path";
import { text as readText } from "node:stream/consumers";
import { CAN_ALL } from "../harness/chat.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client } from "../harness/client.mjs";
import { BIN, Cluster, withCluster } from "../harness/cluster.mjs";
import { change, exported, importInto } from "../harness/export.mjs";
import { http } from "../harness/http.mjs";
import { skipWithout } from "../harness/installed.mjs";
import { codeTitled } from "../harness/manual.mjs";
import { eventually } from "../harness/wait.mjs";

const DAY = 86_400_000;
const options = { nodes: 1, settings: { ...CAN_ALL, "history.size": 5000, "history.ttl": "10d" } };
const jsonLines = (lines) => lines.map((line) => JSON.stringify(line)).join("\n");
const recordsOf = async (node, ...types) => (await exported(node)).lines.filter(({ type }) => types.includes(type));
const deleteRoom = (node, room) => change(node, `/v1/rooms/${room}`, undefined, "DELETE");

function runRecipe(node, title, { cwd = node.cluster.folder, code = 0 } = {}) {
  const script = `moim() { "$0" "$@" ${adminOf(node).join(" ")}; }\n${codeTitled(["operate/import.md", "operate/export.md"], title)}`;
  const { status, stderr } = spawnSync("bash", ["-c", script, resolve(BIN)], { cwd, encoding: "utf8" });
  assert.equal(status, code, stderr);
  return stderr;
}

/// Imports through a proxy, which holds the second batch until `interfere` has finished.
async function importWithInterference(node, input, interfere, { flags = [], code = 0 } = {}) {
  let batches = 0;
  const proxy = createServer(async (request, response) => {
    const body = request.method === "POST" ? JSON.parse(await readText(request)) : undefined;
    if (body && !body.check && ++batches === 2) await interfere();
    const { status, text } = await http(node.admin, request.url, { method: request.method, body });
    response.writeHead(status).end(text);
  });
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  return moim(["import", ...flags, "--admin", `127.0.0.1:${proxy.address().port}`], { input, code }).finally(() =>
    proxy.close(),
  );
}

test(
  "recipes that use jq",
  { skip: skipWithout("jq") },
  withCluster(options, async ({ cluster, step }) => {
    const [node] = cluster.nodes;
    const start = Math.floor(Date.now() / 1000) - 3600;
    const ts = (second) => `${start + second}.000100`;
    const message = (second, fields) => ({
      type: "message",
      user: "U1",
      ts: ts(second),
      user_profile: { email: "secret" },
      ...fields,
    });
    const cwd = join(cluster.folder, "slack");
    const write = (path, text) => {
      mkdirSync(dirname(join(cwd, path)), { recursive: true });
      writeFileSync(join(cwd, path), text);
    };
    const oddName = '-회의 "a" [b]*';
    for (const [path, content] of Object.entries({
      "users.json": [{ id: "U1" }],
      "notes/canvas_in_the_conversation.json": [{ id: "F1", url_private: "secret" }],
      "__uploads/F2/2025-01-01.json": "secret",
      [`${oddName}/2025-01-01.json`]: [message(0, { text: "odd" })],
      "general/canvas_in_the_conversation.json": { id: "F3" },
      "general/2025-01-01.json": [
        message(0, { text: "final" }),
        message(1, { subtype: "message_changed", text: "final", original: message(0, { text: "secret" }) }),
        message(3, { subtype: "message_deleted", original: message(2, { text: "secret" }) }),
        message(4, { subtype: "tombstone", text: "This message was deleted." }),
        message(5, { files: [{ name: "cat.png", url_private: "secret" }, { mode: "tombstone" }] }),
      ],
      "general/2025-01-02.json": [
        message(6, { user: undefined, bot_id: "B1", text: "", attachments: [{ text: "reply" }], thread_ts: ts(0) }),
      ],
    }))
      write(path, JSON.stringify(content, null, 4));

    await step("a damaged Slack export imports nothing", async () => {
      write("general/2025-01-03.json", "[{");
      runRecipe(node, "import a Slack export", { cwd, code: 1 });
      assert.deepEqual(await recordsOf(node, "message"), []);
    });

    await step("each Slack message arrives once, without earlier texts or private fields", async () => {
      write("general/2025-01-03.json", "[]");
      runRecipe(node, "import a Slack export", { cwd });
      const ids = (second) => ({ original_id: ts(second), ts: ts(second) });
      assert.deepEqual(
        (await recordsOf(node, "message")).map(({ room, user, text, fields }) => [room, user, text, fields]),
        [
          [oddName, "U1", "odd", ids(0)],
          ["general", "U1", "final", ids(0)],
          ["general", "U1", "", { ...ids(5), files: ["cat.png"] }],
          ["general", "B1", "reply", { ...ids(6), thread_ts: ts(0) }],
        ],
      );
    });

    await step("exported messages can be appended to a room", async () => {
      await change(node, "/v1/rooms/lobby/messages", { text: "hi" });
      await moim(["export", join(cluster.folder, "chat.jsonl"), ...adminOf(node)]);
      runRecipe(node, "append exported messages");
      const [first, appended] = (await recordsOf(node, "message")).filter(({ room }) => room === "lobby");
      assert.deepEqual([appended.text, appended.fields], ["hi", { original_id: first.id }]);
    });
  }),
);

test(
  "bans and blocks in an export",
  withCluster(options, async ({ cluster, step, cleanup }) => {
    const [node] = cluster.nodes;
    const ada = await Client.ready(node.url, { user: "ada" });
    await change(node, "/v1/users/eve/join", { room: "lobby" });
    const { room: conversation } = await ada.ok("message", { to: "eve", text: "hi" });
    await ada.ok("block", { user: "eve" });
    await change(node, "/v1/users/eve/ban", {});
    const backup = join(cluster.folder, "chat.backup");
    await moim(["backup", backup, ...adminOf(node)]);
    const whole = await exported(node);
    const ofConversation = await exported(node, "--room", conversation);
    await change(node, "/v1/users/eve/unban", {});
    await ada.ok("block", { user: "eve", remove: true });
    const restrictions = async (target) => (await recordsOf(target, "ban", "block")).map(({ type }) => type);
    async function restoreConversation() {
      for (const { text } of [ofConversation, whole]) {
        await deleteRoom(node, conversation);
        assert.match(
          await importInto(node, text, { flags: ["--skip-existing"] }),
          /Imported 1 room.*skipping the block of "eve" by "ada".*100%/s,
        );
        assert.deepEqual(await restrictions(node), []);
      }
    }

    await step("they do not return with a room", async () => {
      await deleteRoom(node, "lobby");
      assert.match(runRecipe(node, "restore one room"), /skipping the ban on "eve"/);
      await restoreConversation();
    });

    await step("nor after the cluster was restored under a new id", async () => {
      await moim(["backup", backup, ...adminOf(node)]);
      await node.kill9();
      node.data += "-restored";
      await moim(["restore", backup, "--data", node.data]);
      node.start();
      await cluster.ready(node);
      await restoreConversation();
    });

    await step("a conversation moves with its blocks, and a cluster with its bans too", async () => {
      const other = await Cluster.start(options);
      cleanup(() => other.destroy());
      const [target] = other.nodes;
      assert.match(await importInto(target, ofConversation.text), /skipping the ban on "eve"/);
      assert.deepEqual(await restrictions(target), ["block"]);
      await importInto(target, whole.text);
      assert.deepEqual(await restrictions(target), ["block", "ban"]);
    });
  }),
);

test(
  "a room that disappears during its import",
  withCluster(options, async ({ cluster, step }) => {
    const [node] = cluster.nodes;
    const now = Date.now();
    const messages = (room, expired = 0) =>
      Array.from({ length: 1500 }, (_, n) => ({
        type: "message",
        ns: "/",
        room,
        id: `${n + 1}`.padStart(11, "0"),
        at: n < expired ? now - 20 * DAY : now,
        user: "ada",
        text: `${n}`,
      }));
    const exportOf = (room, expired) =>
      jsonLines([
        { type: "moim-export", version: 1, cluster: "old", position: "00000010000", at: now },
        { type: "room", ns: "/", room },
        ...messages(room, expired),
        { type: "end", records: 1501 },
      ]);
    const entries = async (room) => (await http(node.admin, `/v1/rooms/${room}`)).json.entries;

    await step("a deletion fails the import, with or without --allow-expired", async () => {
      for (const [expired, flags] of [
        [0, []],
        [0, ["--allow-expired"]],
        [500, ["--allow-expired"]],
      ]) {
        const output = await importWithInterference(node, exportOf("gone", expired), () => deleteRoom(node, "gone"), {
          flags,
          code: 3,
        });
        assert.match(output, /"gone" was deleted during its import/);
        assert.equal(await entries("gone"), undefined);
      }
    });

    await step("an expiry does not", async () => {
      const expiry = () => eventually("the room expires", async () => (await entries("aged")) === undefined);
      assert.match(
        await importWithInterference(node, exportOf("aged", 1200), expiry, { flags: ["--allow-expired"] }),
        /Imported 1 room,.*had expired/s,
      );
      await eventually("only the recent messages remain", async () => (await entries("aged")) === 300);
    });

    await step("a deletion is also reported for another chat's messages", async () => {
      const input = jsonLines(messages("foreign").map((message) => ({ ...message, type: undefined })));
      assert.match(
        await importWithInterference(node, input, () => deleteRoom(node, "foreign")),
        /warning: room "foreign" contains only \d+ of 1500/,
      );
      await deleteRoom(node, "foreign");
      assert.doesNotMatch(await importInto(node, input), /warning/);
    });

    await step("a request with an empty check imports nothing", async () => {
      const [header, room, first] = exportOf("checked")
        .split("\n", 3)
        .map((line) => JSON.parse(line));
      const records = [
        { line: 2, record: room, digest: 1 },
        { line: 3, record: first },
      ];
      for (const check of [{}, []]) await change(node, "/v1/import/records", { header, records, check });
      assert.equal((await http(node.admin, "/v1/rooms/checked?consistency=linearizable")).status, 404);
    });

    await step("the fragment of an interrupted import is called incomplete", async () => {
      const input = exportOf("fragment");
      const [header, room, first] = input.split("\n", 3).map((line) => JSON.parse(line));
      await change(node, "/v1/import/records", {
        header,
        continues: true,
        records: [
          { line: 2, record: room, digest: 1 },
          { line: 3, record: first },
        ],
      });
      assert.match(await importInto(node, input, { code: 3 }), /"fragment" in "\/" is incomplete/);
      assert.match(await importInto(node, input, { flags: ["--skip-existing"] }), /warning: .* is incomplete/);
    });
  }),
);
