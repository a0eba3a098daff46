// A deploy without `moim rolling-restart`: a changed node judges itself, and `moim status --check-all` finds a fragile quorum.
// `nightly/deploys.test.mjs` shows that a withdrawal outlasts the counts of the last minute.
import test from "node:test";
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { deadUrl } from "./deploys/services.mjs";
import { adminOf, moim } from "./harness/cli.mjs";
import { Client, closeAll } from "./harness/client.mjs";
import { withCluster } from "./harness/cluster.mjs";
import { http } from "./harness/http.mjs";
import { eventually } from "./harness/wait.mjs";
import { withWorkers } from "./workers/harness.mjs";

const PATH = "/api/ws";
const USERS = ["ada", "bob", "cy"];

const checkAll = (node, code) => moim(["status", "--check-all", ...adminOf(node)], { code });
const withdraws = (node) =>
  eventually(`${node.name} withdraws`, async () => (await http(node.client, "/readyz")).text === "cannot_admit");

/// Restarts a node with these variables, and no others of its own.
async function change(cluster, node, env) {
  // Nodes compare their uptimes in whole seconds.
  await eventually("the nodes are old enough", async () =>
    (await cluster.admin(node, "/v1/cluster")).nodes.every(({ uptime }) => uptime >= 2),
  );
  closeAll();
  node.env = env;
  await cluster.restart(node);
}

test(
  "a changed node withdraws if it refuses what the old nodes accept",
  withCluster({ settings: { path: PATH } }, async ({ cluster, step }) => {
    const [node, ...old] = cluster.nodes;
    const connectUsers = () => Promise.all(USERS.map((user) => Client.ready(node.url, { user, path: PATH })));

    await step("messages", async () => {
      await change(cluster, node, { MOIM_LIMITS_TEXT: "1KiB" });
      for (const client of await connectUsers()) {
        await client.ok("join", "lobby");
        await client.request("message", { room: "lobby", text: "x".repeat(2000) });
      }
      await withdraws(node);
      assert.match(await checkAll(old[0], 1), /on node1, 3 of 3 messages were refused \(cause: too_large\)/);
      assert.match((await http(node.admin, "/metrics")).text, /^moim_problem\{kind="refusals"\} 1$/m);
    });

    await step("messages that a new backend should check", async () => {
      const secretFile = join(cluster.folder, "backend.secret");
      writeFileSync(secretFile, await moim(["token", "secret"]));
      await change(cluster, node, {
        MOIM_BACKEND_URL: await deadUrl(),
        MOIM_BACKEND_CHECK: "message",
        MOIM_BACKEND_SECRET_FILE: secretFile,
      });
      for (const client of await connectUsers()) {
        await client.ok("join", "lobby");
        await client.request("message", { room: "lobby", text: "hello" });
      }
      await withdraws(node);
      assert.match(await checkAll(old[0], 1), /3 of 3 messages were refused \(cause: backend\)/);
    });

    await step("texts that are not strings", async () => {
      await change(cluster, node, { MOIM_TEXT_TYPE: "string" });
      for (const client of await connectUsers())
        await client.request("message", { room: "lobby", text: { body: "hello" } });
      await withdraws(node);
      assert.match(await checkAll(old[0], 1), /3 of 3 messages were refused \(cause: bad_request\)/);
    });

    await step("joins", async () => {
      await change(cluster, node, { MOIM_RIGHTS_ROOMS: "lobby" });
      for (const client of await connectUsers()) await client.request("join", "kitchen");
      await withdraws(node);
      assert.match(await checkAll(old[0], 1), /3 of 3 joins were refused \(cause: forbidden\)/);
    });

    await step("clients that no check refuses", async () => {
      await change(cluster, node, { MOIM_LIMITS_TEXT: "1KiB", MOIM_LIMITS_PACKET: "16KiB" });
      new Client(node.url, { path: PATH, auth: { user: "ada", profile: "x".repeat(20_000) } });
      await withdraws(node);
      assert.match(await checkAll(old[0], 1), /clients were refused \(cause: no_reply\)/);
    });

    await step("clients at the former path", async () => {
      await change(cluster, node, { MOIM_PATH: `${PATH}s` });
      new Client(node.url, { user: "ada", path: PATH });
      await withdraws(node);
      assert.match(await checkAll(old[0], 1), /clients were refused \(cause: path\)/);
    });

    await step("but not as the last serving node", async () => {
      const [second, last] = old;
      await change(cluster, second, node.env);
      new Client(second.url, { user: "ada", path: PATH });
      await withdraws(second);
      await moim(["drain", last.name, ...adminOf(node)]);
      await Promise.all([node, second].map((faulty) => cluster.ready(faulty)));
      await moim(["undrain", last.name, ...adminOf(node)]);
      await Promise.all([node, second].map(withdraws));
    });
  }),
);

test(
  "a node without a worker withdraws until one is ready, and can be reloaded",
  withWorkers({ settings: { "workers.namespaces": "/other" } }, async ({ cluster, app }) => {
    const [node] = cluster.nodes;
    await change(cluster, node, { MOIM_WORKERS_NAMESPACES: "*" });
    USERS.forEach(() => app.client());
    await withdraws(node);
    assert.match(await checkAll(node, 1), /3 of 3 clients were refused \(cause: no_worker\)/);

    await moim(["upgrade", node.name, ...adminOf(node)]);
    await withdraws(node);

    // No client is left that could show that the node works again.
    await app.close();
    await app.start("chat");
    await cluster.ready(node);
  }),
);

test(
  "--check-all fails while one follower cannot reach the other",
  withCluster({ links: true }, async ({ cluster }) => {
    const leader = await cluster.leader();
    const [from, to] = cluster.others(leader);
    cluster.link(from, to).cut();
    const isReported = async () => (await checkAll(leader, 1)).includes(`${from.name}: it cannot reach ${to.name}`);
    await eventually("the check fails", isReported);
    assert.match(await moim(["rolling-restart", "--in-place", ...adminOf(leader)], { code: 3 }), /cannot reach/);
    cluster.link(from, to).heal();
    await eventually("the check passes", () => checkAll(leader, 0).then(() => true));
  }),
);

test(
  "--check-all names the remedy for three nodes with one voter",
  withCluster({ start: false }, async ({ cluster }) => {
    const [first] = cluster.nodes;
    for (const node of cluster.nodes) {
      node.join = [];
      if (node !== first) node.addresses = { join: cluster.join[0] };
      node.start();
      await cluster.ready(node);
    }
    const output = await checkAll(first, 1);
    assert.match(output, /3 nodes but only 1 voter/);
    assert.match(
      await moim(["rolling-restart", "--restart", "false {name}", ...adminOf(first)], { code: 3 }),
      /moim node promote node2/,
    );
    for (const [, command] of output.matchAll(/"moim (.*?)"/g)) {
      await eventually(`${command} succeeds`, () => moim([...command.split(" "), ...adminOf(first)]));
    }
    await checkAll(first, 0);
  }),
);
