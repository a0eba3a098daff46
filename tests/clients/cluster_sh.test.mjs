// `moim dev` and scripts/cluster.sh, the two ways in which people start a cluster. The script uses the documented
// ports, which may be taken on a shared machine. So it runs only with MOIM_TEST_DEV=1.
import test from "node:test";
import assert from "node:assert/strict";
import { existsSync, rmSync } from "node:fs";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:net";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { Client, closeAll, unique } from "./harness/client.mjs";
import { BIN } from "./harness/cluster.mjs";
import { startDevCluster } from "./harness/dev_cluster.mjs";
import { http } from "./harness/http.mjs";
import { PATIENCE, eventually, within } from "./harness/wait.mjs";

const ROOT = join(dirname(fileURLToPath(import.meta.url)), "..", "..");
test.after(closeAll);

test("moim dev: a cluster behind one address; Ctrl-C ends it", async (t) => {
  const { url, port, dev } = await startDevCluster(t);
  for (let i = 0; i <= 3; i++) {
    await eventually(i ? `node ${i} ready` : "ready", async () => (await http(port + i, "/readyz")).status === 200);
  }
  const page = await http(port, "/");
  assert.equal(page.status, 200);
  const [a, b] = await Promise.all([Client.ready(url, { user: unique("a") }), Client.ready(url, { user: unique("b") })]);
  const room = unique("room");
  for (const client of [a, b]) await client.ok("join", room);
  const { id } = await a.ok("message", { room, text: "hello" });
  await b.next("message", (message) => message.id === id);
  dev.kill("SIGINT");
  const { code } = await within(PATIENCE, "dev has ended", dev.exit);
  assert.equal(code, 0);
  for (let i = 0; i <= 3; i++) await assert.rejects(http(port + i, "/livez"), `port ${port + i} is free again`);
});

const skip = process.env.MOIM_TEST_DEV === "1" ? false : "uses the documented ports: set MOIM_TEST_DEV=1";
test("scripts/cluster.sh: start, status, kill, restart, upgrade, rolling-restart, stop", { skip }, async () => {
  // This is not spawnSync, because this process is also the client, which has to reconnect while the script runs.
  const run = async (...args) => {
    const { stdout, stderr } = await promisify(execFile)(join(ROOT, "scripts", "cluster.sh"), args, { timeout: 300_000, env: { ...process.env, MOIM_BIN: BIN } });
    return stdout + stderr;
  };
  const ready = (port) => eventually(`port ${port} ready`, async () => (await http(port, "/readyz")).status === 200);
  assert.ok(!existsSync(join(ROOT, ".moim")), "there is a cluster's data under .moim already: it is not this test's to touch");
  try {
    const squatter = createServer().listen(3102, "127.0.0.1");
    await once(squatter, "listening");
    await assert.rejects(run("start"), /port 3102, which node2 needs, is in use/);
    await assert.rejects(http(3001, "/livez"), "nothing was started");
    squatter.close();
    await once(squatter, "close");
    await run("start");
    for (const port of [3001, 3002, 3003]) await ready(port);
    assert.match(await run("status"), /node3/);
    await run("kill", "2");
    await assert.rejects(http(3002, "/livez"));
    await run("restart", "2");
    await ready(3002);
    const client = await Client.ready("http://127.0.0.1:3001", { user: unique("user") });
    assert.match(await run("upgrade", "1"), /^node1 runs .*: 1 connection kept, 0 closed/m);
    assert.match(await run("rolling-restart", "--in-place"), /^all: 1 connection kept, 0 closed/m);
    assert.deepEqual(client.outages, []);
    assert.match(await run("rolling-restart"), /p99/);
    assert.equal((await client.waitReady(2)).recovered, true);
  } finally {
    await run("stop");
    rmSync(join(ROOT, ".moim"), { recursive: true, force: true });
  }
});
