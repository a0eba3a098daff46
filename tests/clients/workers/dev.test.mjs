// `moim dev --worker` with the example, as a newcomer tries it.
import test from "node:test";
import assert from "node:assert/strict";
import { appendFileSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { io } from "socket.io-client";
import { CHROMIUM, startBrowser } from "../harness/browser.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { BIN } from "../harness/cluster.mjs";
import { freeDevPort, replaceDevNodes } from "../harness/dev_cluster.mjs";
import { spawnGuarded } from "../harness/guard.mjs";
import { http } from "../harness/http.mjs";
import { eventually } from "../harness/wait.mjs";
import { OFFLINE_ENV, copyWorkerExample } from "../harness/worker_example.mjs";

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
  sockets = [];

  constructor(t) {
    this.folder = mkdtempSync(join(tmpdir(), "moim-test-"));
    this.app = copyWorkerExample(this.folder);
    appendFileSync(join(this.app, "server.js"), 'console.log("pid %s", process.pid);\n');
    t.after(async () => {
      for (const socket of this.sockets) socket.close();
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

  /// Resolves to a client of the example that has joined the chat.
  async join(name) {
    const socket = io(`http://127.0.0.1:${this.port}`, { forceNew: true, auth: { name }, reconnectionDelay: 50 });
    this.sockets.push(socket);
    const client = { socket, lines: [], disconnects: 0 };
    socket
      .on("line", (line) => client.lines.push(line))
      .on("disconnect", () => client.disconnects++)
      .emit("add user", name);
    await eventually(`${name} has joined`, () => client.lines.includes(`${name} has joined`));
    return client;
  }

  edit(name, from, to) {
    assert.ok(this.read(name).includes(from), from);
    writeFileSync(
      join(this.app, name),
      this.read(name).replace(from, () => to),
    );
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
    assert.deepEqual(
      await tabs[1].page.locator("#lines p").allTextContents(),
      lines,
      "nobody has left or joined again",
    );
    for (const { page, id } of tabs)
      assert.deepEqual([await page.textContent("#socket"), await page.textContent("#disconnects")], [id, "0"]);
  }
  await bothWrite("one", "says: one");

  dev.edit("server.js", "says:", "shouts:");
  await dev.says(/worker2 has replaced worker1\. 2 clients moved, 0 reconnected\.\n/);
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

test("the program follows a replacement of all nodes, and is deployed on the new ones", async (t) => {
  const dev = new Dev(t);
  await dev.start(dev.app);
  await dev.says(/worker1 is ready/);
  assert.equal((await replaceDevNodes(dev.port)).status, 200);
  await dev.join("ada");
  dev.edit("server.js", "says:", "shouts:");
  await dev.says(/worker2 has replaced worker1\. 1 client moved, 0 reconnected/);
});

test("a script that has crashed starts again at the next change", async (t) => {
  const dev = new Dev(t);
  await dev.start(join(dev.app, "server.js"), "--nodes", "1");
  await dev.says(/worker1 is ready/);
  await dev.join("ada");
  process.kill(dev.pids()[0], "SIGKILL");
  await dev.says(/worker1 ended .*Clients wait/);
  assert.equal((await http(dev.port, "/")).status, 503);
  dev.edit("server.js", "says", "writes");
  await dev.says(
    /worker2 has replaced worker1\. 0 clients moved, 1 reconnected\.\n {2}1 reconnected because its worker was lost without a graceful shutdown/,
  );
  assert.equal((await http(dev.port, "/")).status, 200);
});

test("--deploy-every says what moved, what reconnected and why, and continues after a failed deploy", async (t) => {
  const dev = new Dev(t);
  dev.edit(
    "server.js",
    "{ handover: true }",
    '{ handover: { save: (socket) => socket.handshake.auth.name !== "eve", restore() {} } }',
  );
  appendFileSync(
    join(dev.app, "server.js"),
    `
    (await import("node:fs")).writeFileSync("built.js", String(process.pid));
    console.log("began %d", performance.timeOrigin);
    process.on("exit", () => console.log("exits %d", Date.now()));
  `,
  );
  await dev.start(dev.app, "--deploy-every", "1s");
  await dev.says(/worker1 is ready/);
  await dev.says(/worker2 has replaced/);
  await dev.says(/worker2 has replaced worker1\. 0 clients moved, 0 reconnected\.\npid .*worker3 has replaced/s);
  const times = (word) => [...dev.log().matchAll(new RegExp(`^${word} (.+)`, "gm"))].map(([, time]) => Number(time));
  assert.ok(times("began")[2] - times("exits")[0] >= 1000, "the program's own file does not shorten the interval");

  const [ada, eve] = [await dev.join("ada"), await dev.join("eve")];
  await dev.says(/\. 1 client moved, 1 reconnected\.\n {2}1 reconnected because handover\.save declined it\n/);
  await eventually("eve has reconnected", () => eve.disconnects > 0);

  dev.edit("server.js", "const format", "const const format");
  await dev.says(/The deploy has failed: .*\nworker\d+ keeps running\. The next deploy begins in 1s\./);
  dev.edit("server.js", "const const", "const");
  await dev.says(/The deploy has failed.*has replaced/s);
  ada.socket.emit("new message", "hi");
  await eventually("ada's line", () => ada.lines.includes("ada says: hi"));
  assert.equal(ada.disconnects, 0);

  dev.child.kill("SIGINT");
  assert.deepEqual(await dev.child.exit, { code: 0, signal: null });
  const deploys = [...dev.log().matchAll(/^Deployed .* (\d+) clients? moved, (\d+) reconnected/gm)];
  const sum = (group) => deploys.reduce((total, deploy) => total + Number(deploy[group]), 0);
  const failed = dev.log().match(/The deploy has failed/g).length;
  await dev.says(
    new RegExp(
      `^Deploys in total: ${deploys.length} done, ${failed} failed\\. ${sum(1)} clients moved, ${sum(2)} reconnected\\.$`,
      "m",
    ),
  );
  await eventually("the program has ended", () => dev.pids().every(hasEnded));
});

test("with --stop-first, clients and page requests wait until the new process is ready", async (t) => {
  const dev = new Dev(t);
  await dev.start(dev.app, "--stop-first", "--nodes", "1");
  await dev.says(/worker1 is ready/);
  const ada = await dev.join("ada");

  const pause = `await new Promise((resolve) => {
    const keepAlive = setInterval(() => {}, 1000);
    process.once("SIGUSR2", () => resolve(clearInterval(keepAlive)));
    console.log("paused %s", process.pid);
  });`;
  dev.edit("server.js", "const format", `${pause} const format`);
  await dev.says(/^paused \d+\n/m);
  assert.deepEqual(dev.pids().map(hasEnded), [true]);
  const page = http(dev.port, "/");
  ada.socket.emit("new message", "in the gap");
  assert.match(
    await moim(["status", ...adminOf({ admin: dev.port + 101 })]),
    /^worker1 stopped .* ago: 0 clients moved, 1 still waiting, 0 reconnected$/m,
  );
  process.kill(Number(dev.log().match(/^paused (\d+)/m)[1]), "SIGUSR2");
  await dev.says(/worker2 has replaced worker1\. 1 client moved \(1 with a gap\), 0 reconnected\./);
  assert.equal((await page).status, 200);
  await eventually("the event of the gap", () => ada.lines.includes("ada says: in the gap"));

  dev.edit("server.js", pause, "const");
  await dev.says(
    /The deploy has failed: worker3 .*\nNo process runs, so clients wait\. The next change deploys again\./,
  );
  assert.equal((await http(dev.port, "/")).status, 503);
  dev.edit("server.js", "const const", "const");
  await dev.says(/worker4 has replaced worker2\. 1 client moved \(1 with a gap\), 0 reconnected\./);
  assert.equal(ada.disconnects, 0);
});

test("the options of deploys need --worker, and an interval above 0", async () => {
  const port = String(await freeDevPort());
  const refusal = (...args) => moim(["dev", "--port", port, ...args], { code: 2 });
  assert.match(await refusal("--deploy-every", "5s"), /required.*--worker/s);
  assert.match(await refusal("--stop-first"), /required.*--worker/s);
  assert.match(await refusal("--worker", "nothing.js", "--deploy-every", "0s"), /longer than 0/);
  assert.match(await refusal("--worker", "nothing.js", "--deploy-every", "5"), /is not a duration/);
});

test("a path without a program is refused", async (t) => {
  const [dev, port] = [new Dev(t), await freeDevPort()];
  const refusal = (path) => moim(["dev", "--port", String(port), "--worker", path], { code: 2 });
  assert.match(await refusal(join(dev.app, "nothing.js")), /nothing\.js.*specify a script/);
  assert.match(await refusal(dev.folder), /has no package\.json/);
  rmSync(join(dev.app, "server.js"));
  assert.match(await refusal(dev.app), /no "start" script/);
  dev.edit("package.json", "{", "");
  assert.match(await refusal(dev.app), /package\.json is invalid/);
});
