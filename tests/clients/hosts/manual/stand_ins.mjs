// Stand-ins for the programs that cannot run in a sandbox: apt and npm need a registry, scp a server, and systemctl a booted systemd.
// Each does what the manual's commands need, and refuses all else. `nightly/systemd.test.mjs` follows the guide in the real systemd.
import assert from "node:assert/strict";
import { once } from "node:events";
import { chmodSync, copyFileSync, existsSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { fileURLToPath } from "node:url";
import { BIN } from "../../harness/cluster.mjs";
import { spawnGuarded } from "../../harness/guard.mjs";
import { requireProgram } from "../../harness/installed.mjs";
import { eventually } from "../../harness/wait.mjs";
import { attempt } from "../command.mjs";
import { STAND_INS } from "./machine.mjs";

const repository = (path) => fileURLToPath(new URL(`../../../../${path}`, import.meta.url));
/// Files that the reader brings from the repository. They are copies, because the user moim may be unable to enter the repository.
const DOWNLOADS = "/run/downloads";
const SOCKET = "/run/stand-ins.socket";
const UNITS = ["moim.service", "moim-backup.service", "moim-backup.timer"];
const BALANCER_FILES = ["haproxy.cfg", "dns-haproxy.cfg"];
const NODE_PORTS = 3;
/// Refusals of a reload on a busy machine. They change nothing, and the install guide tells its reader to repeat the command.
const NOT_NOW = /refused: .*(ready|drained or restarted|too slow)/;

/// Each stand-in is this program, which lets the test do the work.
const FORWARDER = `#!${process.execPath}
const call = { hostname: process.env.MACHINE, program: require("path").basename(process.argv[1]), args: process.argv.slice(2) };
require("http").request({ socketPath: "${SOCKET}", method: "POST" }, (response) => {
  process.exitCode = response.statusCode === 200 ? 0 : 1;
  response.pipe(process.stderr);
}).end(JSON.stringify(call));
`;

/// Puts the files into root's home folder that the install guide tells its reader to copy there.
export function download(machine) {
  for (const name of ["moim", ...UNITS, ...BALANCER_FILES]) symlinkSync(join(DOWNLOADS, name), machine.path(name));
}

/// Lays down what the package of `scripts/package.sh` has, and makes the user as its postinst does.
async function installMoim(machine, file) {
  const [, version] = readFileSync(repository("Cargo.toml"), "utf8").match(/^version = "(.*)"/m);
  assert.equal(file, `./moim_${version}_amd64.deb`);
  const [, settings] = readFileSync(repository("scripts/package.sh"), "utf8").match(/<<'SETTINGS'\n(.*?)^SETTINGS/ms);
  const [, user, home] = readFileSync(repository("scripts/deploy/debian/sysusers.conf"), "utf8").match(
    /^u (\S+) .* (\S+)$/m,
  );
  await machine.run(`
    ln -sf ${DOWNLOADS}/moim /usr/bin/moim
    install -D -m 644 -t /usr/lib/systemd/system ${UNITS.map((name) => join(DOWNLOADS, name)).join(" ")}
    install -d /etc/moim
    useradd --system --user-group --home-dir ${home} ${user}`);
  writeFileSync(machine.path("/etc/moim/moim.toml"), settings);
}

/// Starts a service, and waits until it listens on that many ports. That is when a node notifies systemd.
async function startService(machine, unit, command, ports) {
  const service = spawnGuarded("nsenter", machine.enter(...command), { logFile: machine.logFile(unit) });
  machine.services.set(unit, service);
  const listens = async () => (await machine.run("ss -Hltnp")).split(`pid=${service.pid},`).length > ports;
  await eventually(`${unit} listens on ${machine.hostname}`, async () => !service.running || (await listens()), {
    every: 100,
  });
  assert.ok(service.running, `${unit} has exited: ${readFileSync(machine.logFile(unit), "utf8").slice(-2000)}`);
}

async function stopService(machine, unit) {
  const service = machine.services.get(unit);
  service?.kill("SIGTERM");
  await service?.exit;
}

function readUnit(machine, name) {
  return readFileSync(
    ["/etc", "/usr/lib"].map((folder) => machine.path(`${folder}/systemd/system/${name}`)).find(existsSync),
    "utf8",
  );
}

/// An installed timer, which never elapses.
const timerUnit = (machine, name) => ({
  start: () => assert.match(readUnit(machine, name), /^WantedBy=timers.target$/m),
});

/// An installed service of moim: its commands run as its user, with its umask, and without root's environment. A node that exits is not
/// restarted, so the test notices the exit.
function moimUnit(machine, name) {
  const value = (key) => readUnit(machine, `${name}.service`).match(new RegExp(`^${key}=(.*)$`, "m"))[1];
  const [user, state] = [value("User"), `/var/lib/${value("StateDirectory")}`];
  const asUser = (key) => [
    "setpriv",
    `--reuid=${user}`,
    `--regid=${user}`,
    "--init-groups",
    "sh",
    "-c",
    `cd /; umask ${value("UMask")}; exec ${value(key)}`,
  ];
  return {
    async start() {
      // systemd changes the owners inside the state directory only if the directory itself has a wrong owner.
      await machine.run(`
        mkdir -p ${state}
        chmod ${value("StateDirectoryMode")} ${state}
        [ "$(stat -c %U ${state})" = ${user} ] || chown -R ${user}: ${state}`);
      if (value("Type") !== "oneshot") return startService(machine, name, asUser("ExecStart"), NODE_PORTS);
      const { code, stderr } = await attempt("nsenter", machine.enter(...asUser("ExecStart")));
      assert.equal(code, 0, stderr);
    },
    async reload() {
      const { code, stdout, stderr } = await eventually(`${machine.hostname} can be reloaded`, async () => {
        const result = await attempt("nsenter", machine.enter(...asUser("ExecReload")));
        return !NOT_NOW.test(result.stderr) && result;
      });
      assert.equal(code, 0, stdout + stderr);
    },
  };
}

function haproxyUnit(machine) {
  const start = (...args) => {
    const command = [requireProgram("haproxy"), "-db", "-n", "4000", "-f", "/etc/haproxy/haproxy.cfg", ...args];
    return startService(machine, "haproxy", command, 1);
  };
  return { start, reload: () => start("-sf", String(machine.services.get("haproxy").pid)) };
}

const PROGRAMS = {
  async apt(machine, [verb, name]) {
    assert.equal(verb, "install");
    await (name === "haproxy" ? machine.run("install -d /etc/haproxy") : installMoim(machine, name));
  },

  npm(machine, args) {
    assert.deepEqual(args, ["install", "socket.io-client"]);
    symlinkSync(repository("tests/clients/node_modules"), machine.path("node_modules"));
  },

  /// Like the real scp, it keeps the modes of the files and not their owners.
  async scp(machine, [flag, source, target], machines) {
    assert.equal(flag, "-p");
    const [, address, files] = source.match(/^root@(.*):(\/.*)$/);
    const remote = Object.values(machines).find((other) => other.address === address);
    await machine.run(`cp --preserve=mode ${remote.path(files)} ${target}`);
  },

  async systemctl(machine, args) {
    if (args.join(" ") === "daemon-reload") return;
    const [verb, name] = [args.slice(0, -1).join(" "), args.at(-1)];
    const unit = { moim: moimUnit, "moim-backup": moimUnit, "moim-backup.timer": timerUnit, haproxy: haproxyUnit }[
      name
    ](machine, name);
    const start = () => machine.services.get(name)?.running || unit.start();
    const stop = () => stopService(machine, name);
    const restart = () => stop().then(start);
    await { start, stop, restart, reload: unit.reload, "enable --now": start, "disable --now": stop }[verb]();
  },
};

/// Provides the stand-ins to `machines`, an object with each machine under its name. They end with the sandbox.
export async function provideStandIns(machines) {
  mkdirSync(DOWNLOADS);
  copyFileSync(BIN, join(DOWNLOADS, "moim"));
  chmodSync(join(DOWNLOADS, "moim"), 0o755);
  for (const name of [...UNITS, ...BALANCER_FILES])
    copyFileSync(repository(`scripts/deploy/${name}`), join(DOWNLOADS, name));
  mkdirSync(STAND_INS);
  for (const name of Object.keys(PROGRAMS)) writeFileSync(join(STAND_INS, name), FORWARDER, { mode: 0o755 });
  const server = createServer(async (request, response) => {
    const { hostname, program, args } = await json(request);
    try {
      await PROGRAMS[program](machines[hostname], args, machines);
      response.end();
    } catch (error) {
      response.writeHead(500).end(`${program} ${args.join(" ")}: ${error.message}\n`);
    }
  });
  await once(server.listen(SOCKET), "listening");
}
