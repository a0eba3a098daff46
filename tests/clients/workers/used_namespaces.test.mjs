// An emit or a query waits for the workers that use its namespace, and for no others.
import test from "node:test";
import assert from "node:assert/strict";
import { entryOf } from "../../../src/workers/npm/messaging/namespaces.js";
import { http } from "../harness/http.mjs";
import { Proxy } from "../harness/proxy.mjs";
import { eventually } from "../harness/wait.mjs";
import { withWorkers } from "./support/harness.mjs";

/// A signal overtakes everything on a link with this delay.
const LINK_DELAY_MS = 20;
const MODES = [
  ["without recovery", undefined],
  ["with recovery", {}],
];

const call = async ({ url }, ...action) => (await fetch(url, { method: "POST", body: JSON.stringify(action) })).json();

/// A node logs a worker as late when it stops waiting for it. The line may reach the file after the response.
const wasLate = (node, { name }) => new RegExp(`no longer wait.*${name}\\b`).test(node.log());

for (const [mode, recovery] of MODES) {
  test(
    `${mode}, nothing waits for a frozen worker of other namespaces`,
    withWorkers({ nodes: 1 }, async ({ app, cluster }) => {
      const [node] = cluster.nodes;
      const owner = await app.start("namespaced", { recovery, serves: "/" });
      const client = await app.connect();
      const frozen = await Promise.all(
        ["/jobs", "^/jobs-\\d+$"].map((serves) => app.start("namespaced", { recovery, serves })),
      );
      for (const { child } of frozen) child.kill("SIGSTOP");

      await call(owner, "socketsJoin", "/", client.id, "room");
      await call(owner, "emit", "/", "room", "from a worker");
      assert.equal(await call(owner, "count", "/", "room"), 1);
      const body = { rooms: ["room"], event: "report", args: ["from the API"] };
      await http(node.admin, "/v1/emit", { method: "POST", body });
      await client.received("report", 2);
      assert.equal((await http(node.admin, "/v1/rooms/room")).json.sockets, 1);
      assert.ok(!frozen.some((worker) => wasLate(node, worker)), node.log());

      await call(owner, "count", "/jobs-1", "room");
      await eventually("a query has waited for a worker that could have created its dynamic namespace", () =>
        wasLate(node, frozen[1]),
      );
    }),
  );

  test(
    `${mode}, a change in a namespace that a worker creates later is in effect before its signal arrives`,
    withWorkers({ nodes: 1 }, async ({ app, cluster, step, cleanup }) => {
      const [node] = cluster.nodes;
      const proxy = await Proxy.start({ target: node.admin });
      cleanup(() => proxy.close());
      const env = { MOIM_NODES: `127.0.0.1:${proxy.port}` };
      const owner = await app.start("namespaced", { recovery, serves: "/app" });
      const client = await app.connect("/app");
      const distant = await app.start("namespaced", { recovery, serves: "^/team-\\d+$", env });
      proxy.link().delay(LINK_DELAY_MS);

      async function assertSeen(t, ns, room) {
        const count = await call(owner, "count", ns, room);
        if (count === 1) return;
        await eventually(`a stalled worker explains the count of ${count}`, () => wasLate(node, distant));
        t.diagnostic("a worker was stalled");
      }

      await step("a dynamic namespace", async (t) => {
        const member = await app.connect("/team-1");
        await call(distant, "join", "/team-1", member.id, "room");
        await assertSeen(t, "/team-1", "room");
      });

      await step("a namespace in which it has no sockets", async (t) => {
        // The query's response shows that the node has the announcement.
        await call(distant, "count", "/app", "room");
        await call(distant, "socketsJoin", "/app", client.id, "room");
        // With recovery, the call takes effect only with a later commit.
        if (recovery) await call(distant, "count", "/app", "room");
        await assertSeen(t, "/app", "room");
      });
    }),
  );
}

test("the entry of a parent namespace covers every name that it accepts", () => {
  const entries = [
    [/^\/team-\d+$/, "/team-*"],
    [/^\/a\.b\/(c|d)$/, "/a.b/*"],
    [/^\/teams?$/, "/team*"],
    [/^\/ab{0,2}/, "/a*"],
    [/^\/a.c/, "/a*"],
    [/^\/a[(]|^\/b/, "*"],
    [/^\/a\(|^\/b/, "*"],
    [/^\/team/i, "*"],
    [/\/team/, "*"],
    [() => {}, "*"],
  ];
  for (const [matcher, entry] of entries) assert.equal(entryOf(matcher), entry, String(matcher));
});
