// `moim dev` on free ports: three nodes behind its own balancer, so a test needs no other program.
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { closeAll } from "./client.mjs";
import { BIN } from "./cluster.mjs";
import { spawnGuarded } from "./guard.mjs";
import { http } from "./http.mjs";
import { freePort } from "./ports.mjs";
import { PATIENCE, eventually } from "./wait.mjs";

/// A value for `--port` with which all ports of the three nodes are free, and those of their replacements up to `node9`.
export const freeDevPort = () =>
  freePort([0, ...[0, 100, 200].flatMap((range) => Array.from({ length: 9 }, (_, index) => range + index + 1))]);

/// Starts a cluster that ends with the test `t`. `command` is the program, after any program that wraps it.
/// Commands that get the returned `env` find this cluster.
export async function startDevCluster(t, [program, ...args] = [BIN], { flags = [], variables } = {}) {
  const [folder, port] = [mkdtempSync(join(tmpdir(), "moim-test-dev-")), await freeDevPort()];
  const [env, logFile] = [{ PATH: process.env.PATH, TMPDIR: folder }, join(folder, "log")];
  const dev = spawnGuarded(program, [...args, "dev", `--port=${port}`, ...flags], {
    env: { ...env, ...variables },
    logFile,
  });
  t.after(async () => {
    closeAll();
    dev.kill("SIGTERM");
    await dev.exit;
    rmSync(folder, { recursive: true });
  });
  const output = () => readFileSync(logFile, "utf8");
  await eventually("moim dev is ready", () => !dev.running || output().includes("are ready"));
  if (!dev.running) throw new Error(`moim dev has ended: ${output()}`);
  return {
    dev,
    port,
    url: `http://127.0.0.1:${port}`,
    adminPorts: [101, 102, 103].map((offset) => port + offset),
    env,
    output,
  };
}

/// Replaces all nodes of the `moim dev` at this port, as the chat page's button does.
export const replaceDevNodes = (port) =>
  http(port, "/dev/replace", { method: "POST", headers: { origin: `http://127.0.0.1:${port}` }, timeout: PATIENCE });
