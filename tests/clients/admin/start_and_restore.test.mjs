// What an operator learns when a node comes back: from its metrics while it starts, and from `moim restore`.
import test from "node:test";
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { adminOf, moim } from "../harness/cli.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { freePort } from "../harness/ports.mjs";
import { newWebhookSecret } from "../harness/signed_backend.mjs";
import { eventually } from "../harness/wait.mjs";

test(
  "the counter of starts is absent until a node has rejoined, and never falls",
  withCluster({ nodes: 2, start: false }, async ({ cluster }) => {
    const [node, other] = cluster.nodes;
    const secretFile = join(cluster.folder, "backend.secret");
    writeFileSync(secretFile, newWebhookSecret());
    const url = `http://127.0.0.1:${await freePort()}`;
    cluster.settings = { "webhook.url": url, "webhook.backlog": "1MiB", "backend.secret-file": secretFile };
    for (const each of cluster.nodes) each.start();
    await cluster.allReady();
    const scrape = async () => (await http(node.admin, "/metrics")).text;
    const starts = async () => Number((await scrape()).match(/^moim_starts_total (\d+)/m)[1]);
    const before = await starts();
    await eventually("the webhook is declared", async () => /_limit_bytes 1048576/.test(await scrape()));
    await http(node.admin, "/v1/snapshot", { method: "POST" });
    await Promise.all([node.kill9(), other.kill9()]);

    node.start();
    const withoutQuorum = await eventually("the node serves its metrics", scrape);
    assert.match(withoutQuorum, /^moim_ready 0/m);
    assert.doesNotMatch(withoutQuorum, /moim_starts_total/);
    assert.match(withoutQuorum, /^moim_webhook_backlog_limit_bytes 1048576$/m, "a gauge has the stored value");

    other.start();
    await cluster.ready(node);
    assert.ok((await starts()) > before);
  }),
);

test(
  "a restore prints the time of its backup, and what it undoes",
  withCluster({ nodes: 1 }, async ({ cluster }) => {
    const [node] = cluster.nodes;
    const backup = join(cluster.folder, "chat.backup");
    const began = Date.now();
    await moim(["user", "join", "bob", "hr", ...adminOf(node)]);
    await moim(["backup", backup, ...adminOf(node)]);
    const ended = Date.now();

    const printed = await moim(["restore", backup, "--data", join(cluster.folder, "restored", "node")]);
    assert.match(printed, /bans and blocks are lifted, removed members are back/);
    for (const pattern of [/ago, at (.+ UTC)\./, /--since '(.+ UTC)' \| grep moim::audit/]) {
      const time = Date.parse(printed.match(pattern)[1]);
      assert.ok(began - 2000 <= time && time <= ended, printed);
    }
  }),
);
