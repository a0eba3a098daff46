// `moim import` against a node with clients, and what becomes of imported messages.
import test from "node:test";
import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { freePort } from "../harness/ports.mjs";

const settings = { namespaces: "/,/group-chat", "history.size": 3000, "history.ttl": "36500d" };
const AT = 1512085950000;
const lines = (messages) =>
  messages.map((message) => JSON.stringify({ room: "lobby", user: "old", text: "ok", ...message })).join("\r\n");
const many = (room, length) => Array.from({ length }, (_, n) => ({ room, time: AT + Math.floor(n / 7) }));

test(
  "import",
  withCluster({ nodes: 1, settings }, async ({ cluster, step }) => {
    const [node] = cluster.nodes;
    const run = (input, code) => moim(["import", "-", ...adminOf(node)], { input, code });
    const entries = async (room) => (await http(node.admin, `/v1/rooms/${room}`)).json.entries;
    const exported = lines([
      { text: "third", time: "2017-11-30T23:52:31Z", user: "eve" },
      { text: "second", ts: "1512085950.000216" },
      { text: "first", at: AT, id: 7, fields: { type: "note" } },
      { ns: "/group-chat", time: AT },
    ]);

    await step("messages keep their times and fields, and notify nobody", async () => {
      const ada = await Client.ready(node.url, { user: "ada" });
      await ada.ok("join", "lobby");
      const file = join(cluster.folder, "export.jsonl");
      writeFileSync(file, `\ufeff${exported}`, "utf16le");
      assert.match(
        await moim(["import", file, ...adminOf(node)]),
        /Imported 4 messages into 2 rooms.*4 of 4 messages/s,
      );
      const { messages } = await ada.ok("history", { room: "lobby" });
      assert.deepEqual(
        messages.map(({ text, at }) => [text, at]),
        [
          ["first", AT],
          ["second", AT],
          ["third", AT + 1000],
        ],
      );
      assert.deepEqual(messages[0], {
        room: "lobby",
        user: "old",
        text: "first",
        id: messages[0].id,
        at: AT,
        original_id: 7,
        type: "note",
      });
      assert.equal(await entries("lobby?ns=/group-chat"), 1);
      assert.equal((await ada.ok("rooms", { details: true })).rooms[0].unread, 0);
      await ada.ok("message", { room: "lobby", text: "live" });
      assert.equal(ada.messages("lobby").length, 1);
      assert.deepEqual((await http(node.admin, "/v1/events?follow=false")).text.match(/"text":"\w+"/g), [
        '"text":"live"',
      ]);
      assert.match(await run(lines([{ time: AT + 5 }])), /warning: .*1 imported message after newer ones/);
    });

    await step("a bad line is named, and nothing is imported", async () => {
      assert.match(
        await run(`${lines(many("bad", 1))}\n\n{"room\n${lines([{ time: "noon" }])}`, 2),
        /line 3: .*line 4: "noon"/s,
      );
      assert.match(await run(lines([{ ns: "/nowhere", time: AT }]), 2), /line 1: there is no namespace/);
      assert.match(await run(lines(many("bad", 3001)), 3), /line 1: .*history.size \(3000\)/);
      assert.equal(await entries("bad"), undefined);
      const body = { rooms: [{ room: "moim:x", messages: [{ text: "ok", at: AT }] }] };
      assert.match((await http(node.admin, "/v1/import", { method: "POST", body })).text, /choose another room/);
    });

    await step("an address that fails is tried once, and not for each batch", async () => {
      const faults = {
        unavailable: (response) => response.writeHead(503).end(),
        cut: (response) => response.destroy(),
      };
      for (const [room, fail] of Object.entries(faults)) {
        let posts = 0;
        const failing = createServer((request, response) => {
          if (request.method !== "POST") return response.destroy();
          posts++;
          request.resume().on("end", () => fail(response));
        });
        await once(failing.listen(0, "127.0.0.1"), "listening");
        const addresses = [failing.address().port, node.admin].map((port) => `127.0.0.1:${port}`).join();
        await moim(["import", "--admin", addresses], { input: lines(many(room, 2500)) }).finally(() => failing.close());
        assert.deepEqual([posts, await entries(room)], [1, 2500]);
      }
    });

    await step("a second run completes a failed one, and equal lines stay separate messages", async () => {
      const messages = many("long", 2500);
      assert.match(
        await run(lines(messages.with(1500, { ...messages[1500], text: "x".repeat(70_000) })), 1),
        /line 1501: .*limits.text/,
      );
      await node.kill9();
      node.start();
      await cluster.ready(node);
      assert.match(await run(lines(messages)), /Imported 1500 messages .* skipped 1000 /);
      assert.equal(await entries("long"), 2500);
    });

    await step("a restored cluster keeps its limits, and imports again only a room that was deleted", async () => {
      for (const path of ["/v1/users/eve", "/v1/rooms/long"])
        assert.equal((await http(node.admin, path, { method: "DELETE" })).status, 200);
      const backup = join(cluster.folder, "backup");
      await moim(["backup", backup, ...adminOf(node)]);
      await node.kill9();
      node.data += "-restored";
      await moim(["restore", backup, "--data", node.data]);
      const peers = [node.peer, await freePort(), await freePort()].map((port) => `127.0.0.1:${port}`);
      // A lower limit has no effect while the other voters are missing.
      Object.assign(node.env, {
        MOIM_HISTORY_TTL: "1d",
        MOIM_HISTORY_GRACE: "0s",
        MOIM_EXPECT: "3",
        MOIM_JOIN: peers.join(),
      });
      node.start();
      await cluster.ready(node);
      await node.logged(/history.ttl is 1d here and 36500d there/);
      assert.match(await run(`${exported}\n${lines(many("long", 1001))}`), /Imported 1001 messages .* skipped 4 /);
      assert.doesNotMatch((await http(node.admin, "/v1/rooms/lobby/messages")).text, /third/);
    });
  }),
);
