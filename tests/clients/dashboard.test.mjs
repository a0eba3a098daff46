// The dashboard in a browser, as an operator sees it while nodes are restarted.
import test from "node:test";
import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { CHROMIUM, startBrowser } from "./harness/browser.mjs";
import { moim } from "./harness/cli.mjs";
import { Client, unique } from "./harness/client.mjs";
import { BIN, withCluster } from "./harness/cluster.mjs";
import { openDashboard } from "./harness/dashboard.mjs";
import { spawnGuarded } from "./harness/guard.mjs";
import { Haproxy } from "./harness/haproxy.mjs";
import { Load } from "./harness/load.mjs";
import { http } from "./harness/http.mjs";
import { skipWithoutRelease, unpack } from "./harness/releases.mjs";
import { rollingRestart } from "./harness/rolling_restart.mjs";
import { withBackend } from "./harness/signed_backend.mjs";
import { eventually } from "./harness/wait.mjs";

const skip = CHROMIUM ? false : "needs chromium";
const CLIENTS = 24;
const OLD_RELEASE = "a7cd9a8";

test("the dashboard", { skip }, withCluster({ settings: { can: "all", "text-type": "any" } }, async ({ cluster, step, cleanup }) => {
  const browser = await startBrowser();
  cleanup(() => browser.close());
  let load;
  const admin = (node) => `127.0.0.1:${node.admin}`;

  await step("a rolling restart: the sum stays, and page and followers outlive their own node", async () => {
    // This restart is no part of the deploy below, although that comes to the same node only after another one.
    const [, earlier] = cluster.others(await cluster.leader());
    await earlier.term();
    earlier.start();
    await cluster.allReady();
    const logFile = join(cluster.folder, "events.log");
    const follower = spawnGuarded(BIN, ["events", "--follow", "--json", "--type", "message", "--admin", cluster.nodes.map(admin).join()], { logFile });
    const haproxy = await Haproxy.start(cluster);
    cleanup(() => haproxy.close());
    load = await Load.start({ urls: [haproxy.url], clients: CLIENTS, rooms: 6, rate: 20, helper: true });
    cleanup(() => load.close());
    const { page, errors, shows } = await openDashboard(browser, admin(cluster.nodes[0]));
    await shows("#state", /^3 of 3 ready$/);
    await shows("#total", new RegExp(`^${CLIENTS}$`));
    const report = JSON.parse(await rollingRestart(cluster, "--json"));
    assert.equal(report.recovered, report.moved);
    const { deploy } = await cluster.admin(cluster.nodes[0], "/v1/cluster");
    assert.deepEqual([deploy.nodes.length, deploy.moved, deploy.recovered, deploy.lost], [3, report.moved, report.recovered, 0]);
    assert.equal(deploy.gap_ms.max, report.gap_ms.max);
    await shows("#state", /^3 of 3 ready$/);
    await shows("#total", new RegExp(`^${CLIENTS}$`));
    const sums = await page.evaluate(() => band.samples.map(({ sockets }) => [...sockets.values()].reduce((sum, each) => sum + each, 0)));
    assert.ok(sums.slice(sums.indexOf(CLIENTS)).every((sum) => sum > 0), "it counts the clients of all nodes, of which one restarts");
    const texts = await page.$$eval("#happenings li", (all) => all.map((each) => each.textContent));
    for (const { name } of cluster.nodes) assert.ok(texts.some((text) => text.includes(`${name} is draining`)), texts.join("\n"));
    assert.deepEqual(errors, []);
    await shows("#deploy", /Last deploy.*moved.*0lost/s);
    assert.deepEqual(await load.finish(), []);
    load.close();
    const sent = [...load.ledger.acked.values()].map(({ id }) => id).sort();
    const followed = () => readFileSync(logFile, "utf8").split("\n").filter((line) => line.startsWith("{")).map((line) => JSON.parse(line).id);
    await eventually("the follower has the last message", () => followed().at(-1) === sent.at(-1));
    assert.deepEqual(followed(), sent, "each message once, in order, from whichever node");
    follower.kill("SIGKILL");
    await follower.exit;
  });

  await step("a page that has seen none of these restarts lists each of them", async () => {
    const { page, shows } = await openDashboard(browser, admin(cluster.nodes[0]));
    await shows("#happenings", /(has restarted.*){4}/);
    assert.equal(await page.locator("#happenings li", { hasText: "has restarted" }).count(), 4);
    await page.close();
  });

  await step("problems with which a node still works are shown", async () => {
    const { page, shows } = await openDashboard(browser, admin(cluster.nodes[0]));
    await shows("#state", /^3 of 3 ready$/);
    const node = (name, ...warnings) => ({ name, ready: true, why: [], warnings });
    const troubled = { leader: "a", nodes: [node("a", "it is full"), node("b", "it is full", "its certificate expires in 3 days"), node("c")] };
    const said = await page.evaluate((cluster) => problemsOf(cluster), troubled);
    assert.deepEqual(said, [["a and b: it is full.", "wait"], ["b: its certificate expires in 3 days.", "wait"]]);
  });

  await step("every node tells the same events under the same ids", async () => {
    load?.close(); // It is still open if the step before has failed.
    const sessions = () => cluster.list(cluster.nodes[0], "/v1/sids", "sids");
    await eventually("the end of all earlier connections", async () => (await sessions()).every(({ attached }) => !attached));
    await eventually("their users are offline", async () => (await cluster.list(cluster.nodes[0], "/v1/users", "users")).every(({ online }) => !online));
    const { position } = await cluster.admin(cluster.nodes[0], "/v1/cluster?consistency=linearizable");
    const after = position.toString(36).padStart(11, "0");
    const client = await Client.ready(cluster.nodes[0].url, { user: unique("user") });
    await client.ok("join", "lobby");
    await client.ok("message", { room: "lobby", text: { lines: "a\nb" } });
    client.close();
    const read = (node, query) => http(node.admin, `/v1/events?follow=false&${query}`);
    const whole = (node) => eventually(`the end of the session on ${node.name}`, async () => {
      const answer = await read(node, `after=${after}`);
      return answer.text.includes("event: closed") && answer;
    });
    const answers = await Promise.all(cluster.nodes.map(whole));
    assert.deepEqual(answers[0].text.match(/(?<=^event: ).*/gm), ["opened", "online", "joined", "message", "closed", "offline"]);
    for (const { text } of answers) assert.equal(text, answers[0].text);
    const [, id] = answers[0].text.match(/^id: (.*)\nevent: joined/m);
    const rest = await http(cluster.nodes[1].admin, "/v1/events?follow=false&type=message,closed", { headers: { "last-event-id": id } });
    assert.deepEqual(rest.text.match(/(?<=^event: ).*/gm), ["message", "closed"]);
    assert.match((await read(cluster.nodes[0], "after=00000000001&type=up")).text, /^retry/, "the restarts have lost none");
    assert.match((await read(cluster.nodes[0], "after=zzzzzzzzzzz")).text, /^event: gap\n/, "an id of another cluster");
    assert.deepEqual([(await read(cluster.nodes[0], "after=1")).status, (await read(cluster.nodes[0], "type=messages")).status], [400, 400]);
  });

  await step("a direct conversation has the names of its users", async () => {
    const ada = await Client.ready(cluster.nodes[0].url, { user: "ada" });
    await ada.ok("message", { to: "<b>bob", text: "hello" });
    const { page, errors, shows } = await openDashboard(browser, admin(cluster.nodes[0]));
    await shows("#found", /(<b>bob ↔ ada|ada ↔ <b>bob) \(direct\)/);
    await page.getByText("Users", { exact: true }).click();
    await page.getByRole("link", { name: "ada", exact: true }).click();
    await shows("#found.details", /<b>bob.*\(direct\)/);
    assert.deepEqual(errors, []);
  });

  await step("a message is sent to a room, and a user is found and disconnected", async () => {
    const user = `<img src=x onerror="alert(1)"> ${unique("user")}`;
    const client = await Client.ready(cluster.nodes[0].url, { user });
    await client.ok("join", `<b>${user}`);
    const { page, errors, shows } = await openDashboard(browser, admin(cluster.nodes[1]));
    await shows("#state", /^3 of 3 ready$/);
    await page.getByRole("link", { name: `<b>${user}` }).click();
    await page.getByRole("button", { name: "Send a message…" }).click();
    await page.fill("#confirm-input", "back in a minute");
    await page.click("#confirm-do");
    await client.next("message", (message) => message.user === null && message.text === "back in a minute");
    await page.getByText("Users", { exact: true }).click();
    await page.fill("#query", user.slice(0, 20));
    await page.getByRole("link", { name: user }).click();
    await page.getByRole("button", { name: "Disconnect…" }).click();
    await shows("#confirm-title", /^Disconnect <img/);
    assert.ok(client.socket.connected, "nothing happens before it is confirmed");
    await page.click("#confirm-do");
    await shows("#said", /was disconnected: 1 session ended\.$/);
    await eventually("the client is away", () => !client.socket.connected);
    assert.deepEqual(errors, []);
  });
}));

