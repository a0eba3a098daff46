// `moim dev` replaces all its nodes, as in a blue-green deploy. Tabs, the dashboard, commands and `--data` follow.
import test from "node:test";
import assert from "node:assert/strict";
import { existsSync, mkdtempSync, readdirSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { CHROMIUM, Tab, startBrowser } from "../harness/browser.mjs";
import { moim } from "../harness/cli.mjs";
import { Client } from "../harness/client.mjs";
import { openDashboard } from "../harness/dashboard.mjs";
import { replaceDevNodes, startDevCluster } from "../harness/dev_cluster.mjs";
import { http } from "../harness/http.mjs";
import { Reader, skipWithoutReader } from "../harness/reader.mjs";
import { eventually } from "../harness/wait.mjs";

const room = "lobby";

/// Waits until a command without flags finds exactly these nodes, as voters.
function votersAre({ env }, ...numbers) {
  return eventually(`the nodes ${numbers} are the cluster`, async () => {
    const [json] = (await moim(["node", "list", "--json"], { env })).match(/^\{.*^\}/ms);
    const roles = JSON.parse(json).nodes.map(({ name, role }) => `${name} ${role}`);
    assert.deepEqual(
      roles,
      numbers.map((number) => `node${number} voter`),
    );
    return true;
  });
}

test(
  "the button replaces all nodes under a tab and a dashboard",
  { skip: !CHROMIUM && "needs chromium" },
  async (t) => {
    const dev = await startDevCluster(t);
    const browser = await startBrowser();
    t.after(() => browser.close());
    const tab = await Tab.open(browser, dev.url, { user: "ada", room });
    const dashboard = await openDashboard(browser, `127.0.0.1:${dev.adminPorts[0]}`);
    await dashboard.shows("#state", /3 of 3 ready/);
    await tab.write(["before"]);

    await tab.page.click("#replace");
    await tab.shows("#dev-answer", /^node4, node5, node6 have replaced node1, node2, node3/);
    await tab.shows("#node", /node[456]/);
    await tab.write(["after"]);
    await tab.shows("#result", /0 messages lost/);
    await eventually("both messages are shown", async () => `${await tab.texts()}` === "before,after");
    for (const number of [1, 2, 3]) {
      await dashboard.shows("#happenings", new RegExp(`node${number} was removed`));
      await dashboard.shows("#happenings", new RegExp(`node${number + 3} has received a vote`));
    }
    await dashboard.shows("#state", /3 of 3 ready/);
    await dashboard.shows("#deploy-title", /\(partial\)$/);
    await dashboard.shows("#deploy-uncounted", /the clients of node[123], node[123], which also stopped/);
    await votersAre(dev, 4, 5, 6);

    // An old node can hand over its vote and be removed between two samples, so the page gets both samples directly.
    await dashboard.page.evaluate(() => {
      for (const role of ["voter", "learner"]) globalThis.compare([{ name: "node0", role }], Date.now());
    });
    await dashboard.shows("#happenings", /node0 has handed over its vote/);
  },
);

test("--data continues an interrupted replacement, and keeps only the last nodes", async (t) => {
  const data = mkdtempSync(join(tmpdir(), "moim-test-"));
  const start = () => startDevCluster(t, undefined, { flags: ["--data", data] });
  const stop = ({ dev }) => (dev.kill("SIGTERM"), dev.exit);
  const first = await start();
  const writer = await Client.ready(first.url, { user: "ada" });
  await writer.ok("join", room);
  await writer.ok("message", { room, text: "kept" });

  assert.equal((await http(first.port, "/dev/replace", { method: "POST" })).status, 403);
  const squatter = createServer().listen(first.port + 204, "127.0.0.1");
  assert.match((await replaceDevNodes(first.port)).text, /port \d+ is in use/);
  squatter.close();
  const interrupted = replaceDevNodes(first.port);
  await eventually("a new node has started", () => existsSync(join(data, "node4")));
  await Promise.all([stop(first), interrupted]);

  const second = await start();
  await votersAre(second, 4, 5, 6);
  assert.equal((await replaceDevNodes(second.port)).status, 200);
  await stop(second);

  const third = await start();
  t.after(() => rmSync(data, { recursive: true }));
  await votersAre(third, 7, 8, 9);
  const directories = readdirSync(data, { withFileTypes: true }).filter((entry) => entry.isDirectory());
  assert.deepEqual(directories.map(({ name }) => name).sort(), ["node7", "node8", "node9"]);
  const reader = await Client.ready(third.url, { user: "ada" });
  assert.equal((await reader.ok("history", { room })).messages[0].text, "kept");
});

test("the key r replaces all nodes", { skip: skipWithoutReader() }, async (t) => {
  const terminal = (await Reader.open(t)).terminal();
  await terminal.start("moim dev");
  await terminal.until("the instructions", (text) => text.includes("Type r and press Enter"));
  terminal.pressEnter("r");
  await terminal.until("the replacement", (text) => text.includes("node4, node5, node6 have replaced"));
  await terminal.interrupt();
  assert.match(terminal.text, /<exit 0>$/);
});
