// The start of a worker, as src/docs/extend/worker-production.md describes it: one program for each cluster, readiness, look-ups, warnings about
// options, and the examples of the guides to workers.
import test from "node:test";
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { Server } from "socket.io";
import { isReady, moim, stop } from "../../../src/workers/npm/index.js";
import { moim as cli } from "../harness/cli.mjs";
import { Client } from "../harness/client.mjs";
import { BIN, Cluster } from "../harness/cluster.mjs";
import { spawnGuarded } from "../harness/guard.mjs";
import { http } from "../harness/http.mjs";
import { requireProgram } from "../harness/installed.mjs";
import { codeTitled } from "../harness/manual.mjs";
import { NameServer } from "../harness/name_server.mjs";
import { freePort } from "../harness/ports.mjs";
import { skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { PATIENCE, eventually } from "../harness/wait.mjs";
import { withWorkers } from "./support/harness.mjs";
import { installPackage, openProject } from "./support/project.mjs";

const path = (relative) => fileURLToPath(new URL(relative, import.meta.url));
const run = (program, args, options) => promisify(execFile)(program, args, { timeout: PATIENCE, ...options });
const addressOf = (node) => `127.0.0.1:${node.admin}`;
const probe = (worker, path = "/socket.io") => http(worker.config.port, `${path}/readyz`);

/// Waits until a worker's probe has this status and text.
function probeShows(worker, status, text, path) {
  return eventually(`the probe of ${worker.name} shows ${text}`, async () => {
    const response = await probe(worker, path);
    return (
      (response.status === status && text.test(response.text)) || assert.fail(`${response.status} ${response.text}`)
    );
  });
}
const becomesReady = (worker, path) => probeShows(worker, 200, /^ready/, path);

/// The warnings of a worker in this process until it is ready. `prepare` runs after `moim()`.
async function warningsOf(node, io, prepare = () => {}) {
  const warnings = [];
  try {
    await moim(io, { nodes: addressOf(node), signals: [], warn: (text) => warnings.push(text) });
    io.on("connection", () => {});
    prepare(io);
    if (!io.httpServer.listening) io.httpServer.listen(0, "127.0.0.1");
    await eventually("the worker is ready", () => isReady(io));
  } finally {
    await io.close();
  }
  return warnings;
}

function assertWarnings(warnings, ...patterns) {
  assert.equal(warnings.length, patterns.length, warnings.join("\n"));
  patterns.forEach((pattern, nth) => assert.match(warnings[nth], pattern));
}

test(
  "a cluster serves one program",
  withWorkers({ nodes: 1 }, async ({ app, cluster, scenario, cleanup }) => {
    const [node] = cluster.nodes;
    const options = { nodes: addressOf(node), signals: [], warn() {} };

    await scenario("another path or name is refused however it is given, and its emits reach nobody", async () => {
      const first = await app.start("start", { options: { program: "shop" } });
      const client = await app.connect();
      const others = [
        { server: { path: "/staff/" } },
        { attach: { path: "/staff" } },
        { options: { program: "staff" } },
        { server: { path: "/staff" }, options: { emitOnly: true } },
      ];
      for (const other of await Promise.all(others.map((config) => app.spawn("start", config)))) {
        await other.exited(1);
        assert.match(other.log(), /moim: .* refuses this worker: .*staff/);
      }
      assert.equal(await client.request("who"), first.name);
      assert.deepEqual(client.events, []);

      for (const config of [{ attach: {} }, { options: { emitOnly: true } }]) {
        const same = await app.spawn("start", config);
        await becomesReady(same);
        await client.until(`the emit of ${same.name}`, () => client.values("from").includes(same.name));
      }
    });

    await scenario("a path that comes after the worker has asked for clients is compared too", async () => {
      await app.start("start");
      const late = await app.spawn("start", { attach: { path: "/staff" }, flag: "attach" });
      await app.inPhase(late, "ready");
      app.setFlag("attach");
      await late.exited(1);
      assert.match(late.log(), /refuses this worker: .*staff/);
    });

    await scenario("a worker that serves outlasts the refusal of a restarted node", async () => {
      const old = await app.start("start", { options: { program: "shop" } });
      await becomesReady(old);
      old.child.kill("SIGSTOP");
      await node.kill9();
      node.start();
      await cluster.ready(node);
      const intruder = await app.start("start", { options: { program: "staff" } });
      old.child.kill("SIGCONT");
      await old.logged("refuses this worker");
      await intruder.kill9();
      assert.equal(await (await app.connect()).request("who"), old.name);
    });

    await scenario("a second Server of the process is refused, also by another copy of the package", async () => {
      const copy = createRequire(join(installPackage(cluster.folder), "index.js"))("moim");
      const [first, second] = [new Server(createServer()), new Server(createServer())];
      const Adapter = second.adapter();
      const started = moim(first, options);
      for (const start of [moim, copy.moim])
        await assert.rejects(
          start(second, options),
          /another Server .* a cluster for each, or one Server with namespaces/,
        );
      assert.equal(second.adapter(), Adapter);
      await started;
      await assert.rejects(moim(new Server(), { ...options, nodes: `localhost:${node.admin}` }), /another Server/);
      await assert.rejects(moim(new Server({ path: "/staff" }), { ...options, emitOnly: true }), /another Server/);

      const other = await Cluster.start({ nodes: 1, settings: cluster.settings });
      cleanup(() => other.destroy());
      const [emitter, elsewhere, twin] = [new Server(), new Server(), new Server()];
      await moim(emitter, { ...options, emitOnly: true });
      assert.deepEqual([emitter, second].map(isReady), [true, false]);
      await moim(elsewhere, { ...options, nodes: addressOf(other.nodes[0]) });
      await first.close();
      await moim(second, { ...options, program: "shop" });
      await moim(twin, { ...options, program: "shop" });
      await Promise.all([emitter, elsewhere, second, twin].map((io) => io.close()));
    });
  }),
);

test(
  "a worker is ready once all live nodes have admitted it",
  withWorkers({ settings: { "node.timeout": "12s" }, start: false }, async ({ app, cluster, step }) => {
    const [one, , three] = cluster.nodes;
    const closedPort = `127.0.0.1:${await freePort()}`;
    three.env.MOIM_ADVERTISE_ADMIN = closedPort;
    for (const node of cluster.nodes) node.start();
    await cluster.allReady();
    const all = { nodes: cluster.nodes.map(addressOf) };
    const [lost, partial, complete, nest] = await Promise.all([
      app.spawn("nest", { options: { nodes: closedPort } }),
      app.spawn("start", { options: { nodes: addressOf(one) } }),
      app.spawn("start", { options: all }),
      app.spawn("nest", { options: all }),
    ]);

    await step("a wrong address or an unreachable live node keeps it unready", async () => {
      await lost.logged("set MOIM_ENABLED=false");
      await probeShows(lost, 503, /no link to a node\ncannot reach/);
      await eventually("it serves the first node", async () =>
        (await app.status()).connected.some(({ name, phase }) => name === partial.name && phase === "ready"),
      );
      await probeShows(partial, 503, new RegExp(`have not admitted this worker: ${closedPort}\n`));
      assert.equal((await http(partial.config.port, "/")).json, false);
    });

    await step("with all nodes it is ready, and the rest of its path refuses clients", async () => {
      await Promise.all([complete, nest].map((worker) => becomesReady(worker)));
      assert.equal((await http(complete.config.port, "/")).json, true);
      assert.equal((await http(complete.config.port, "/socket.io/readyz/more")).status, 421);
      assert.match(
        readFileSync(path("../../../scripts/deploy/workers-kubernetes.yaml"), "utf8"),
        /readinessProbe:\s+httpGet: { path: \/socket\.io\/readyz,/,
      );
    });

    await step("a node that is down does not count, and readiness outlasts all nodes", async () => {
      await three.kill9();
      await becomesReady(partial);
      await Promise.all(cluster.nodes.map((node) => node.kill9()));
      await complete.logged(`cannot reach http://${addressOf(one)}`);
      for (const worker of [partial, complete, nest]) assert.equal((await probe(worker)).status, 200);
    });
  }),
);

test(
  "a slow resolver delays neither the program nor a known node",
  withWorkers({ nodes: 1, start: false }, async ({ app, cluster, step }) => {
    const [node] = cluster.nodes;
    const names = await NameServer.start(cluster.folder);
    const hosts = ["a", "b", "c"].map((host) => names.register(host));
    const [cert, key] = ["cert.pem", "key.pem"].map((name) => join(cluster.folder, name));
    const subject = [
      "-subj",
      "/CN=moim",
      "-addext",
      `subjectAltName=IP:127.0.0.1,${hosts.map((host) => `DNS:${host}`)}`,
    ];
    await run(requireProgram("openssl"), [
      "req",
      "-x509",
      "-newkey",
      "ec",
      "-pkeyopt",
      "ec_paramgen_curve:prime256v1",
      "-nodes",
      "-keyout",
      key,
      "-out",
      cert,
      ...subject,
    ]);
    const newToken = async (role) => (await cli(["token", "admin", "--role", role])).split("\n");
    const [[operator, operatorLine], [token, workerLine]] = [await newToken("operate"), await newToken("worker")];
    const [tokens, operatorFile] = ["tokens", "operator.token"].map((name) => join(cluster.folder, name));
    writeFileSync(tokens, `${operatorLine}\n${workerLine}`);
    writeFileSync(operatorFile, operator);
    node.env = {
      MOIM_ADMIN_TOKENS_FILE: tokens,
      MOIM_ADMIN_TLS_CERT: cert,
      MOIM_ADMIN_TLS_KEY: key,
      MOIM_ADVERTISE_ADMIN: `${hosts[0]}:${node.admin}`,
    };
    async function startNode() {
      node.start();
      await cluster.ready(node);
    }
    const startWorker = (hosts) =>
      app.spawn("start", {
        token,
        env: {
          ...names.env,
          MOIM_NODES: hosts.map((host) => `https://${host}:${node.admin}`).join(),
          MOIM_ADMIN_CA: cert,
        },
      });
    const isServed = async () => assert.equal(await (await app.connect()).request("who"), worker.name);
    await startNode();
    names.hang();
    const worker = await startWorker(hosts);

    await step("three names that hang take one look-up, which leads to a link when it ends", async () => {
      await worker.logged("the DNS resolver takes more than 2 s");
      await worker.logged(`cannot reach https://${hosts[2]}:${node.admin}, because the DNS resolver`);
      assert.ok((await http(worker.config.port, "/lookup")).json.address);
      assert.equal(names.calls().filter(({ pid }) => pid === worker.child.pid).length, 1);
      names.heal();
      await becomesReady(worker);
    });

    await step("the certificate must have the name", async () => {
      const stranger = await startWorker([names.register("d")]);
      await probeShows(stranger, 503, /ERR_TLS_CERT_ALTNAME_INVALID/);
    });

    await step("a wrong token ends the start", async () => {
      const stranger = await app.spawn("start", { token: "wrong", env: worker.config.env });
      await stranger.exited(1);
      assert.match(stranger.log(), /Set MOIM_TOKEN/);
    });

    await step("the last address serves for an upgrade in place and a restart", async () => {
      const client = await app.connect();
      names.hang();
      await cli([
        "upgrade",
        "--admin",
        `https://${addressOf(node)}`,
        "--admin-ca",
        cert,
        "--admin-token-file",
        operatorFile,
      ]);
      assert.equal(await client.request("who"), worker.name);
      await client.hasHistory("new");
      await node.kill9();
      await startNode();
      await isServed();
    });

    await step("a node is found at its new address", async () => {
      await node.kill9();
      for (const host of ["a", "b", "c"]) names.register(host, "127.0.0.2");
      names.heal();
      node.addresses = { admin: `127.0.0.2:${node.admin}` };
      await startNode();
      await isServed();
    });
  }),
);

/// The first release that has workers. Its nodes do not tell their settings.
const FIRST_RELEASE = "a7cd9a8";
const NODE_SETTINGS = { path: "/live", "limits.packet": "2MB", "ping.interval": "5s" };

test(
  "a worker warns of the options that really differ",
  withWorkers({ nodes: 1, settings: NODE_SETTINGS }, async ({ app, cluster, scenario, step }) => {
    const [node] = cluster.nodes;
    const AS_THE_NODE = { maxHttpBufferSize: 2e6, pingInterval: 5000 };
    const server = (options) => new Server(createServer(), { path: "/live/", ...AS_THE_NODE, ...options });

    await scenario("equal values get no warning", async () => {
      assertWarnings(
        await warningsOf(
          node,
          server({
            pingTimeout: 20_000,
            connectTimeout: 45_000,
            addTrailingSlash: false,
            cookie: false,
            httpCompression: false,
          }),
        ),
      );
      assertWarnings(
        await warningsOf(node, new Server(), (io) => io.attach(createServer(), { path: "/live", ...AS_THE_NODE })),
      );
    });

    await scenario("a difference is named with both values, however it is given", async () => {
      assertWarnings(
        await warningsOf(node, new Server(createServer(), AS_THE_NODE)),
        /path \/socket\.io\/, but the nodes serve only the path \/live\/\. Set path = "\/socket\.io"/,
      );
      await app.reset();
      assertWarnings(
        await warningsOf(node, server({ pingInterval: 25_000 })),
        /pingInterval .* 25000, but the nodes have 5000.* ping\.interval/,
      );
      assertWarnings(
        await warningsOf(node, new Server(createServer(), { path: "/live", pingInterval: 5000 })),
        /maxHttpBufferSize .* 1000000, but the nodes have 2000000/,
      );
      assertWarnings(
        await warningsOf(node, server({ cors: { allowedHeaders: ["a"] } })),
        /cors\.allowedHeaders has no effect/,
      );
      const attach = (io) => io.attach(createServer(), { ...AS_THE_NODE, maxHttpBufferSize: 1e7 });
      assertWarnings(
        await warningsOf(node, new Server().path("/live"), attach),
        /maxHttpBufferSize .* 10000000, but the nodes have 2000000.* limits\.packet/,
      );
      assertWarnings(
        await warningsOf(node, server(), (io) => (io.engine.opts.pingTimeout = 7)),
        /pingTimeout .* 7, but the nodes have 20000.* ping\.timeout/,
      );
    });

    await scenario("the advice is a value that the nodes accept", async () => {
      assertWarnings(
        await warningsOf(node, server({ maxHttpBufferSize: 5e8, pingTimeout: 0 })),
        /maxHttpBufferSize .* change it to 16777216, and set limits\.packet on the nodes to 16777216B/,
        /pingTimeout .* change it to 20000$/m,
      );
      await cli(["config", "check", "--auth", "open", "--limits-packet", "16777216B"]);
    });

    await scenario("a packet that cannot be parsed is counted for workers too", async () => {
      await app.start("start", { attach: { path: "/live" } });
      const client = new Client(node.url, { path: "/live" });
      await eventually("the client is connected", () => client.socket.connected);
      client.manager.engine.write('2["measured",NaN]');
      await node.logged(/cannot be parsed.*NaN/);
      assert.match((await http(node.admin, "/metrics")).text, /^moim_packets_malformed_total 1$/m);
    });

    await scenario("each option without a setting is named", async () => {
      const ignored = {
        allowEIO3: true,
        allowUpgrades: false,
        connectTimeout: 1,
        cookie: true,
        httpCompression: { threshold: 1 },
        initialPacket: "a",
        perMessageDeflate: true,
        serveClient: false,
        upgradeTimeout: 1,
      };
      const warnings = await warningsOf(node, server(ignored), (io) => (io.engine.generateId = () => "id"));
      assertWarnings(
        warnings,
        ...[...Object.keys(ignored), "generateId"].map((name) => new RegExp(`the option ${name} has no effect`)),
      );
    });

    await scenario("the program's port names its real path", async () => {
      const worker = await app.start("start", { attach: { path: "/live" } });
      await becomesReady(worker, "/live");
      assert.match((await http(worker.config.port, "/live/?EIO=4&transport=polling")).text, /send \/live\/ to them/);
    });

    await step("a released node is taken to have the default path", async (t) => {
      const whySkipped = skipWithoutRelease(FIRST_RELEASE);
      if (whySkipped) return t.skip(whySkipped);
      await app.close();
      await node.kill9();
      cluster.settings = { "workers.namespaces": "*" };
      Object.assign(node, {
        bin: unpack(FIRST_RELEASE, cluster.folder),
        data: join(cluster.folder, "released"),
      }).start();
      await cluster.ready(node);
      assertWarnings(
        await warningsOf(node, new Server(createServer(), { path: "/live", pingTimeout: 7 })),
        /only the path \/socket\.io\/\. Make the balancer rewrite \/live\//,
        /pingTimeout has no effect/,
      );
    });
  }),
);

/// The code block of the guides whose first line is this comment.
const block = (title) => codeTitled(["extend/workers.md", "extend/worker-production.md"], title);

test(
  "the examples of workers.md work as printed",
  withWorkers({ nodes: 1 }, async ({ app, cluster, cleanup }) => {
    const [node] = cluster.nodes;
    const start = openProject({ cluster, cleanup });

    const old = await start("old", block("server.mjs"));
    await app.inPhase(old, "ready");
    const client = await start("client", block("client.mjs").replace("http://127.0.0.1:3000", node.url));
    await client.prints(/^version 1: \d/m);

    await app.inPhase(await start("new", block("server.mjs").replace("version 1", "version 2")), "ready");
    old.child.kill("SIGTERM");
    await client.prints(
      /connected as (\S+), recovered: false[^]*disconnected: transport close[^]*connected as \1, recovered: true[^]*version 2: \d/,
    );

    const emitter = await start("emitter", block("emit.mjs"));
    await client.prints(/^a job has finished$/m);
    await eventually("the emitter ends", () => !emitter.child.running);
    assert.deepEqual(await emitter.child.exit, { code: 0, signal: null });
  }),
);

test(
  "the unit test in workers.md and the examples of worker-production.md work as printed",
  withWorkers({ nodes: 1, start: false }, async ({ app, cluster, step, cleanup }) => {
    const project = installPackage(cluster.folder);
    for (const name of ["server.js", "server.test.js"]) writeFileSync(join(project, name), block(name));
    const shell = (commands, env) =>
      run("bash", ["-ec", commands], { cwd: project, env: { PATH: process.env.PATH, ...env } });

    await step("the unit test passes without a node, and its process ends", async () => {
      assert.match((await shell(block("run the tests"))).stdout, /pass 1\b/);
      await assert.rejects(shell("node server.js", { MOIM_ENABLED: "flase" }), /MOIM_ENABLED must be true or false/);
    });

    await step("the switch leaves no listener, and serves an emitter and NestJS", async () => {
      const [io, listeners] = [new Server(), process.listenerCount("SIGTERM")];
      await moim(io, { enabled: false, emitOnly: true });
      assert.deepEqual([isReady(io), process.listenerCount("SIGTERM")], [true, listeners]);
      await stop(io);
      assert.equal(isReady(io), false);
      await io.close();

      const nest = await app.spawn("nest", { options: { enabled: false } });
      await nest.logged("listening");
      await (await app.connect("/nest", { server: nest })).received("welcome");
      await app.close();
    });

    await step(
      "one host serves pages and clients on one port, and a deploy with handover disconnects nobody",
      async () => {
        const caddy = requireProgram("caddy");
        requireProgram("curl");
        const [node] = cluster.nodes;
        const ports = {
          3000: node.client,
          3100: node.admin,
          3200: node.peer,
          8080: await freePort(),
          8081: await freePort(),
        };
        const site = { port: await freePort() };
        site.url = `http://127.0.0.1:${site.port}`;
        /// A text with this test's ports, folders and programs.
        const local = (text) =>
          text
            .replace(/\b(3[012]00|808[01])\b/g, (port) => ports[port])
            .replace("app.example", `{\n\tadmin off\n}\n${site.url}`)
            .replace("/usr/bin/moim", BIN)
            .replace("/usr/bin/node", process.execPath)
            .replace("/srv/app", project)
            .replace(/\/(etc|var\/lib)\/(moim|caddy)/g, join(cluster.folder, "host"));
        mkdirSync(join(cluster.folder, "host"));
        for (const file of ["/etc/moim/moim.toml", "/etc/caddy/Caddyfile"])
          writeFileSync(local(file), local(block(file)));
        const units = {
          moim: local(readFileSync(path("../../../scripts/deploy/moim.service"), "utf8")),
          app: local(block("/etc/systemd/system/app@.service")),
          caddy: `ExecStart=${caddy} run --config ${local("/etc/caddy/Caddyfile")}\nEnvironment=HOME=${cluster.folder}`,
        };

        // This server stands for systemd: it runs a unit's ExecStart, and stops it with SIGTERM.
        const running = new Map();
        function startUnit(unit) {
          const [name, instance] = unit.split("@");
          const words = (key) =>
            units[name]
              .match(new RegExp(`^${key}=(.*)$`, "m"))?.[1]
              .replace("%i", instance)
              .split(" ") ?? [];
          const [program, ...args] = words("ExecStart");
          const env = Object.fromEntries(words("Environment").map((pair) => pair.split("=")));
          const child = spawnGuarded(program, args, {
            cwd: words("WorkingDirectory")[0],
            env,
            logFile: join(cluster.folder, `${unit}.log`),
          });
          cleanup(() => child.kill("SIGKILL") && child.exit);
          running.set(unit, child);
        }
        const systemd = createServer(async (request, response) => {
          const [, verb, unit] = request.url.split("/");
          if (verb !== "disable") startUnit(unit);
          else if (running.get(unit).kill("SIGTERM")) await running.get(unit).exit;
          response.end();
        });
        await once(systemd.listen(0, "127.0.0.1"), "listening");
        cleanup(() => systemd.close());
        const systemctl = `systemctl() { curl --fail --silent "http://127.0.0.1:${systemd.address().port}/$1/\${*: -1}"; }\n`;

        const program = block("server.js").replace("moim(io)", "moim(io, { handover: true })");
        writeFileSync(join(project, "server.js"), program);
        await shell(systemctl + local(block("start")));
        await eventually("the page", async () => (await http(site.port, "/")).text === "a page");
        const clients = await Promise.all(
          ["websocket", "polling"].map((name) => app.connect("/", { server: site, transports: [name] })),
        );
        writeFileSync(join(project, "server.js"), program.replace("Hello", "Welcome"));
        await shell(systemctl + local(block("deploy")));
        assert.equal((await http(site.port, "/")).text, "a page");
        for (const client of clients) {
          assert.equal(await client.request("greet", "Ada"), "Welcome, Ada");
          await client.hasHistory("new");
        }
      },
    );
  }),
);
