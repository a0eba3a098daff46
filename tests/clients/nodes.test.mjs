// Nodes that come and go for good, as real processes: a lost disk is replaced automatically, a removed node ends and
// stays out.
import test from "node:test";
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { renameSync, rmSync } from "node:fs";
import { promisify } from "node:util";
import { adminOf, moim } from "./harness/cli.mjs";
import { Client, unique } from "./harness/client.mjs";
import { BIN, withCluster } from "./harness/cluster.mjs";
import { http } from "./harness/http.mjs";
import { Load } from "./harness/load.mjs";
import { Proxy } from "./harness/proxy.mjs";
import { eventually } from "./harness/wait.mjs";

const rows = async (cluster, via) => (await cluster.admin(via, "/v1/nodes")).nodes;
const rowOf = async (cluster, via, name) => (await rows(cluster, via)).filter((row) => row.name === name);

test("a node whose disk is lost takes its old place under a new id, and clients of the others see nothing of it",
  withCluster({ settings: { "node.replace-after": "4s" } }, async ({ cluster, cleanup, t }) => {
    const lost = await cluster.follower();
    const others = cluster.others(lost);
    const [via] = others;
    const [before] = await rowOf(cluster, via, lost.name);
    const load = await Load.start({ urls: others.map((node) => node.url) });
    cleanup(() => load.close());
    await lost.kill9();
    rmSync(lost.data, { recursive: true });
    lost.start();
    // Whoever replaces machines one after another must not stop the next one now.
    const why = await eventually("it says why it has no vote", async () => {
      const { status, text } = await http(lost.admin, "/readyz?verbose");
      return status === 503 && /^no_vote: /m.test(text) && text.match(/^learner: (.* belongs to a voter .*)$/m)?.[1];
    });
    assert.match(why, new RegExp(`the name ${lost.name} belongs to a voter that is down \\(id ${before.id}\\)`));
    const [after] = await eventually("it votes, and the old id is gone", async () => {
      const named = await rowOf(cluster, via, lost.name);
      return named.length === 1 && named[0].role === "voter" ? named : undefined;
    });
    assert.notEqual(after.id, before.id);
    await cluster.ready(lost);
    const wrong = await load.finish({ demand: { acked: 50 } });
    t.diagnostic(load.ledger.report());
    assert.deepEqual(wrong, []);
    await cluster.stateHashes();
  }));

test("node actions reach the running one of two members that share a name, and accept an id",
  withCluster({}, async ({ cluster }) => {
    const lost = await cluster.follower();
    const [via, other] = cluster.others(lost);
    const [dead] = await rowOf(cluster, via, lost.name);
    await lost.kill9();
    rmSync(lost.data, { recursive: true });
    lost.start();
    const { id } = await eventually("the new node has started", async () =>
      (await cluster.admin(via, "/v1/cluster")).nodes.find(({ role, live }) => role === "learner" && live));
    const post = async (path, body) => (await http(via.admin, path, { method: "POST", body })).status;
    await eventually("the name means the new node", async () => (await post(`/v1/nodes/${lost.name}/check`)) === 200);
    assert.equal(await post(`/v1/nodes/${dead.id}/check`), 503);
    for (const node of [id, lost.name]) {
      await moim(["drain", node, ...adminOf(via)]);
      assert.match((await http(lost.admin, "/readyz")).text, /draining/);
      await moim(["undrain", node, ...adminOf(via)]);
    }
    const [follower] = await rowOf(cluster, via, ((await cluster.leader()) === via ? other : via).name);
    assert.equal(await post("/v1/cluster/leader", { node: follower.id }), 200);
  }));

test("a node that was started before its disk was mounted comes back as it was, and nothing else stays",
  withCluster({}, async ({ cluster }) => {
    const late = await cluster.follower();
    const [via] = cluster.others(late);
    const [before] = await rowOf(cluster, via, late.name);
    await late.term();
    renameSync(late.data, `${late.data}.disk`);
    late.start();
    const learner = await eventually("it joins as a new node", async () =>
      (await rowOf(cluster, via, late.name)).find(({ role }) => role === "learner"));
    assert.match(learner.note, /If the disk of node\d was just not mounted, stop this node, mount the disk and start it again/);
    await late.logged(/WARN.*is its disk mounted\?/);
    await late.term();
    rmSync(late.data, { recursive: true });
    renameSync(`${late.data}.disk`, late.data);
    late.start();
    await cluster.ready(late);
    const [after] = await eventually("the new node is gone", async () => {
      const named = await rowOf(cluster, via, late.name);
      return named.length === 1 && named;
    });
    assert.deepEqual([after.id, after.role], [before.id, "voter"]);
    await cluster.allReady();
  }));

test("a node that is removed moves its clients first, ends with exit code 3, and its old folder stays out",
  withCluster({}, async ({ cluster, cleanup }) => {
    const leader = await cluster.leader();
    const [via, other] = cluster.others(leader);
    const balancer = await Proxy.start({ target: leader.client });
    cleanup(() => balancer.close());
    const clients = await Promise.all([1, 2, 3].map(() => Client.ready(balancer.url, { user: unique("user") })));
    balancer.target = via.client;
    // The removed node is the leader, so another one has to finish the removal.
    const remove = ["node", "remove", leader.name, "--admin", `127.0.0.1:${via.admin}`];
    const { stdout } = await promisify(execFile)(BIN, remove, { timeout: 300_000 });
    assert.match(stdout, new RegExp(`^Moving 3 clients of ${leader.name} to the others\\.\n${leader.name} .* was removed for good`));
    for (const client of clients) {
      const { node, recovered, sid } = await client.waitReady(2);
      assert.deepEqual([node, recovered, sid], [via.name, true, client.readies[0].sid]);
      assert.equal(client.events("moim:drain").length, 1, "it was moved, and not cut off");
    }
    const says = /refused: this node was removed from its cluster, and its id is never used again/;
    assert.deepEqual(await leader.exit, { code: 3, signal: null });
    assert.match(leader.log(), says);
    leader.start();
    assert.deepEqual(await leader.exit, { code: 3, signal: null });
    assert.equal(leader.log().match(new RegExp(says, "g")).length, 2);
    assert.deepEqual((await rows(cluster, other)).map((row) => [row.name, row.role]).sort(),
      [via, other].map((node) => [node.name, "voter"]).sort());
  }));
