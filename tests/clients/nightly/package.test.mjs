// The Debian package of `scripts/package.sh`, installed by dpkg itself into a folder of its own.
import test from "node:test";
import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { appendFileSync, existsSync, mkdirSync, mkdtempSync, readFileSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { BIN } from "../harness/cluster.mjs";
import { spawnGuarded } from "../harness/guard.mjs";
import { http } from "../harness/http.mjs";
import { readPage } from "../harness/manual.mjs";
import { freePort } from "../harness/ports.mjs";
import { eventually } from "../harness/wait.mjs";

const ROOT = fileURLToPath(new URL("../../../", import.meta.url));
const has = (tool) => spawnSync(tool, ["--version"]).status === 0;
const lacking = ["dpkg", "dpkg-shlibdeps", "strip", "systemd-sysusers", "systemd-analyze"].filter((tool) => !has(tool));
const skip = process.getuid?.() !== 0 ? "dpkg wants to run as root" : lacking.length > 0 && `missing: ${lacking.join(", ")}`;

const UNIT = "usr/lib/systemd/system/moim.service";

/// A folder in which dpkg finds no package yet. Its scripts run without a chroot, so they need no programs in the folder.
function emptySystem(t) {
  const root = mkdtempSync(join(tmpdir(), "moim-package-"));
  t.after(() => rmSync(root, { recursive: true }));
  for (const folder of ["etc", "var/lib/dpkg/info", "var/lib/dpkg/updates"]) mkdirSync(join(root, folder), { recursive: true });
  writeFileSync(join(root, "var/lib/dpkg/status"), "");
  const options = [`--root=${root}`, `--log=${root}/dpkg.log`, "--force-script-chrootless", "--force-depends"];
  const dpkg = (...args) => execFileSync("dpkg", [...options, ...args], { encoding: "utf8", stdio: ["ignore", "pipe", "pipe"], timeout: 300_000 });
  return { dpkg, path: (name) => `${root}/${name.replace(/^\//, "")}` };
}

/// The command that the installed unit has under this name.
const command = ({ path }, name) => readFileSync(path(UNIT), "utf8").match(new RegExp(`^${name}=(.*)$`, "m"))[1];

/// Starts a node with the command of the installed unit and waits until it is ready.
async function start(system, client, { config = "moim.toml", data = "node", flags = [] } = {}) {
  const { path } = system;
  const [program, ...args] = command(system, "ExecStart").replace("moim.toml", config).replace("moim/node", `moim/${data}`).replace(/\/(usr|etc|var)\//g, path).split(" ");
  const node = spawnGuarded(program, [...args, ...flags], { env: {}, logFile: path("log") });
  await eventually("the installed node is ready", async () => (await http(client, "/readyz")).status === 200).catch((error) => {
    throw new Error(`${error.message}\n${readFileSync(path("log"), "utf8").slice(-3000)}`);
  });
  return node;
}

/// Runs the command of "systemctl reload moim" for the node with this admin port. Returns its output.
function reload(system, admin) {
  const [program, ...args] = command(system, "ExecReload").split(" ");
  return execFileSync(system.path(program), args, { env: { MOIM_ADMIN: `127.0.0.1:${admin}` }, encoding: "utf8", stdio: "pipe", timeout: 300_000 });
}

/// Has systemd check the installed unit. Its program is not where systemd looks for it, so another one stands for it.
function verify({ path }) {
  const copy = path("moim.service");
  writeFileSync(copy, readFileSync(path(UNIT), "utf8").replaceAll("/usr/bin/moim", "/usr/bin/true"));
  const { status, stdout, stderr } = spawnSync("systemd-analyze", ["verify", copy], { encoding: "utf8", timeout: 300_000 });
  assert.deepEqual([status, stdout + stderr], [0, ""]);
}

async function stop({ path }, node) {
  node.kill("SIGTERM");
  assert.deepEqual(await node.exit, { code: 0, signal: null }, readFileSync(path("log"), "utf8"));
}

/// Three nodes with the secrets and the settings of the install guide, on loopback. `bad_nights.test.mjs` follows the guide as printed.
async function followGuide(system) {
  const step = (word) => readPage("install.md").steps.find(({ code }) => code.includes(word)).code;
  const run = (commands, variables) => {
    const env = { PATH: `${system.path("/usr/bin")}:${process.env.PATH}`, ...variables };
    return execFileSync("sh", ["-ec", commands.replaceAll("/etc/moim", system.path("/etc/moim"))], { env, encoding: "utf8", timeout: 300_000 });
  };
  run(step("moim token secret").replace(/^chgrp .*$/m, "")); // this machine has no group "moim"

  const nodes = [];
  for (const name of "abc") nodes.push({ name, client: await freePort(), admin: await freePort(), peer: await freePort() });
  const running = nodes.map((node) => {
    let text = step("expect =").replace('"a"', `"${node.name}"`).replaceAll("/etc/moim", system.path("/etc/moim"));
    text = text.replace(/^(client|admin|peer) = .*$/gm, (_, port) => `${port} = "127.0.0.1:${node[port]}"`);
    text = nodes.reduce((text, { peer }, nth) => text.replace(`10.0.0.${nth + 1}:3200`, `127.0.0.1:${peer}`), text);
    assert.doesNotMatch(text, /10\.0\.0\.\d:/);
    writeFileSync(system.path(`/etc/moim/${node.name}.toml`), text);
    return start(system, node.client, { config: `${node.name}.toml`, data: node.name });
  });
  const children = await Promise.all(running);
  assert.match(run(step("config check").replace("moim.toml", "a.toml")), /valid/);
  assert.equal(run(step("moim status"), { MOIM_CONFIG: system.path("/etc/moim/a.toml") }).match(/voter/g).length, 3);
  await Promise.all(children.map((node) => stop(system, node)));
}

test("the Debian package installs a node that starts, three by the install guide, and removes all but their data", { skip }, async (t) => {
  // A good compression takes long, and is only worth it for a release.
  execFileSync(join(ROOT, "scripts/package.sh"), [BIN], { env: { ...process.env, DPKG_DEB_COMPRESSOR_TYPE: "none" }, stdio: "ignore", timeout: 300_000 });
  const out = join(ROOT, "target/package");
  execFileSync("sha256sum", ["--check", "--strict", "--quiet", "SHA256SUMS"], { cwd: out });
  const file = join(out, readdirSync(out).find((name) => name.endsWith(".deb")));

  const system = emptySystem(t);
  const { dpkg, path } = system;
  assert.match(dpkg("--install", file), /systemctl enable --now moim/);
  assert.match(readFileSync(path("etc/passwd"), "utf8"), /^moim:/m);
  mkdirSync(path("var/lib/moim")); // StateDirectory= of the unit
  const [client, admin, peer] = [await freePort(), await freePort(), await freePort()];
  const flags = [`--client=127.0.0.1:${client}`, `--admin=127.0.0.1:${admin}`, `--peer=127.0.0.1:${peer}`];
  verify(system);
  const node = await start(system, client, { flags });
  appendFileSync(path("etc/moim/moim.toml"), "# mine\n");
  assert.match(dpkg("--install", file), /until it is restarted/);
  assert.match(readFileSync(path("etc/moim/moim.toml"), "utf8"), /# mine\n$/, "an upgrade keeps the settings");
  assert.match(reload(system, admin), /runs .*: 0 connections kept, 0 closed/);
  await stop(system, node);
  await followGuide(system);

  dpkg("--remove", "moim");
  assert.ok(!existsSync(path("usr/bin/moim")) && existsSync(path("etc/moim/moim.toml")));
  assert.match(dpkg("--purge", "moim"), /data is still in/);
  assert.ok(!existsSync(path("etc/moim/moim.toml")) && existsSync(path("var/lib/moim/node")));
});
