// The detail that the audit log has for each kind of change.
import test from "node:test";
import assert from "node:assert/strict";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { eventually } from "../harness/wait.mjs";

const EVENT_ID = "000000000mp-000000";

test(
  "the audit log has each detail as plain text",
  withCluster({ settings: { can: "direct" }, start: false }, async ({ cluster, step }) => {
    const [node, second, third] = cluster.nodes;
    node.join = [];
    node.start();
    await cluster.ready(node);
    const post = (path, body) => http(node.admin, path, { method: "POST", body });
    let checked = 0;

    /// Waits for the line of the next successful change, and compares its detail.
    async function assertNextDetail(expected) {
      const [, detail] = await eventually(
        "the line of the change",
        () => [...node.log().matchAll(/moim::audit.* detail=(".*") status=200$/gm)][checked],
      );
      checked += 1;
      assert.equal(JSON.parse(detail), expected);
    }

    async function assertDetails(changes) {
      for (const [path, body, expected] of changes) {
        const { status, text } = await post(path, body);
        assert.equal(status, 200, `${path}: ${text}`);
        await assertNextDetail(expected);
      }
    }

    await step("changes of the chat and of the webhook", () =>
      assertDetails([
        ["/v1/users/ada/join", { room: "support" }, 'room: "support"'],
        ["/v1/users/ada/leave", { room: "support" }, 'room: "support"'],
        ["/v1/users/ada/disconnect", { reconnect: true }, "reconnect: true"],
        ["/v1/users/eve/ban", { for: "1h" }, "for: 1h"],
        ["/v1/users/eve/ban", {}, "for: ever"],
        ["/v1/rooms/lobby/messages", { text: "hello" }, "user: (server)"],
        ["/v1/rooms/lobby/messages", { text: "hello", user: "ada" }, 'user: "ada"'],
        ["/v1/direct", { between: ["ada", "bob"], text: "hello" }, 'between: "ada", "bob"; user: (server)'],
        ["/v1/direct", { between: ["ada", "bob"], text: "hello", user: "ada" }, 'between: "ada", "bob"; user: "ada"'],
        ["/v1/import", { rooms: [{ room: "old", messages: [{ text: "hello", at: Date.now() }] }] }, "messages: 1"],
        ["/v1/webhook/skip", { id: EVENT_ID }, `event: ${EVENT_ID}`],
        ["/v1/webhook/skip", { id: EVENT_ID, gap: true }, `gap: ${EVENT_ID}`],
      ]),
    );

    await step("a name cannot pass for another detail or for the server", () =>
      assertDetails([
        ["/v1/users/ada/join", { room: 'café"; user: "bob' }, String.raw`room: "café\"; user: \"bob"`],
        ["/v1/rooms/lobby/messages", { text: "hello", user: "(server)" }, 'user: "(server)"'],
      ]),
    );

    await step("changes of the voters", async () => {
      for (const learner of [second, third]) {
        Object.assign(learner, { join: [], addresses: { join: `127.0.0.1:${node.peer}` } }).start();
        await cluster.ready(learner);
      }
      for (const [body, expected] of [
        [{ name: "node2" }, 'new voter: "node2"'],
        [{ name: "node3", replace: "node2" }, 'new voter: "node3"; replaces: "node2"'],
      ]) {
        await eventually(
          `${body.name} has caught up, and votes`,
          async () => (await post("/v1/nodes", body)).status === 200,
        );
        await assertNextDetail(expected);
      }
    });
  }),
);
