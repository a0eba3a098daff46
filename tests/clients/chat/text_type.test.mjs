// The `text-type` setting.
import test from "node:test";
import assert from "node:assert/strict";
import { Client } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";

const room = "lobby";

test(
  "text-type = string refuses other texts from clients",
  withCluster({ nodes: 1, settings: { can: "all", "text-type": "string" } }, async ({ cluster }) => {
    const [node] = cluster.nodes;
    const eve = await Client.ready(node.url, { user: "eve" });
    await eve.ok("join", room);
    const { id } = await eve.ok("message", { room, text: "", picture: { width: 1 } });
    for (const [event, target] of [
      ["message", { room }],
      ["message", { to: "ada" }],
      ["edit", { room, id }],
    ]) {
      for (const text of [{ kind: "picture" }, ["a"], 1, true, null]) {
        const { error } = await eve.request(event, { ...target, text });
        assert.equal(error?.code, "bad_request", JSON.stringify([event, target, text]));
        assert.match(error.message, /text must be a string/);
      }
      await eve.ok(event, { ...target, text: "{}" });
    }
    const posted = await http(node.admin, `/v1/rooms/${room}/messages`, {
      method: "POST",
      body: { text: { kind: "notice" } },
    });
    assert.ok(posted.json.id, "the backend may post any text");
  }),
);
