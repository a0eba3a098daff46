// TLS on the client port, as the stock client sees it: over both transports, and when the certificate changes.
import test, { after } from "node:test";
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Client, closeAll, unique } from "./harness/client.mjs";
import { BIN } from "./harness/cluster.mjs";
import { spawnGuarded } from "./harness/guard.mjs";
import { http } from "./harness/http.mjs";
import { skipWithout } from "./harness/installed.mjs";
import { freePort } from "./harness/ports.mjs";
import { eventually } from "./harness/wait.mjs";

const folder = mkdtempSync(join(tmpdir(), "moim-tls-"));
after(() => rmSync(folder, { recursive: true }));
const file = (name) => join(folder, name);

/// Writes a new certificate for this machine, signed by itself.
function renew() {
  const subject = ["-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost,IP:127.0.0.1"];
  const args = ["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-keyout", file("key.pem"), "-out", file("cert.pem")];
  const made = spawnSync("openssl", [...args, ...subject], { encoding: "utf8" });
  assert.equal(made.status, 0, made.stderr);
}

test("the stock client chats by https and wss, and stays when the certificate changes", { skip: skipWithout("openssl"), timeout: 300_000 }, async (t) => {
  renew();
  const [client, admin, peer] = [await freePort(), await freePort(), await freePort()];
  const at = (port) => `127.0.0.1:${port}`;
  const args = ["serve", "--auth", "open", "--data", file("data"), "--client", at(client), "--admin", at(admin), "--peer", at(peer)];
  args.push("--tls-cert", file("cert.pem"), "--tls-key", file("key.pem"), "--drain-delay", "50ms", "--drain-window", "50ms");
  const env = Object.fromEntries(Object.entries(process.env).filter(([key]) => !key.startsWith("MOIM_")));
  const node = spawnGuarded(BIN, args, { env, logFile: file("log") });
  t.after(async () => {
    closeAll();
    node.kill("SIGTERM");
    await node.exit;
  });
  await eventually("ready", async () => (await http(admin, "/readyz")).status === 200);

  const url = `https://localhost:${client}`;
  const room = unique("room");
  const ca = readFileSync(file("cert.pem"));
  const ada = await Client.ready(url, { user: "ada", ca });
  const bob = await Client.ready(url, { user: "bob", transports: ["polling"], rejectUnauthorized: false });
  for (const each of [ada, bob]) assert.equal((await each.socket.emitWithAck("join", room)).ok, true);
  const heard = new Promise((resolve) => bob.socket.on("message", ({ text }) => resolve(text)));
  const text = "x".repeat(60_000);
  assert.equal((await ada.socket.emitWithAck("message", { room, text })).ok, true);
  assert.equal(await heard, text);

  renew();
  const renewed = readFileSync(file("cert.pem"));
  await eventually("the new certificate is in use", async () => {
    const carol = new Client(url, { user: "carol", ca: renewed, reconnection: false });
    const connected = await new Promise((resolve) => {
      carol.socket.on("connect", () => resolve(true));
      carol.socket.on("connect_error", () => resolve(false));
    });
    carol.close();
    return connected;
  });
  assert.equal(ada.outages.length, 0);
  assert.equal((await ada.socket.emitWithAck("message", { room, text: "still here" })).ok, true);
});
