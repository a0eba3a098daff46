// A lower history limit gives time to notice: plans and the log announce it, and `history.grace` delays it.
import test from "node:test";
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { CHROMIUM, startBrowser } from "../harness/browser.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { BIN, withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { eventually } from "../harness/wait.mjs";

const DAY = 86_400_000;
const MESSAGES = 30;
const YEAR = { "history.size": 10_000, "history.ttl": "365d" };
const NO_GRACE = { ...YEAR, "history.grace": "0s" };
const TYPO = { "history.ttl": "24m" };
const RELEASE_WITHOUT_GRACE = "48a3ec7";
const settings = { "drain.delay": "50ms", "drain.window": "100ms" };

/// Starts the nodes with settings files, and imports one message for each of the last days. Returns an operator's tools.
async function startWithHistory(cluster, initial) {
  const [first] = cluster.nodes;
  const fileOf = (node) => join(cluster.folder, `${node.name}.toml`);
  function configure(values, nodes = cluster.nodes) {
    const text = Object.entries(values)
      .map(([name, value]) => `${name} = ${JSON.stringify(value)}\n`)
      .join("");
    for (const node of nodes) writeFileSync(fileOf(node), text);
  }
  async function reload(values, nodes = cluster.nodes) {
    configure(values, nodes);
    const outputs = [];
    for (const node of nodes) outputs.push(await moim(["upgrade", ...adminOf(node)]));
    return outputs;
  }
  function plan(values) {
    configure(values);
    return moim(["rolling-restart", "--in-place", "--dry-run", ...adminOf(first)]);
  }
  const chat = async () => (await cluster.admin(first, "/v1/cluster?consistency=linearizable")).chat;
  const entries = async () => (await cluster.admin(first, "/v1/rooms/team?consistency=linearizable")).entries;
  const pendingFall = () => eventually("a pending fall", async () => (await chat()).pending_fall);
  const apply = () => moim(["retention", "apply", ...adminOf(first)]);

  configure(initial);
  for (const node of cluster.nodes) Object.assign(node, { env: { MOIM_CONFIG: fileOf(node) } }).start();
  await cluster.allReady();
  const line = (_, days) =>
    JSON.stringify({ room: "team", user: "ada", text: `day ${days}`, time: Date.now() - days * DAY });
  await moim(["import", ...adminOf(first)], { input: Array.from({ length: MESSAGES }, line).join("\n") });
  return { configure, reload, plan, chat, entries, pendingFall, apply };
}

test(
  "a typo deletes no history",
  withCluster({ start: false, settings }, async ({ cluster, step, cleanup, t }) => {
    const { configure, reload, plan, chat, entries, pendingFall, apply } = await startWithHistory(cluster, YEAR);
    const [one, , three] = cluster.nodes;
    const metric = async () =>
      Number(
        (await http(one.admin, "/metrics")).text.match(/fall_timestamp_seconds\{setting="history.ttl"\} (\d+)/)[1],
      );

    await step("each reload, the log, the status and the metric say what falls and when", async () => {
      const outputs = await reload({ ...YEAR, ...TYPO });
      assert.match(outputs[0], /warning: 1d after all voters have these settings, /);
      for (const output of outputs) assert.match(output, /history.ttl falls from 365d to 24m\. Messages .* deleted/);
      const { limits, at } = await pendingFall();
      assert.deepEqual(limits, [{ setting: "history.ttl", from: "365d", to: "24m" }]);
      assert.equal(Math.round((at - Date.now()) / 3_600_000), 24);
      assert.equal(await metric(), Math.floor(at / 1000));
      for (const node of cluster.nodes) await node.logged(/WARN.* in 2\dh \d+m, history.ttl falls from 365d to 24m/);
      const status = await moim(["status", ...adminOf(one)]);
      assert.match(status, /warning: in 2\dh \d+m, history.ttl falls from 365d to 24m.*moim retention apply/);
      assert.doesNotMatch(status, /settings differ/);
    });

    await t.test("the dashboard says so too", { skip: !CHROMIUM && "needs chromium" }, async () => {
      const browser = await startBrowser();
      cleanup(() => browser.close());
      const page = await browser.newPage();
      await page.goto(`http://127.0.0.1:${one.admin}/`);
      await eventually("the warning", async () =>
        /In 23h \d+m, history.ttl falls from 365d to 24m/.test(await page.textContent("#problems")),
      );
      await page.close();
    });

    await step("the time of the fall survives the leader's crash", async () => {
      const before = await pendingFall();
      const leader = await cluster.leader();
      await leader.kill9();
      configure({ ...YEAR, ...TYPO, "history.size": 20_000 }, [leader]);
      leader.start();
      await cluster.allReady();
      await eventually("the other limit rises at once", async () => (await chat()).retention.messages === 20_000);
      assert.equal((await pendingFall()).at, before.at);
    });

    await step("one corrected voter cancels the fall", async () => {
      const [output] = await reload({ ...YEAR, "history.size": 20_000 }, [three]);
      assert.match(output, /history.ttl no longer falls/);
      assert.match(await apply(), /Nothing has changed/);
      await one.logged(/history.ttl no longer falls/);
      assert.deepEqual([await metric(), await entries()], [0, MESSAGES]);
    });

    await step("the plan warns although two nodes have the value already", async () => {
      assert.match(
        await plan({ ...YEAR, ...TYPO, "history.size": 20_000 }),
        /warning: in 24h 0m, history.ttl falls from 365d to 24m/,
      );
    });

    await step("a deploy that also sets the grace period to zero waits, until the operator applies it", async () => {
      await reload({ ...NO_GRACE, "history.size": 5 });
      assert.equal(await entries(), MESSAGES);
      assert.match(await apply(), /size has fallen from 20000 to 5.*grace has fallen from 1d to 0s/s);
      await eventually("a trimmed room", async () => (await entries()) === 5);
      await cluster.stateHashes();
    });
  }),
);

