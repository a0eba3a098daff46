// Workers as an operator sees them: the tarball, their token, the balancer's file, the status, the dashboard and the metrics.
import test from "node:test";
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { io } from "socket.io-client";
import { CHROMIUM, startBrowser } from "../harness/browser.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { spawnGuarded } from "../harness/guard.mjs";
import { Haproxy } from "../harness/haproxy.mjs";
import { http } from "../harness/http.mjs";
import { freePort } from "../harness/ports.mjs";
import { secret } from "../harness/secrets.mjs";
import { PATIENCE, eventually } from "../harness/wait.mjs";
import { OFFLINE_ENV, copyWorkerExample } from "../harness/worker_example.mjs";

const HOSTILE_NAME = "<b>new</b>\x1b[2J";
const writeTarball = async (folder) => (await moim(["worker", "package", folder])).match(/npm install (\S+)/)[1];

async function newToken(role) {
  const [token, line] = (await moim(["token", "admin", "--role", role])).split("\n");
  return { token: secret(token), line };
}

test(
  "an operator installs, watches and deploys workers",
  withCluster({ start: false, settings: { "workers.namespaces": "*" } }, async ({ cluster, step, cleanup }) => {
    const [one, , three] = cluster.nodes;
    const [reader, worker] = [await newToken("read"), await newToken("worker")];
    const tokenFile = join(cluster.folder, "read.token");
    writeFileSync(tokenFile, reader.token);
    const allow = (node, ...tokens) =>
      writeFileSync(node.env.MOIM_ADMIN_TOKENS_FILE, tokens.map(({ line }) => line).join("\n"));
    for (const node of cluster.nodes) {
      node.env.MOIM_ADMIN_TOKENS_FILE = join(cluster.folder, `${node.name}.operators`);
      allow(node, reader, worker);
      node.start();
    }
    await cluster.allReady();

    const status = () => moim(["status", ...adminOf(one), "--admin-token-file", tokenFile]);
    const statusShows = (pattern) =>
      eventually(`the status shows ${pattern}`, async () => {
        const text = await status();
        return pattern.test(text) ? text : assert.fail(text);
      });
    async function metricSum(name) {
      const scrapes = await Promise.all(
        cluster.nodes.map((node) =>
          http(node.admin, "/metrics", { headers: { authorization: `Bearer ${reader.token}` } }),
        ),
      );
      return scrapes.reduce((sum, { text }) => sum + parseFloat(text.split(`\n${name} `)[1]), 0);
    }

    const app = copyWorkerExample(cluster.folder);
    await step("the tarball is reproducible and complete, and works with import and require", async () => {
      const tarball = await writeTarball(join(app, "vendor", "new"));
      assert.deepEqual(readFileSync(await writeTarball(cluster.folder)), readFileSync(tarball));
      assert.match(await moim(["worker", "package", tarball], { code: 2 }), /is a file/);
      assert.match(await moim(["worker", "package", join(tarball, "below")], { code: 1 }), /cannot write/);

      const run = (program, ...args) =>
        execFileSync(program, args, { cwd: app, env: OFFLINE_ENV, encoding: "utf8", timeout: PATIENCE }).trim();
      writeFileSync(join(app, "package.json"), '{ "type": "module" }');
      run("npm", "install", tarball, "--legacy-peer-deps", "--no-audit", "--cache", join(cluster.folder, "npm"));
      const installed = join(app, "node_modules", "moim");
      const clientFiles = ["esm/moim-client.d.mts", "esm/moim-client.mjs", "esm/moim.d.ts"];
      const sources = readdirSync(new URL("../../../src/workers/npm", import.meta.url), { recursive: true }).filter(
        (name) => !/^(\.|jsconfig|node_modules)/.test(name),
      );
      assert.deepEqual(
        readdirSync(installed, { recursive: true }).sort(),
        [...sources, "LICENSE-APACHE", "LICENSE-MIT", ...clientFiles].sort(),
      );
      const { version } = JSON.parse(readFileSync(join(installed, "package.json"), "utf8"));
      assert.ok(tarball.endsWith(`/moim-${version}.tgz`), "package.json has the version of Cargo.toml");
      assert.equal(run(process.execPath, "--input-type=commonjs", "-p", 'typeof require("moim").moim'), "function");
      assert.equal(
        run(process.execPath, "--input-type=module", "-e", 'import { moim } from "moim"; console.log(typeof moim)'),
        "function",
      );
      const importClient = 'console.log(Object.keys(await import("moim/client")).join())';
      assert.equal(run(process.execPath, "--input-type=module", "-e", importClient), "createSocket,send");
    });

    const workerPorts = [await freePort(), await freePort()];
    function startWorker(name, port) {
      const env = {
        MOIM_NODES: `127.0.0.1:${one.admin}`,
        MOIM_TOKEN: worker.token,
        MOIM_WORKER_NAME: name,
        PORT: port,
      };
      const child = spawnGuarded(process.execPath, ["server.js"], {
        cwd: app,
        env,
        logFile: join(cluster.folder, "workers.log"),
      });
      cleanup(() => child.kill("SIGKILL") && child.exit);
      return child;
    }
    const balancer = await Haproxy.start(cluster, { mode: "offered", workerPorts });
    cleanup(() => balancer.close());
    const pageIsServed = () =>
      eventually("the program's page", async () => (await http(balancer.port, "/")).text.includes("chat behind moim"));
    const clients = ["websocket", "polling"].map((name) => {
      const client = {
        name,
        socket: io(balancer.url, { transports: [name], forceNew: true }),
        lines: [],
        disconnects: 0,
      };
      client.socket
        .on("line", (line) => client.lines.push(line))
        .on("disconnect", () => client.disconnects++)
        .emit("add user", name);
      cleanup(() => client.socket.close());
      return client;
    });
    async function allWrite(text) {
      for (const { socket } of clients) socket.emit("new message", text);
      await eventually(`all have "${text}"`, () =>
        clients.every(({ lines }) => clients.every(({ name }) => lines.includes(`${name} says: ${text}`))),
      );
    }

    await step("nodes without a worker stay ready, and warn that clients wait", async () => {
      assert.match(
        await statusShows(/no worker is connected\nwaiting for a worker: 2 clients/),
        /node\d: clients are waiting because no worker is ready/,
      );
      assert.deepEqual([await metricSum("moim_worker_waiting_clients"), await metricSum("moim_ready")], [2, 3]);
    });

    const old = startWorker("old", workerPorts[0]);
    await step("a worker that knows one address serves the clients of all nodes", async () => {
      assert.doesNotMatch(await statusShows(/^old +ready +3\/3 +2 +yes +no$/m), /wait/);
      await eventually("all are connected", () => clients.every(({ socket }) => socket.connected));
      await allWrite("one");
      await pageIsServed();
      const names = [
        'moim_workers{phase="ready"}',
        "moim_worker_clients",
        "moim_worker_events_total",
        "moim_worker_backlog_bytes",
      ];
      assert.deepEqual(await Promise.all(names.map(metricSum)), [3, 2, 4, 0]);
    });

    await step("a deploy behind workers-haproxy.cfg disconnects nobody", async () => {
      startWorker(HOSTILE_NAME, workerPorts[1]);
      await statusShows(/^<b>new<\/b>\[2J +ready +3\/3/m);
      old.kill("SIGTERM");
      await allWrite("two");
      await old.exit;
      await allWrite("three");
      await pageIsServed();
      assert.deepEqual(
        clients.map(({ disconnects }) => disconnects),
        [0, 0],
      );
      assert.deepEqual(
        [
          await metricSum("moim_worker_moves_total"),
          await metricSum('moim_worker_reconnects_total{cause="worker_lost"}'),
        ],
        [2, 0],
      );
    });

    await step("a node that has lost a worker's token warns that the worker is missing", async () => {
      for (const { socket } of clients) socket.close();
      allow(three, reader);
      assert.ok(
        !(await statusShows(/^node3: the worker "<b>new.*" is connected only to other nodes/m)).includes("\x1b"),
      );
      await statusShows(/ready +2\/3 +0 /);
    });

    await step("the dashboard shows the worker's name as text, and the warning", async (t) => {
      if (!CHROMIUM) return t.skip("needs chromium");
      const browser = await startBrowser();
      cleanup(() => browser.close());
      const page = await browser.newPage();
      await page.goto(`http://127.0.0.1:${one.admin}/`);
      await page.fill("#token", reader.token);
      await page.press("#token", "Enter");
      await page.getByText("connected only to other nodes").waitFor();
      const row = ["<b>new</b>[2J", "ready", "2 of 3", "0", "yes", "no"].join();
      await eventually(
        "the worker's row",
        async () => (await page.locator("#worker-table td").allTextContents()).join() === row,
      );
    });
  }),
);

test(
  "the status and the dashboard show the last deploy of workers",
  withCluster({ settings: { "workers.namespaces": "*" } }, async ({ cluster, step, cleanup }) => {
    const [one] = cluster.nodes;
    const app = copyWorkerExample(cluster.folder);
    const installed = join(app, "node_modules", "moim");
    mkdirSync(installed, { recursive: true });
    execFileSync("tar", ["-xzf", await writeTarball(cluster.folder), "-C", installed, "--strip-components=1"]);
    const handover = '{ handover: { version: "2", save: (socket) => !socket.handshake.auth.declines, restore() {} } }';
    writeFileSync(
      join(app, "server.js"),
      readFileSync(join(app, "server.js"), "utf8").replace("{ handover: true }", handover),
    );

    const status = (...args) => moim(["status", ...adminOf(one), ...args]);
    const statusShows = (pattern) =>
      eventually(`the status shows ${pattern}`, async () => {
        const text = await status();
        return pattern.test(text) ? text : assert.fail(text);
      });
    /// The lines of the last deploy, without their times.
    const withoutTimes = (lines) => lines.map((line) => line.trim().replace(/ stopped .* ago:/, ":"));
    const lastDeploy = (text) => withoutTimes(text.split("\nlast worker deploy:\n")[1].trim().split("\n"));
    async function startWorker(name) {
      const env = { MOIM_NODES: `127.0.0.1:${one.admin}`, MOIM_WORKER_NAME: name, PORT: await freePort() };
      const child = spawnGuarded(process.execPath, ["server.js"], {
        cwd: app,
        env,
        logFile: join(cluster.folder, "workers.log"),
      });
      cleanup(() => child.kill("SIGKILL") && child.exit);
      await eventually(`${name} is ready on all nodes`, async () => {
        const { nodes } = JSON.parse(await status("--json"));
        return nodes.every(({ workers }) =>
          workers.connected.some((link) => link.name === name && link.phase === "ready"),
        );
      });
      return child;
    }
    async function connect(node, auth) {
      const socket = io(`http://127.0.0.1:${node.client}`, { forceNew: true, reconnection: false, auth });
      cleanup(() => socket.close());
      await eventually("a client is connected", () => socket.connected);
    }

    const oldA = await startWorker("old-a");
    for (const node of cluster.nodes) await connect(node, { declines: true });
    const oldB = await startWorker("old-b");
    await step("nothing is shown before the first stop", async () => {
      // Each node gives its next client to the worker that has none.
      for (const node of cluster.nodes) await connect(node, {});
      assert.doesNotMatch(
        await statusShows(/^old-a +ready +3\/3 +3 +version 2 +no\nold-b +ready +3\/3 +3 /m),
        /last worker deploy/,
      );
    });

    const rolling = [
      "old-a: 0 clients moved, 3 reconnected",
      "3 reconnected because handover.save declined it",
      "old-b: 3 clients moved, 0 reconnected",
    ];
    const newA = await startWorker("<b>new</b>");
    let newB;
    await step("a rolling deploy is summed over the nodes, and its reconnects are no warning", async () => {
      oldA.kill("SIGTERM");
      await oldA.exit;
      newB = await startWorker("new-b");
      oldB.kill("SIGTERM");
      await oldB.exit;
      assert.deepEqual(lastDeploy(await statusShows(/^old-b stopped \d.* ago: 3 clients moved/m)), rolling);
      const { nodes } = JSON.parse(await status("--json"));
      for (const { workers, warnings } of nodes) {
        assert.deepEqual(
          workers.stops.map(({ name, moved, reconnected }) => [name, moved, reconnected]),
          [
            ["old-a", 0, { "handover.save declined it": 1 }],
            ["old-b", 1, {}],
          ],
        );
        assert.deepEqual([workers.connected.map((link) => link.handover_version), warnings ?? []], [["2", "2"], []]);
      }
      assert.deepEqual([await status("--check"), await status("--check-all")], ["", ""]);
    });

    const browser = CHROMIUM && (await startBrowser());
    if (browser) cleanup(() => browser.close());
    const page = browser && (await browser.newPage());
    const dashboardShows = (lines) =>
      eventually("the dashboard shows the last deploy", async () => {
        assert.deepEqual(withoutTimes(await page.locator("#worker-stops li:visible").allTextContents()), lines);
        return true;
      });
    await step("the dashboard shows the same", async (t) => {
      if (!page) return t.skip("needs chromium");
      await page.goto(`http://127.0.0.1:${one.admin}/`);
      await dashboardShows(rolling);
      assert.deepEqual(await page.locator("#worker-table td:nth-child(5)").allTextContents(), [
        "version 2",
        "version 2",
      ]);
    });

    await step("a killed worker is the last stop, and its name stays text", async () => {
      newB.kill("SIGTERM");
      await newB.exit;
      await statusShows(/^<b>new<\/b> +ready +3\/3 +3 [^]*^new-b stopped (?!.*still)/m);
      newA.kill("SIGKILL");
      const lines = lastDeploy(
        await statusShows(
          /ago: 0 clients moved, 3 reconnected\n {2}\d reconnected because its worker was lost without a graceful shutdown/,
        ),
      );
      assert.equal(lines[0], "<b>new</b>: 0 clients moved, 3 reconnected");
      if (page) await dashboardShows(lines);
    });
  }),
);

test(
  "only a namespace of workers refuses the chat's routes",
  withCluster({ nodes: 1 }, async ({ cluster, step }) => {
    const [node] = cluster.nodes;
    await step("nothing is shown without workers.namespaces", async () => {
      assert.doesNotMatch((await http(node.admin, "/metrics")).text, /^\w*worker/m);
      assert.doesNotMatch((await http(node.admin, "/v1/cluster")).text, /worker/);
      assert.doesNotMatch(await moim(["status", ...adminOf(node)]), /worker/i);
    });

    cluster.settings = { namespaces: "/chat", "workers.namespaces": "*" };
    await cluster.restart(node);
    await step("a write that would reach nobody names the alternative", async () => {
      for (const ns of ["/", "/dynamic", "/chat"]) {
        for (const [path, body] of [
          [`/v1/rooms/a/messages?ns=${ns}`, { text: "hi" }],
          [`/v1/rooms/a/data?ns=${ns}`, { data: 1 }],
          [`/v1/users/ada/join?ns=${ns}`, { room: "a" }],
        ]) {
          const { status, text } = await http(node.admin, path, { method: "POST", body });
          assert.deepEqual(
            [status, text.includes("emitOnly: true")],
            ns === "/chat" ? [200, false] : [400, true],
            `${path}: ${text}`,
          );
        }
      }
    });

    await step("the node's page says where the program's pages are", async () => {
      assert.match((await http(node.client, "/")).text, /all other paths to your program/);
      assert.equal((await http(node.client, "/socket.io/socket.io.js")).status, 200);
    });
  }),
);
