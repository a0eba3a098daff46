// The example of src/docs/chat/team-chat.md in Chromium, started as the guide says, through a rolling restart.
import test from "node:test";
import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { CHROMIUM, startBrowser } from "../harness/browser.mjs";
import { moim } from "../harness/cli.mjs";
import { BIN } from "../harness/cluster.mjs";
import { startDevCluster } from "../harness/dev_cluster.mjs";
import { EXAMPLES, commandOf } from "../harness/examples.mjs";
import { spawnGuarded } from "../harness/guard.mjs";
import { http } from "../harness/http.mjs";
import { freePort } from "../harness/ports.mjs";
import { during } from "../harness/program.mjs";
import { eventually } from "../harness/wait.mjs";

const GUIDE = "chat/team-chat.md";
/// Tabs type at a person's speed. Flat out, the browser would take the processor from the nodes, and the restart would be refused.
const KEYSTROKE_MS = 50;

async function openTab(browser, url) {
  const page = await browser.newPage();
  const errors = [];
  page.on("pageerror", (error) => errors.push(error.stack));
  const frames = [];
  page.on("websocket", (socket) => socket.on("framereceived", ({ payload }) => frames.push(payload)));
  await page.goto(url);
  const lines = (selector = "li") => page.locator(`${selector} > .line`).allTextContents();
  const open = (room) => page.locator("#rooms button", { hasText: room }).click();
  await open("general");
  return {
    page,
    errors,
    lines,
    open,
    shows: (line, selector) => eventually(line, async () => (await lines(selector)).includes(line)),
    receives: (text) => eventually(text, () => frames.some((frame) => frame.includes(`"${text}"`))),
    button: (label, line) => page.locator(`.line:text-is("${line}") ~ button:text-is("${label}")`),
    async say(text) {
      await page.locator("#text").pressSequentially(text, { delay: KEYSTROKE_MS });
      await page.press("#text", "Enter");
    },
  };
}

test("the team chat example", { skip: !CHROMIUM && "needs chromium" }, async (t) => {
  const folder = mkdtempSync(join(tmpdir(), "moim-test-team-"));
  t.after(() => rmSync(folder, { recursive: true }));
  const keys = join(folder, "jwt.secret");
  writeFileSync(keys, await moim(["token", "secret"]), { mode: 0o600 });
  const printed = Object.entries(commandOf(GUIDE, "dev").env).map(([name, value]) => [name, value.replaceAll("'", "")]);
  const variables = { ...Object.fromEntries(printed), MOIM_JWT_KEYS: keys, MOIM_TEXT_TYPE: "any" };
  const cluster = await startDevCluster(t, [BIN], { variables });

  const port = await freePort();
  const nodes = cluster.adminPorts.map((admin) => `127.0.0.1:${admin}`).join();
  const backend = spawnGuarded(process.execPath, [join(EXAMPLES, "team/server.mjs")], {
    cwd: folder,
    env: { PORT: port, MOIM_URL: cluster.url, MOIM_NODES: nodes },
    logFile: join(folder, "backend.log"),
  });
  t.after(() => backend.kill("SIGKILL"));
  await eventually("the backend listens", () => http(port, "/"));
  const browser = await startBrowser();
  t.after(() => browser.close());
  const [ada, bob, zoe] = await Promise.all(
    ["ada", "bob", "zoe"].map((user) => openTab(browser, `http://127.0.0.1:${port}/?user=${user}`)),
  );

  await t.test("names, mentions, replies and pins", async () => {
    const question = "Ada Lovelace: <b>lunch</b>, @bob?";
    await ada.say("<b>lunch</b>, @bob?");
    await bob.shows(question, ".mention");
    await bob.button("Reply", question).click();
    // The reply arrives in the middle of a click, which must not be lost.
    await ada.button("Pin", question).hover();
    await ada.page.mouse.down();
    await bob.say("yes");
    await ada.receives("yes");
    await ada.page.mouse.up();
    await ada.shows("Bob Kahn: yes", "li li");
    await bob.shows(question, ".pinned");
  });

  await t.test("a stored text that is not a string does not stop the page", async () => {
    const body = { text: { toString: 1 } };
    await http(cluster.adminPorts[0], "/v1/rooms/general/messages?ns=/t/acme", { method: "POST", body });
    await bob.shows('Server: {"toString":1}');
  });

  await t.test("a private room hides what came before an invitation", async () => {
    await ada.open("hr");
    await ada.say("before");
    await ada.shows("Ada Lovelace: before");
    ada.page.once("dialog", (dialog) => dialog.accept("bob"));
    await ada.page.click("#invite");
    await bob.open("hr");
    await ada.say("after");
    await bob.shows("Ada Lovelace: after");
    assert.deepEqual(await bob.lines(), ["Ada Lovelace: after"]);
  });

  await t.test("an announcement room and a mute disable the input", async () => {
    await bob.open("news");
    await bob.page.waitForSelector("#text:disabled");
    for (const tab of [ada, bob]) await tab.open("general");
    await bob.page.waitForSelector("#text:enabled");
    await ada.button("Mute", "Bob Kahn: yes").click();
    await bob.page.waitForSelector("#text:disabled");
  });

  await t.test("without the backend, a rolling restart loses no message and no mute", async () => {
    backend.kill("SIGKILL");
    const earlier = await bob.lines();
    const lineOf = (number) => `Ada Lovelace: line ${number}`;
    const restart = moim(["rolling-restart"], { env: cluster.env, timeout: 300_000 });
    const count = await during(restart, (number) => ada.say(`line ${number}`).then(() => ada.shows(lineOf(number))), 3);
    await bob.shows(lineOf(count - 1));
    assert.deepEqual(await bob.lines(), [...earlier, ...Array.from({ length: count }, (_, number) => lineOf(number))]);
    assert.ok(await bob.page.isDisabled("#text"));
  });

  assert.deepEqual(await zoe.lines(), [], "another tenant sees nothing");
  assert.deepEqual(
    [ada, bob, zoe].flatMap(({ errors }) => errors),
    [],
  );
});
