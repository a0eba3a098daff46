// Workers with `handover` under the real PM2. The test installs PM2 into its own folder, because its licence is the AGPL.
import test from "node:test";
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { spawnGuarded } from "../harness/guard.mjs";
import { freePort } from "../harness/ports.mjs";
import { PATIENCE, eventually } from "../harness/wait.mjs";
import { withWorkers } from "../workers/support/harness.mjs";

const PM2 = "pm2@7.0.4";
/// The package's default, which the test programs would replace with a longer timeout.
const DEFAULT_STOP_TIMEOUT_MS = 8000;
const HANDOVER = { handover: true, move: false };
const path = (relative) => fileURLToPath(new URL(relative, import.meta.url));
const run = (command, args, options) => promisify(execFile)(command, args, { timeout: 5 * PATIENCE, ...options });

test(
  "PM2 deploys a worker",
  withWorkers({ nodes: 1 }, async ({ app, cluster, step, cleanup }) => {
    const {
      folder,
      nodes: [node],
    } = cluster;
    await run("npm", ["install", "--prefix", folder, "--no-audit", "--no-fund", "--ignore-scripts", PM2]);
    const home = join(folder, "pm2");
    const noVersionCheck = { PM2_DISABLE_VERSION_CHECK: "true", PM2_DISCRETE_MODE: "true" };
    const env = {
      ...noVersionCheck,
      PATH: process.env.PATH,
      HOME: folder,
      PM2_HOME: home,
      NODE_PATH: path("../node_modules"),
      MOIM_NODES: `127.0.0.1:${node.admin}`,
    };
    const cli = join(folder, "node_modules/pm2/bin/pm2");
    const pm2 = (...args) => run(process.execPath, [cli, ...args], { env });
    for (const name of ["logs", "pids"]) mkdirSync(join(home, name), { recursive: true });
    const daemon = spawnGuarded(process.execPath, [join(folder, "node_modules/pm2/lib/Daemon.js")], {
      env,
      logFile: join(folder, "pm2.log"),
    });
    cleanup(async () => {
      daemon.kill("SIGKILL");
      await daemon.exit;
    });
    await eventually("PM2 runs", () => existsSync(join(home, "rpc.sock")));

    const scenario = (name, body) =>
      step(name, () =>
        app
          .reset()
          .then(body)
          .finally(() => pm2("delete", "all")),
      );

    /// Starts `stopping.mjs` with an idle client for each transport, and a client whose handler waits for the flag of that name.
    async function start(name, settings, { ends = "SIGINT", options = HANDOVER } = {}) {
      const [file, log] = [join(folder, `${name}.json`), join(folder, `${name}.log`)];
      const args = [JSON.stringify({ name, folder, port: await freePort(), ends, options })];
      writeFileSync(
        file,
        JSON.stringify({
          apps: [
            {
              name,
              script: path("../workers/support/programs/stopping.mjs"),
              args,
              log_file: log,
              merge_logs: true,
              ...settings,
            },
          ],
        }),
      );
      await pm2("start", file);
      await app.reports(
        "all processes are ready",
        ({ connected }) => connected.filter(({ phase }) => phase === "ready").length === (settings.instances ?? 1),
      );
      const [idle, busy] = [await app.connectToAllNodes(), await app.connect()];
      busy.socket.emit("save");
      await busy.received("saving");
      return { idle, busy, log: () => readFileSync(log, "utf8") };
    }

    for (const [mode, command, message] of [
      ["fork", "restart"],
      ["fork", "stop"],
      ["cluster", "reload"],
      ["cluster", "restart"],
      ["fork", "restart", true],
      ["cluster", "restart", true],
    ]) {
      await scenario(`${command} in ${mode} mode${message ? ", with shutdown_with_message" : ""}`, async () => {
        const name = `${mode}-${command}-${message ? "message" : "signal"}`;
        const settings = { exec_mode: mode, kill_timeout: 2 * PATIENCE, shutdown_with_message: message };
        const { idle, busy } = await start(name, settings, { ends: message ? "message" : "SIGINT" });
        const deployed = pm2(command, name);
        await app.reports("the worker stops", ({ connected }) => connected.some(({ phase }) => phase === "stopping"));
        app.setFlag(name);
        await deployed;
        if (command === "stop") await pm2("start", name);
        for (const client of [...idle, busy])
          assert.deepEqual([await client.request("worker"), client.history], [name, ["new"]]);
        assert.deepEqual(
          busy.events.map(([event]) => event),
          ["saving", "saved", "goodbye"],
        );
      });
    }

    // In fork mode, a reload stops the old process first.
    for (const [mode, instances] of [
      ["fork", 1],
      ["cluster", 1],
      ["cluster", 2],
    ]) {
      await scenario(
        `with the defaults, only the busy client reconnects at a reload in ${mode} mode with instances: ${instances}`,
        async () => {
          const name = `${mode}-${instances}`;
          const { idle, busy, log } = await start(
            name,
            { exec_mode: mode, instances },
            { options: { ...HANDOVER, stopTimeout: DEFAULT_STOP_TIMEOUT_MS } },
          );
          const old = (await app.status()).connected.map((worker) => worker.name);
          await pm2("reload", name);
          await busy.hasHistory("new", "lost", "new");
          for (const client of idle)
            assert.deepEqual([await client.request("worker"), client.history], [name, ["new"]]);
          await app.reports("the old processes have ended", ({ connected }) =>
            connected.every((worker) => !old.includes(worker.name)),
          );

          const stops = (await app.status()).stops.filter((stop) => old.includes(stop.name));
          const total = (field) => stops.reduce((sum, stop) => sum + stop[field], 0);
          assert.ok(total("moved") >= idle.length, JSON.stringify(stops));
          assert.equal(total("moved_with_gap"), mode === "fork" ? idle.length : 0, JSON.stringify(stops));
          assert.match(log(), /because after stopTimeout the event "save" was still being handled/);
          assert.match(log(), /Set kill_timeout/);
        },
      );
    }
  }),
);
