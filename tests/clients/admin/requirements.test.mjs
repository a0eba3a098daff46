// A node that cannot respond for its cluster says so with status 503, and commands continue with the next address.
import test from "node:test";
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { join } from "node:path";
import { CHROMIUM, startBrowser } from "../harness/browser.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { freePort } from "../harness/ports.mjs";
import { eventually } from "../harness/wait.mjs";

const DIAGNOSTIC_PATHS = [
  "/",
  "/livez",
  "/metrics",
  "/openapi.json",
  "/readyz",
  "/v1/cluster",
  "/v1/cluster/history",
  "/v1/state/hash",
];

const post = (node, path, body) => http(node.admin, path, { method: "POST", body });
const adminOfAll = (...ports) => ["--admin", ports.map((port) => `127.0.0.1:${port}`).join()];
const isUnready = (node, word) =>
  eventually(`${node.name} is ${word}`, async () => (await http(node.admin, "/readyz")).text === word);

function assertNotExecuted({ status, json, text }, why, what) {
  assert.deepEqual([status, json?.error?.code, json?.error?.executed], [503, "unavailable", false], `${what}: ${text}`);
  assert.match(json.error.message, why);
}

test(
  "requirements of routes",
  withCluster({ nodes: 2, start: false }, async ({ cluster, step, cleanup }) => {
    const [member, newcomer] = cluster.nodes;
    member.join = [];
    newcomer.join = [newcomer.peer, await freePort()].map((port) => `127.0.0.1:${port}`);
    cluster.nodes.forEach((node) => node.start());
    await Promise.all([cluster.ready(member), isUnready(newcomer, "forming")]);
    const both = adminOfAll(newcomer.admin, member.admin);

    await step("a forming node serves only the routes that diagnose it", async () => {
      const served = [];
      for (const [path, methods] of Object.entries((await cluster.admin(newcomer, "/openapi.json")).paths)) {
        for (const [method, operation] of Object.entries(methods)) {
          const body = operation.requestBody?.content["application/json"].example;
          const response = await http(newcomer.admin, path.replace(/{\w+}/g, "lobby"), {
            method: method.toUpperCase(),
            body,
          });
          if (operation["x-requirement"] === "process") {
            assert.equal(response.status, path === "/readyz" ? 503 : 200, path);
            served.push(path);
          } else {
            assertNotExecuted(response, /does not have the state of a cluster yet.*another node/, `${method} ${path}`);
            assert.ok(operation.responses[503], path);
          }
        }
      }
      assert.deepEqual(served.sort(), DIAGNOSTIC_PATHS);
    });

    await step("commands continue with the next address", async () => {
      const input = JSON.stringify({ room: "lobby", user: "ada", text: "hello", time: Date.now() });
      for (const [args, output, options] of [
        [["import"], /Imported 1 message/, { input }],
        [["user", "join", "ada", "lobby"], /ada is a member/],
        [["user", "ban", "eve"], /eve is banned/],
        [["compact"], /node1 +done/],
        [["compact", "--status"], /node1 +done/],
        [["events"], /ada joined lobby/],
        [["status"], /node1 +voter/],
        [["status", "--json"], /"node": "node1"/],
        [["status", "--check-all"], /^$/],
        [["undrain", "node1"], /in service again/],
        [["node", "add", "node3", "--wait", "0"], new RegExp(`--join 127.0.0.1:${member.peer} `), { code: 1 }],
        [["backup", join(cluster.folder, "backup"), "--stale"], /1 message, 1 ban/],
      ])
        assert.match(await moim([...args, ...both], options), output);
    });

    await step("commands give the reason if there is no other node", async () => {
      assert.match(await moim(["status", ...adminOf(newcomer)], { code: 1 }), /node2 +joining/);
      assert.match(
        await moim(["node", "add", "node3", ...adminOf(newcomer)], { code: 1 }),
        /503: this node does not have the state/,
      );
    });

    await step("a change that may have been executed goes to no second node, and a read does", async () => {
      const late = createServer((_, response) =>
        response.writeHead(503).end('{ "error": { "message": "it is done later" } }'),
      );
      await once(late.listen(0, "127.0.0.1"), "listening");
      cleanup(() => late.close());
      const addresses = adminOfAll(late.address().port, member.admin);
      assert.match(await moim(["user", "unban", "eve", ...addresses], { code: 1 }), /it is done later/);
      assert.equal((await cluster.admin(member, "/v1/bans")).bans.length, 1);
      assert.match(await moim(["node", "list", ...addresses]), /node1 +voter/);
    });

    await step("the dashboard shows the reason until its node has joined", async (t) => {
      const browser = CHROMIUM && (await startBrowser());
      cleanup(() => browser?.close());
      const page = await browser?.newPage();
      const shows = (selector, wanted) =>
        page && eventually(`${selector} shows ${wanted}`, async () => wanted.test(await page.textContent(selector)));
      if (!page) await t.test("the page", { skip: "needs chromium" });
      await page?.goto(`http://127.0.0.1:${newcomer.admin}/`);
      await shows("#state", /0 of 1 ready/);
      await shows("#said", /does not have the state/);
      await newcomer.kill9();
      newcomer.join = cluster.join;
      newcomer.start();
      await cluster.ready(newcomer);
      await shows("#found", /lobby/);
      await shows("#said", /^$/);
    });

    await step("a node that restarts without a quorum serves its own data, and refuses changes", async () => {
      await eventually(
        "the second node votes",
        async () => (await post(member, "/v1/nodes", { name: newcomer.name })).status === 200,
      );
      await newcomer.kill9();
      await member.kill9();
      member.start();
      await isUnready(member, "starting");
      assert.deepEqual(
        (await cluster.admin(member, "/v1/rooms")).rooms.map(({ room }) => room),
        ["lobby"],
      );
      assert.equal((await cluster.admin(member, "/v1/nodes")).nodes.length, 2);
      assert.match(await moim(["backup", join(cluster.folder, "backup"), "--stale", ...adminOf(member)]), /1 message/);
      assertNotExecuted(await post(member, "/v1/emit", { users: ["ada"], event: "notice" }), /is starting/, "emit");
      assertNotExecuted(await post(member, "/v1/rooms/lobby/messages", { text: "early" }), /is starting/, "message");
      for (const path of ["/v1/compact", "/v1/deploy/end", "/v1/retention/apply", "/v1/webhook/skip"]) {
        assertNotExecuted(await post(member, path), /is starting/, path);
      }
      assertNotExecuted(await post(member, `/v1/nodes/${newcomer.name}/check`), /not responding/, "check");
    });
  }),
);

test(
  "a frozen node",
  withCluster(
    { nodes: 3, settings: { "node.timeout": "30s", "node.isolation": "40s" } },
    async ({ cluster, step, cleanup }) => {
      const [leader, frozen] = [await cluster.leader(), await cluster.follower()];
      await post(leader, "/v1/users/eve/join", { room: "staff" });
      frozen.stop();
      cleanup(() => frozen.cont());

      await step("delays a removal, because it could still deliver an emit to that user", async () => {
        const began = performance.now();
        assert.equal((await post(leader, "/v1/users/eve/leave", { room: "staff" })).status, 200);
        assert.ok(performance.now() - began > 900);
      });

      await step("does not hold up a backup", async () => {
        const output = await moim([
          "backup",
          join(cluster.folder, "backup"),
          ...adminOfAll(frozen.admin, leader.admin),
        ]);
        assert.match(output, new RegExp(`from 127.0.0.1:${leader.admin}`));
      });
    },
  ),
);
