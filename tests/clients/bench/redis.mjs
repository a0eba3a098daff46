// A Redis server for the programs that moim is compared with.
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { spawnGuarded } from "../harness/guard.mjs";
import { requireProgram } from "../harness/installed.mjs";
import { freePort } from "../harness/ports.mjs";
import { eventually } from "../harness/wait.mjs";

/** Returns the process, with its `port` and `url`. If `isDurable`, a write is on disk before it is acknowledged, as in moim. */
export async function startRedis(folder, { isDurable = true } = {}) {
  const port = await freePort();
  const logFile = join(folder, "redis.log");
  const persistence = ["--save", "", "--appendonly", isDurable ? "yes" : "no", "--appendfsync", "always"];
  const args = ["--port", port, "--bind", "127.0.0.1", "--dir", folder, ...persistence];
  const child = spawnGuarded(requireProgram("redis-server"), args, { logFile });
  await eventually("Redis runs", () => readFileSync(logFile, "utf8").includes("Ready to accept"));
  return Object.assign(child, { port, url: `redis://127.0.0.1:${port}/` });
}
