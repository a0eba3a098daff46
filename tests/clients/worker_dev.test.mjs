// `moim dev --worker` with the example, as a newcomer tries it.
import test from "node:test";
import assert from "node:assert/strict";
import { appendFileSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { CHROMIUM, startBrowser } from "./harness/browser.mjs";
import { moim } from "./harness/cli.mjs";
import { BIN } from "./harness/cluster.mjs";
import { spawnGuarded } from "./harness/guard.mjs";
import { http } from "./harness/http.mjs";
import { freePort } from "./harness/ports.mjs";
import { eventually } from "./harness/wait.mjs";
import { OFFLINE_ENV, copyWorkerExample } from "./harness/worker_example.mjs";

const freeDevPort = () => freePort([0, 1, 2, 3, 101, 102, 103, 201, 202, 203]);

/// A zombie counts as ended, because a container may have no process that reaps it.
function hasEnded(pid) {
  try {
    return /^State:\s+Z/m.test(readFileSync(`/proc/${pid}/status`, "utf8"));
  } catch {
    return true;
  }
}

/// `moim dev` on a copy of the example, whose processes print their ids.
class Dev {
  constructor(t) {
    this.folder = mkdtempSync(join(tmpdir(), "moim-test-"));
    this.app = copyWorkerExample(this.folder);
    appendFileSync(join(this.app, "server.js"), 'console.log("pid %s", process.pid);\n');
    t.after(async () => {
      this.child?.kill("SIGTERM");
      await this.child?.exit;
      rmSync(this.folder, { recursive: true, force: true, maxRetries: 10 });
    });
  }

  async start(...args) {
    this.port = await freeDevPort();
    const options = { logFile: join(this.folder, "log"), env: { ...OFFLINE_ENV, TMPDIR: this.folder } };
    this.child = spawnGuarded(BIN, ["dev", "--port", String(this.port), "--worker", ...args], options);
  }

  log = () => readFileSync(join(this.folder, "log"), "utf8");
  read = (name) => readFileSync(join(this.app, name), "utf8");
  pids = () => [...this.log().matchAll(/^pid (\d+)/gm)].map(([, pid]) => Number(pid));
  says = (pattern) => eventually(`moim dev says ${pattern}`, () => pattern.test(this.log()) || assert.fail(this.log()));

  edit(name, from, to) {
    assert.ok(this.read(name).includes(from), from);
    writeFileSync(join(this.app, name), this.read(name).replace(from, () => to));
  }
}

test("two tabs use an edited program without a reconnect", { skip: !CHROMIUM && "needs chromium" }, async (t) => {
  const dev = new Dev(t);
  const manifest = dev.read("package.json");
  await dev.start(dev.app);
  const browser = await startBrowser();
  t.after(() => browser.close());
  await dev.says(/worker1 is ready/);
  const tabs = [];
  while (tabs.length < 2) {
    const page = await browser.newPage();
    await page.goto(`http://127.0.0.1:${dev.port}/`);
    await page.waitForSelector("#lines p");
    tabs.push({ page, name: await page.textContent("#name"), id: await page.textContent("#socket") });
  }
  const lines = [`${tabs[1].name} has joined`];
  async function bothWrite(text, formatted) {
    for (const { page, name } of tabs) {
      await page.fill("#text", text);
      await page.press("#text", "Enter");
      lines.push(`${name} ${formatted}`);
      for (const tab of tabs) await tab.page.getByText(lines.at(-1)).first().waitFor();
    }
    assert.deepEqual(await tabs[1].page.locator("#lines p").allTextContents(), lines, "nobody has left or joined again");
    for (const { page, id } of tabs) assert.deepEqual([await page.textContent("#socket"), await page.textContent("#disconnects")], [id, "0"]);
  }
  await bothWrite("one", "says: one");

  dev.edit("server.js", "says:", "shouts:");
  await dev.says(/worker2 has replaced worker1/);
  await bothWrite("two", "shouts: two");

  dev.edit("server.js", "const format", "const const format");
  await dev.says(/SyntaxError.*The deploy has failed.*worker2 keeps running/s);
  await bothWrite("three", "shouts: three");
  assert.equal((await http(dev.port, "/")).status, 200);

  dev.edit("server.js", "const const", "const");
  await dev.says(/worker4 has replaced worker2/);
  await bothWrite("four", "shouts: four");
  assert.deepEqual(dev.pids().map(hasEnded), [true, true, false]);

  await browser.close();
  dev.child.kill("SIGINT");
  assert.deepEqual(await dev.child.exit, { code: 0, signal: null });
  await eventually("the program has ended", () => dev.pids().every(hasEnded));
  assert.equal(dev.read("package.json"), manifest);
  assert.deepEqual(readdirSync(dev.app).sort(), ["index.html", "node_modules", "package.json", "server.js"]);
});

test("the program of a start script gets SIGTERM, and does not outlive a killed moim dev", async (t) => {
  const dev = new Dev(t);
  dev.edit("package.json", '"main": "server.js"', '"scripts": { "start": "node server.js && echo clean exit" }');
  await dev.start(dev.app, "--nodes", "1");
  await dev.says(/worker1 is ready/);
  dev.edit("index.html", "<h1>", "<h1>New: ");
  await dev.says(/clean exit.*worker2 has replaced worker1/s);
  assert.match((await http(dev.port, "/")).text, /<h1>New: /);
  assert.deepEqual(dev.pids().map(hasEnded), [true, false]);
  const nodeFolder = readdirSync(dev.folder).find((name) => name.startsWith("moim-dev-"));
  const nodePid = Number(readFileSync(join(dev.folder, nodeFolder, "node1.pid"), "utf8"));
  assert.equal(hasEnded(nodePid), false);
  dev.child.kill("SIGKILL");
  await eventually("the program has ended", () => dev.pids().every(hasEnded));
  await eventually("the node has ended", () => hasEnded(nodePid));
});

test("a script that has crashed starts again at the next change", async (t) => {
  const dev = new Dev(t);
  await dev.start(join(dev.app, "server.js"), "--nodes", "1");
  await dev.says(/worker1 is ready/);
  process.kill(dev.pids()[0], "SIGKILL");
  await dev.says(/worker1 ended .*Clients wait/);
  assert.equal((await http(dev.port, "/")).status, 503);
  dev.edit("server.js", "says", "writes");
  await dev.says(/worker2 is ready/);
  assert.equal((await http(dev.port, "/")).status, 200);
});

test("a path without a program is refused", async (t) => {
  const [dev, port] = [new Dev(t), await freeDevPort()];
  const refusal = (path) => moim(["dev", "--port", String(port), "--worker", path], { code: 2 });
  assert.match(await refusal(join(dev.app, "nothing.js")), /nothing\.js.*name a script/);
  assert.match(await refusal(dev.folder), /has no package\.json/);
  rmSync(join(dev.app, "server.js"));
  assert.match(await refusal(dev.app), /no "start" script/);
  dev.edit("package.json", "{", "");
  assert.match(await refusal(dev.app), /package\.json is invalid/);
});