test("the dashboard shows the chat", { skip }, withBackend({ settings: { "text-type": "any" }, nodes: 1 }, async ({ cluster, cluster: { nodes: [node] }, backend, step, cleanup }) => {
  const browser = await startBrowser();
  cleanup(() => browser.close());
  const [room, markup] = ["..", `<img src=x onerror="throw 1">${"w".repeat(300)}`];
  const ada = await Client.ready(node.url, { user: "<b>ada" });
  await ada.ok("join", room);
  backend.events = () => [503];
  const { page, errors, shows } = await openDashboard(browser, `127.0.0.1:${node.admin}`, { viewport: { width: 390, height: 844 } });

  await step("its figures", async () => {
    await eventually("a rate and a latency", async () => {
      await ada.ok("message", { room, text: "traffic" });
      return /second(0\.)?[1-9].*99\s% within [\d.]+\sm?s/.test(await page.textContent("#chat"));
    }, { every: 100 });
    await shows("#chat-figures", /room1user1retentionforeverwebhook backlog; .* of 256\sMiB, oldest .*\d events?$/);
    await shows("#nodes", /memory[\d.]+ MiB/);
  });

  await step("a room's messages as text, a page at a time, and one is deleted", async () => {
    const { id } = await ada.ok("message", { room, text: markup });
    for (let n = 0; n < 20; n++) await ada.ok("message", { room, text: { n } });
    await page.getByRole("link", { name: room, exact: true }).click();
    await shows(".messages", /^<b>ada .*\{"n":0\}.*\{"n":19\}/);
    await page.getByRole("button", { name: "Older messages" }).click();
    await page.locator(".messages li", { hasText: markup }).getByRole("button").click();
    assert.equal(await page.locator("img, b").count(), 0);
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), "nothing sticks out");
    await page.click("#confirm-do");
    assert.equal((await ada.next("moim:deleted"))[0].id, id);
    await page.locator(".messages li", { hasText: markup }).waitFor({ state: "detached" });
    assert.deepEqual(errors, []);
  });

  await step("each crash of a single node is listed", async () => {
    for (const crashes of [1, 2]) {
      await node.kill9();
      node.start();
      await eventually(`${crashes} restarts`, async () => (await page.locator("#happenings li", { hasText: "has restarted" }).count()) === crashes);
    }
  });

  await step("each role sees only what it may use", async () => {
    const roles = { monitor: [], read: [], backend: ["Delete…"], operate: ["Delete…", "Drain…"] };
    const tokens = await Promise.all(Object.keys(roles).map(async (role) => (await moim(["token", "admin", "--role", role])).split("\n")));
    await node.term();
    cluster.settings["admin-tokens-file"] = join(cluster.folder, "operators");
    writeFileSync(cluster.settings["admin-tokens-file"], tokens.map(([, line]) => line).join("\n"));
    node.start();
    await Client.ready(node.url, { user: ada.user });
    for (const [nth, [role, buttons]] of Object.entries(roles).entries()) {
      const tab = await openDashboard(browser, `127.0.0.1:${node.admin}`);
      await tab.page.fill("#token", tokens[nth][0]);
      await tab.page.press("#token", "Enter");
      await tab.shows("#chat", /room1/);
      assert.equal(await tab.page.isVisible("#find"), role !== "monitor");
      const offered = await tab.page.getByRole("button").allTextContents();
      if (role !== "monitor") {
        await tab.page.getByRole("link", { name: room, exact: true }).click();
        await tab.shows(".messages", /ada/);
        offered.push(...(await tab.page.getByRole("button").allTextContents()));
      }
      assert.deepEqual(roles.operate.filter((name) => offered.includes(name)), buttons, role);
      assert.deepEqual(tab.errors.filter((error) => !error.includes("status of 401")), []);
      await tab.page.close();
    }
  });
}));

test("the rate is unknown while a node of an earlier release serves clients", { skip: skip || skipWithoutRelease(OLD_RELEASE) }, withCluster({ start: false }, async ({ cluster, cleanup }) => {
  const [current, old] = cluster.nodes;
  old.bin = unpack(OLD_RELEASE, cluster.folder);
  for (const node of cluster.nodes) node.start();
  await cluster.allReady();
  const browser = await startBrowser();
  cleanup(() => browser.close());
  const { shows } = await openDashboard(browser, `127.0.0.1:${current.admin}`);
  await shows("#chat-rate dd", /^\D+$/);
  await old.kill9();
  await shows("#chat-rate dd", /^0$/);
}));
