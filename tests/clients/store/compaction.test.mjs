// Compaction: deleted text leaves all files and the kept events of every node.
import assert from "node:assert/strict";
import { existsSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { CAN_ALL } from "../harness/chat.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { filesWith } from "../harness/files.mjs";
import { http } from "../harness/http.mjs";
import { eventually } from "../harness/wait.mjs";

const eventsOf = async (node, query = "") => (await http(node.admin, `/v1/events?follow=false${query}`)).text;
const change = async (node, method, path, body) => {
  const response = await http(node.admin, path, { method, body });
  assert.equal(response.status, 200, response.text);
  return response.json;
};
const post = (node, room, text, user) => change(node, "POST", `/v1/rooms/${room}/messages`, { text, user });

test(
  "moim compact removes each kind of deleted text, also on a node that was away",
  withCluster({ settings: { ...CAN_ALL, "history.size": 5 } }, async ({ cluster }) => {
    const [first, second, away] = cluster.nodes;
    const texts = ["text-of-user", "text-of-room", "text-deleted", "text-edited", "text-trimmed", "text-emoji"];
    await post(first, "lobby", "text-of-user", "eve");
    await post(first, "closed", "text-of-room");
    await post(first, "busy", "text-trimmed");
    const ada = await Client.ready(first.url, { user: "ada" });
    await ada.ok("join", "lobby");
    const deleted = await ada.ok("message", { room: "lobby", text: "text-deleted", mid: "1" });
    const edited = await ada.ok("message", { room: "lobby", text: "text-edited" });
    await ada.ok("react", { room: "lobby", id: edited.id, emoji: "text-emoji" });
    await cluster.stateHashes();
    for (const node of cluster.nodes) {
      await change(node, "POST", "/v1/snapshot");
      for (const text of texts) {
        assert.deepEqual(
          [...new Set(filesWith(node.data, text).map((file) => file.split("/")[0]))].sort(),
          ["log", "snapshots", "state"],
          text,
        );
        await eventually(`${text} in the events`, async () => (await eventsOf(node)).includes(text));
      }
    }
    await away.term();

    await change(first, "DELETE", "/v1/users/eve");
    await change(first, "DELETE", "/v1/rooms/closed");
    await ada.ok("delete", { room: "lobby", id: deleted.id });
    await ada.ok("edit", { room: "lobby", id: edited.id, text: "text-kept" });
    await change(first, "DELETE", `/v1/rooms/lobby/messages/${edited.id}/reactions`);
    for (let n = 0; n < 10; n++) await post(first, "busy", "later");
    const partly = await moim(["compact", ...adminOf(first)], { code: 1 });
    assert.match(partly, /node1 +done\nnode2 +done\nnode3 +away/);
    assert.match(partly, /may still be on node3/);

    away.start();
    await cluster.ready(away);
    await eventually("all nodes have compacted", async () => (await cluster.admin(second, "/v1/compact")).done);
    await moim(["compact", "--status", ...adminOf(second)]);
    for (const node of cluster.nodes) {
      const events = await eventsOf(node);
      for (const text of texts)
        assert.deepEqual([filesWith(node.data, text), events.includes(text)], [[], false], `${text} on ${node.name}`);
      assert.notDeepEqual(filesWith(node.data, "text-kept"), []);
    }
    assert.match(await eventsOf(first, "&type=message"), /text-kept/);
    assert.match(await eventsOf(first, `&after=${edited.id}`), /event: gap/, "trimmed messages are missing");

    await Promise.all(cluster.nodes.map((node) => node.kill9()));
    cluster.nodes.forEach((node) => node.start());
    await cluster.allReady();
    await cluster.stateHashes();
    assert.equal((await cluster.admin(away, `/v1/rooms/lobby/messages/${edited.id}`)).text, "text-kept");
  }),
);

test(
  "compactions lose no message and disconnect nobody",
  withCluster({ settings: { "history.size": 100_000 } }, async ({ cluster }) => {
    const clients = await Promise.all(cluster.nodes.map((node) => Client.ready(node.url, { user: node.name })));
    const disconnects = [];
    for (const client of clients) client.socket.on("disconnect", (reason) => disconnects.push(reason));
    let isOver = false;
    const writers = clients.map(async (client) => {
      await client.ok("join", "lobby");
      let sent = 0;
      for (; !isOver && sent < 500; sent++) await client.ok("message", { room: "lobby", text: "x".repeat(2000) });
      return sent;
    });
    for (const node of cluster.nodes) await moim(["compact", ...adminOf(node)]);
    isOver = true;
    const sent = (await Promise.all(writers)).reduce((a, b) => a + b);
    await cluster.stateHashes();
    for (const node of cluster.nodes) assert.doesNotMatch(node.log(), /installed a snapshot|damaged/);
    assert.equal(
      (await cluster.admin(cluster.nodes[0], "/v1/rooms/lobby")).entries,
      sent + clients.length,
      "messages and joins",
    );
    assert.deepEqual(disconnects, []);
  }),
);

test(
  "a snapshot on request removes deleted text from its node",
  withCluster(
    { nodes: 1 },
    async ({
      cluster: {
        nodes: [node],
      },
    }) => {
      await post(node, "lobby", "text-of-room");
      await change(node, "DELETE", "/v1/rooms/lobby");
      await change(node, "POST", "/v1/snapshot");
      await node.logged(/compacted/);
      assert.deepEqual(filesWith(node.data, "text-of-room"), []);
    },
  ),
);

test(
  "neither a start nor a compaction runs the program sync",
  withCluster({ nodes: 1, start: false }, async ({ cluster }) => {
    const [node] = cluster.nodes;
    writeFileSync(join(cluster.folder, "sync"), '#!/bin/sh\n: >"$0.ran"\n', { mode: 0o755 });
    node.env = { PATH: `${cluster.folder}:${process.env.PATH}` };
    node.start();
    await cluster.ready(node);
    await moim(["compact", ...adminOf(node)]);
    assert.equal(existsSync(join(cluster.folder, "sync.ran")), false);
  }),
);