test(
  "plans compare with the values in force",
  withCluster({ nodes: 1, start: false, settings }, async ({ cluster, step }) => {
    const initial = { ...NO_GRACE, "limits.rooms-per-user": 1 };
    const { reload, plan, entries } = await startWithHistory(cluster, initial);
    assert.doesNotMatch(await plan(initial), /warning|->/);

    await step("a first limit is a fall", async () => {
      const output = await plan({ ...initial, "history.bytes": "8MiB" });
      assert.match(output, /history.bytes: "none" -> "8MiB"/);
      assert.match(output, /warning: with this deploy, history.bytes falls from none to 8MiB/);
    });

    await step("a removed line ends a history limit, and keeps any other", async () => {
      const output = await plan({});
      assert.match(output, /history.ttl: "365d" -> "none"/);
      assert.match(
        output,
        /warning: with this deploy, these limits end, .*history.size \(10000\), history.ttl \(365d\)/,
      );
      assert.match(output, /limits.rooms-per-user: "1" -> "1" \(the cluster keeps its value\)/);
      assert.match(output, /warning: limits.rooms-per-user stays 1, .* set it to 1000/);
      assert.doesNotMatch(output, /deleted/);
    });

    await step("the warnings of config check", async () => {
      assert.match(
        await plan({ ...initial, "trusted-proxies": ["0.0.0.0/0"] }),
        /warning: node1: trusted-proxies = 0.0.0.0\/0 lets every client spoof/,
      );
      assert.match(await plan({ ...initial, "limits.bytes": 8 }), /warning: node1: limits.bytes \(8B\)/);
    });

    await step("without a grace period, a limit falls at once, and the log records it", async () => {
      const [output] = await reload({ ...initial, ...TYPO });
      assert.match(output, /warning: with this deploy, history.ttl falls from 365d to 24m/);
      await cluster.nodes[0].logged(/history.ttl has fallen from 365d to 24m/);
      await eventually("a trimmed room", async () => (await entries()) === 1);
    });
  }),
);

test(
  "a limit falls when its grace period ends",
  withCluster({ nodes: 1, start: false, settings }, async ({ cluster }) => {
    const { reload, entries } = await startWithHistory(cluster, NO_GRACE);
    const began = performance.now();
    await reload({ ...YEAR, ...TYPO, "history.grace": "5s" });
    await eventually("a trimmed room", async () => (await entries()) === 1);
    assert.ok(performance.now() - began >= 5000);
  }),
);

test(
  "the grace period outlives the cluster's processes",
  withCluster({ nodes: 1, start: false, settings }, async ({ cluster, step }) => {
    const { reload, chat, entries, pendingFall } = await startWithHistory(cluster, { ...YEAR, "history.size": 100 });
    const [node] = cluster.nodes;
    assert.equal((await chat()).retention.messages, 100, "the first limits of a cluster apply at once");
    const inForce = async () =>
      JSON.parse((await http(node.admin, "/v1/nodes/node1/check", { method: "POST" })).text).plan.limits.in_force;
    await eventually("the cluster has stored the grace period", async () => (await inForce())["history.grace"] === DAY);
    await reload(TYPO);
    await pendingFall();

    await step("a crash does not restart it", async () => {
      const remaining = DAY - 5000;
      await eventually("a part of it has passed", async () => (await pendingFall()).in_ms < remaining);
      await http(node.admin, "/v1/rooms/lobby/messages", { method: "POST", body: { text: "stores the clock" } });
      await node.kill9();
      node.start();
      await cluster.allReady();
      assert.ok((await pendingFall()).in_ms < remaining + 1000);
    });

    await step("a restore gives a whole one", async () => {
      const backup = join(cluster.folder, "backup");
      const before = await pendingFall();
      await moim(["backup", backup, ...adminOf(node)]);
      await node.term();
      node.data += "-restored";
      await moim(["restore", backup, "--data", node.data]);
      node.start();
      await cluster.allReady();
      assert.ok((await pendingFall()).at >= before.at + 5000);
      assert.equal(await entries(), MESSAGES);
    });
  }),
);

const skip = skipWithoutRelease(RELEASE_WITHOUT_GRACE);
test(
  "one node with a grace period protects the history beside a release",
  { skip },
  withCluster({ start: false, settings }, async ({ cluster }) => {
    const bin = unpack(RELEASE_WITHOUT_GRACE, cluster.folder);
    for (const node of cluster.nodes) node.bin = bin;
    const { configure, reload, plan, chat, entries, pendingFall } = await startWithHistory(cluster, YEAR);
    const [one, two, three] = cluster.nodes;
    assert.match(
      await plan({ ...YEAR, "history.bytes": "8MiB" }),
      /"40MiB" -> "8MiB".*history.bytes falls from 40MiB to 8MiB/s,
    );

    await reload({ ...YEAR, ...TYPO }, [one, two]);
    configure({ ...YEAR, ...TYPO, "history.size": 20_000 }, [three]);
    await cluster.restart(Object.assign(three, { bin: BIN }));
    await eventually(
      "a leader has decided with the settings of all three",
      async () => (await chat()).retention.messages === 20_000,
    );
    assert.equal((await chat()).retention.ttl_ms, 365 * DAY);
    await three.logged(/no history limit falls until all nodes run this version/);
    await cluster.stateHashes();

    for (const node of [one, two]) await cluster.restart(Object.assign(node, { bin: BIN }));
    await pendingFall();
    assert.equal(await entries(), MESSAGES);
  }),
);
