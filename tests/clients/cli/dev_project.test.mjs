// `moim dev` with a project's data and settings.
import test from "node:test";
import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { moim } from "../harness/cli.mjs";
import { Client, closeAll } from "../harness/client.mjs";
import { BIN } from "../harness/cluster.mjs";
import { freeDevPort, startDevCluster } from "../harness/dev_cluster.mjs";
import { http } from "../harness/http.mjs";
import { eventually } from "../harness/wait.mjs";

const project = mkdtempSync(join(tmpdir(), "moim-test-project-"));
test.after(() => rmSync(project, { recursive: true }));

function write(name, text) {
  writeFileSync(join(project, name), text, { mode: 0o600 });
  return join(project, name);
}

const refusal = async (flags, options) =>
  moim(["dev", `--port=${await freeDevPort()}`, ...flags], { code: 2, ...options });

test("--data keeps rooms, members and messages, also on other ports", async (t) => {
  const flags = ["--data", join(project, "data")];
  const first = await startDevCluster(t, [BIN], { flags });
  const ada = await Client.ready(first.url, { user: "ada" });
  await ada.ok("join", "lobby");
  await ada.ok("message", { room: "lobby", text: "still here" });
  assert.match(await refusal(flags, { code: 1 }), /another "moim dev" is using it/);
  closeAll();
  first.dev.kill("SIGINT");
  await first.dev.exit;

  assert.match(await refusal([...flags, "--nodes=1"]), /holds a cluster of 3 nodes/);
  assert.match(await refusal(["--data", join(project, "data/node1")]), /a single node/);
  const second = await startDevCluster(t, [BIN], { flags });
  const { messages } = await (await Client.ready(second.url, { user: "ada" })).ok("history", { room: "lobby" });
  assert.deepEqual(
    messages.map(({ text }) => text),
    ["still here"],
  );
});

test("--data that a default would hide is refused with the line to add", async (t) => {
  const flags = ["--data", join(project, "objects"), "--nodes=1"];
  const { url, dev } = await startDevCluster(t, [BIN], { flags, variables: { MOIM_TEXT_TYPE: "any" } });
  const ada = await Client.ready(url, { user: "ada" });
  await ada.ok("join", "lobby");
  await ada.ok("message", { room: "lobby", text: {} });
  closeAll();
  dev.kill("SIGINT");
  await dev.exit;
  assert.match(await refusal(flags), /MOIM_TEXT_TYPE=any/);
});

test("the balancer routes by the sid, so no node proxies a client that begins with long-polling", async (t) => {
  const { url, adminPorts } = await startDevCluster(t);
  const transports = ["polling", "websocket"];
  const clients = await Promise.all([..."abcdefghijkl"].map((user) => Client.ready(url, { user, transports })));
  await eventually("all have a WebSocket", () =>
    clients.every(({ manager }) => manager.engine.transport.name === "websocket"),
  );
  for (const [nth, port] of adminPorts.entries())
    assert.equal((await http(port, "/v1/cluster")).json.nodes.find(({ name }) => name === `node${nth + 1}`).relayed, 0);
});

test("a file overrides the defaults, and a variable the file", async (t) => {
  const key = write("jwt.secret", await moim(["token", "secret"]));
  const file = write(
    "moim.toml",
    `auth = "open"\ncan = ["edit"]\npath = "/ws"\njwt.keys = ["${key}"]\nrights.rooms = []\ndrain.window = "7s"\n`,
  );
  const { url } = await startDevCluster(t, [BIN], {
    flags: ["--config", file, "--nodes=1"],
    variables: { MOIM_AUTH: "jwt" },
  });
  const token = (await moim(["token", "create", "--key", key, "--user", "ada"])).trim();
  const { last } = await Client.ready(url, { auth: { token }, path: "/ws" });
  assert.deepEqual([last.user, last.can], ["ada", ["edit"]]);
});

test("a setting that cannot apply is refused by name", async () => {
  const file = write("production.toml", 'join = ["a:3200"]\n[tls]\ncert = "a.pem"\n');
  const output = await refusal(["--config", file], { env: { MOIM_DATA: "data" } });
  assert.match(output, /data \(environment MOIM_DATA\), join \(.*production\.toml:1.*\), tls\.cert \(/);
  assert.match(await refusal([], { env: { MOIM_HISTORY_TTL: "soon" } }), /MOIM_HISTORY_TTL/);
  assert.match(await refusal([], { env: { MOIM_JWT_KEYS: "jwt.secret" } }), /jwt\.keys .* MOIM_AUTH=jwt/);
  assert.match(await refusal([], { env: { MOIM_CONFIG: file } }), /join/);
});
