// Workers under the real PM2, which the test installs into its own folder. PM2's licence is the AGPL, so it is no dependency.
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
import { withWorkers } from "../workers/harness.mjs";

const PM2 = "pm2@7.0.4";
const path = (relative) => fileURLToPath(new URL(relative, import.meta.url));
const run = (command, args, options) => promisify(execFile)(command, args, { timeout: 5 * PATIENCE, ...options });

test("PM2 deploys a worker", withWorkers({ nodes: 1 }, async ({ app, cluster, step, cleanup }) => {
  const { folder, nodes: [node] } = cluster;
  await run("npm", ["install", "--prefix", folder, "--no-audit", "--no-fund", "--ignore-scripts", PM2]);
  const home = join(folder, "pm2");
  const noVersionCheck = { PM2_DISABLE_VERSION_CHECK: "true", PM2_DISCRETE_MODE: "true" };
  const env = { ...noVersionCheck, PATH: process.env.PATH, HOME: folder, PM2_HOME: home, NODE_PATH: path("../node_modules"), MOIM_NODES: `127.0.0.1:${node.admin}` };
  const cli = join(folder, "node_modules/pm2/bin/pm2");
  const pm2 = (...args) => run(process.execPath, [cli, ...args], { env });
  for (const name of ["logs", "pids"]) mkdirSync(join(home, name), { recursive: true });
  const daemon = spawnGuarded(process.execPath, [join(folder, "node_modules/pm2/lib/Daemon.js")], { env, logFile: join(folder, "pm2.log") });
  cleanup(async () => {
    daemon.kill("SIGKILL");
    await daemon.exit;
  });
  await eventually("PM2 runs", () => existsSync(join(home, "rpc.sock")));

  const scenario = (name, body) => step(name, () => app.reset().then(body).finally(() => pm2("delete", "all")));

  /// Starts `stopping.mjs` with an idle client and one whose handler waits for the flag of that name.
  async function start(name, settings, ends = "SIGINT") {
    const [file, log] = [join(folder, `${name}.json`), join(folder, `${name}.log`)];
    const args = [JSON.stringify({ name, folder, port: await freePort(), ends })];
    writeFileSync(file, JSON.stringify({ apps: [{ name, script: path("../workers/programs/stopping.mjs"), args, log_file: log, merge_logs: true, ...settings }] }));
    await pm2("start", file);
    const [idle, busy] = [await app.connect(), await app.connect()];
    busy.socket.emit("save");
    await busy.received("saving");
    return { idle, busy, log: () => readFileSync(log, "utf8") };
  }

  for (const [mode, command, message] of [["fork", "restart"], ["fork", "stop"], ["cluster", "reload"], ["cluster", "restart"], ["fork", "restart", true], ["cluster", "restart", true]]) {
    await scenario(`${command} in ${mode} mode${message ? ", with shutdown_with_message" : ""}`, async () => {
      const name = `${mode}-${command}-${message ? "message" : "signal"}`;
      const settings = { exec_mode: mode, kill_timeout: 2 * PATIENCE, shutdown_with_message: message };
      const { idle, busy } = await start(name, settings, message ? "message" : "SIGINT");
      const deployed = pm2(command, name);
      await app.reports("the worker stops", ({ connected }) => connected.some(({ phase }) => phase === "stopping"));
      app.setFlag(name);
      await deployed;
      if (command === "stop") await pm2("start", name);
      for (const client of [idle, busy]) assert.deepEqual([await client.request("worker"), client.history], [name, ["new"]]);
      assert.deepEqual(busy.events.map(([event]) => event), ["saving", "saved", "goodbye"]);
    });
  }

  for (const [mode, command] of [["fork", "restart"], ["cluster", "reload"]]) {
    await scenario(`with the default kill_timeout, only the busy client reconnects at a ${command} in ${mode} mode`, async () => {
      const { idle, busy, log } = await start(mode, { exec_mode: mode });
      await pm2(command, mode);
      await busy.hasHistory("new", "lost", "new");
      assert.deepEqual([await idle.request("worker"), idle.history], [mode, ["new"]]);
      assert.match(log(), /Set kill_timeout/);
    });
  }
}));
