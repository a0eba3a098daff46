// The Debian package in a real systemd: Debian in a container without any network but its own.
import test from "node:test";
import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { copyFileSync, mkdirSync, readdirSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { BIN } from "../harness/cluster.mjs";
import { debianSystem } from "../harness/debian.mjs";
import { spawnGuarded } from "../harness/guard.mjs";
import { codeOf, readPage } from "../harness/manual.mjs";
import { eventually } from "../harness/wait.mjs";

const ROOT = fileURLToPath(new URL("../../../", import.meta.url));
const lacking = ["systemd-nspawn", "debootstrap", "nsenter", "unshare", "dpkg-deb", "openssl"].filter(
  (tool) => spawnSync("which", [tool]).status !== 0,
);
const skip =
  process.getuid?.() !== 0 ? "a container needs root" : lacking.length > 0 && `missing: ${lacking.join(", ")}`;

/// Boots the container. Returns a function that runs a command in it.
async function boot(t, folder) {
  // The test changes only a layer above this file system, in memory.
  const system = debianSystem("systemd", "systemd-sysv", "dbus", "iproute2", "curl");
  // The container is in a process namespace that ends with `unshare`, so a killed test leaves nothing behind.
  const namespace = ["--pid", "--mount-proc", "--kill-child", "systemd-nspawn"];
  const args = [
    "--quiet",
    `--directory=${system}`,
    "--volatile=overlay",
    "--boot",
    "--register=no",
    "--keep-unit",
    "--private-network",
  ];
  const container = spawnGuarded(
    "unshare",
    [...namespace, ...args, "--machine=moim-test", `--bind-ro=${folder}:/package`],
    { logFile: join(folder, "boot.log") },
  );
  const child = (pid) =>
    spawnSync("pgrep", ["--parent", `${pid}`], { encoding: "utf8" })
      .stdout.trim()
      .split("\n")[0];
  // The first process of the container. systemd-nspawn has another child for a moment before it.
  const init = () => child(child(container.pid));
  t.after(async () => {
    container.kill("SIGKILL");
    await container.exit;
  });
  const run = (command) => {
    const { status, stdout, stderr } = spawnSync("nsenter", ["--target", init(), "--all", "bash", "-c", command], {
      encoding: "utf8",
      timeout: 120_000,
    });
    return { status, said: `${stdout}${stderr}`.trim() };
  };
  await eventually("systemd runs", () => /running|degraded/.test(run("systemctl is-system-running").said));
  return run;
}

test("the package's unit in a real systemd", { skip }, async (t) => {
  execFileSync(join(ROOT, "scripts/package.sh"), [BIN], {
    env: { ...process.env, DPKG_DEB_COMPRESSOR_TYPE: "none" },
    stdio: "ignore",
    timeout: 300_000,
  });
  const [out, folder] = [join(ROOT, "target/package"), join(ROOT, "target/systemd-package")];
  mkdirSync(folder, { recursive: true });
  copyFileSync(
    join(
      out,
      readdirSync(out).find((name) => name.endsWith(".deb")),
    ),
    join(folder, "moim.deb"),
  );
  const subject = ["-subj", "/CN=localhost", "-addext", "subjectAltName=IP:127.0.0.1"];
  const files = ["-keyout", join(folder, "key.pem"), "-out", join(folder, "cert.pem")];
  execFileSync(
    "openssl",
    [
      "req",
      "-x509",
      "-newkey",
      "ec",
      "-pkeyopt",
      "ec_paramgen_curve:prime256v1",
      "-nodes",
      "-days",
      "2",
      ...subject,
      ...files,
    ],
    { stdio: "ignore" },
  );
  const run = await boot(t, folder);
  const ok = (command) => {
    const { status, said } = run(command);
    assert.equal(
      status,
      0,
      `${command}: ${said}\n${run("journalctl --unit moim --unit moim-backup --no-pager | tail -20").said}`,
    );
    return said;
  };
  const settings = (text) => ok(`printf 'name = "one"\\nauth = "open"\\n${text}' > /etc/moim/moim.toml`);
  const pid = () => ok("systemctl show moim --property MainPID --value");
  const isReady = (address) => run(`curl --silent --max-time 1 ${address}/readyz`).said === "ready";
  const ready = (address = "127.0.0.1:3000") =>
    eventually(`the node is ready at ${address}`, () => isReady(address)).catch((error) => {
      throw new Error(`${error.message}\n${run("journalctl --unit moim --no-pager | tail -20").said}`);
    });

  ok("dpkg --install /package/moim.deb");
  settings("");

  await t.test("it starts, and again after it was killed", async () => {
    ok("systemctl enable --now moim");
    await ready();
    const first = pid();
    ok(`kill -9 ${first}`);
    await eventually("another process", () => !["0", first].includes(pid()));
    await ready();
  });

  await t.test("a reload keeps the process, and one with wrong settings changes nothing", async () => {
    const before = pid();
    ok("systemctl reload moim");
    await ready();
    settings('client = "203.0.113.5:3000"\\n');
    assert.notEqual(run("systemctl reload moim").status, 0);
    assert.equal(isReady("127.0.0.1:3000"), true);
    assert.equal(pid(), before);
    settings("");
  });

  await t.test("an upgrade of the package stops nobody, and the reload after it takes the new program", async () => {
    const before = pid();
    assert.match(ok("dpkg --install /package/moim.deb"), /systemctl reload moim/);
    assert.equal(isReady("127.0.0.1:3000"), true);
    ok("systemctl reload moim");
    await ready();
    assert.equal(pid(), before);
    assert.equal(ok(`readlink /proc/${before}/exe`), "/usr/bin/moim", "the former file is deleted");
  });

  await t.test("the reload and the backup find an admin port with TLS as their units say", async () => {
    ok(
      "cp /package/*.pem /etc/moim/ && cp /package/cert.pem /etc/moim/admin-ca.pem && chgrp moim /etc/moim/*.pem && chmod 640 /etc/moim/*.pem",
    );
    settings('admin-tls.cert = "/etc/moim/cert.pem"\\nadmin-tls.key = "/etc/moim/key.pem"\\n');
    ok("systemctl restart moim");
    await ready();
    ok("systemctl reload moim");
    await ready();
    ok("systemctl start moim-backup && rm /var/lib/moim-backups/*.backup");
    ok("rm /etc/moim/*.pem");
  });

  await t.test("a port below 1024 needs no other right", async () => {
    settings('client = "127.0.0.1:80"\\n');
    ok("systemctl restart moim");
    await ready("127.0.0.1:80");
  });

  await t.test("an address that comes late is waited for", async () => {
    ok("systemctl stop moim");
    settings('client = "10.9.9.9:3000"\\n');
    run("systemctl start --no-block moim");
    // systemd would give up after five starts within ten seconds.
    await eventually("many starts", () => Number(ok("systemctl show moim --property NRestarts --value")) > 5);
    ok("ip address add 10.9.9.9/32 dev lo");
    await ready("10.9.9.9:3000");
  });

  // The container is the guide's machine a. The other two nodes are plain processes beside it.
  await t.test("the install guide leaves a node that is reloaded, backed up and restored", async () => {
    const step = (page, word) =>
      `set -e; cd /root\n${readPage(page).steps.find(({ code }) => code.includes(word)).code}`;
    ok("systemctl stop moim && rm -r /var/lib/moim && for nth in 1 2 3; do ip address add 10.0.0.$nth/32 dev lo; done");
    ok(step("install.md", "moim token secret"));
    ok(
      `cat > /etc/moim/moim.toml <<'END'\n${readPage("install.md").steps.find(({ file }) => file?.endsWith("moim.toml")).code}END`,
    );
    for (const [name, address] of [
      ["b", "10.0.0.2"],
      ["c", "10.0.0.3"],
    ]) {
      const own = `--name ${name} --data /root/${name} --client ${address}:3000 --admin ${address}:3100 --peer ${address}:3200`;
      ok(`systemd-run --unit moim-${name} moim serve --config /etc/moim/moim.toml ${own}`);
    }
    ok(step("install.md", "systemctl enable"));
    await eventually(
      "all three are well",
      () => ok("moim status --check-all && moim status").match(/voter/g).length === 3,
    );
    ok(step("install.md", "systemctl reload"));
    await ready("10.0.0.1:3000");
    ok(step("backup.md", "moim backup"));
    assert.match(ok(step("install.md", "moim-backup.timer")), /^moim-000001-/m);
    ok("cp /var/lib/moim-backups/*.backup /root/chat.backup");
    ok("systemctl stop moim-b moim-c");
    ok(step("backup.md", "systemctl stop moim"));
    ok(step("backup.md", "moim restore"));
    await ready("10.0.0.1:3000");
  });

  await t.test(
    "the timer takes a missed backup with the manual's overrides, and retries while the node is down",
    async () => {
      const [service, timer] = codeOf("operate/backup.md", "ini");
      const override = (unit, text) =>
        ok(`install -D -m 644 /dev/stdin /etc/systemd/system/${unit}.d/override.conf <<'END'\n${text}\nEND`);
      override("moim-backup.service", `${service}RestartSec=1\n[Unit]\nStartLimitIntervalSec=0`);
      override("moim-backup.timer", `${timer}RandomizedDelaySec=0`);
      ok("systemctl stop moim moim-backup.timer && install -d -o moim /mnt/backups && systemctl daemon-reload");
      ok(
        "touch --date '2 days ago' /var/lib/systemd/timers/stamp-moim-backup.timer && systemctl start moim-backup.timer",
      );
      await eventually("a retry", () => Number(ok("systemctl show moim-backup --property NRestarts --value")) > 0);
      ok("systemctl start moim");
      await eventually("a backup", () => /^last backup/m.test(run("moim status").said));
      assert.equal(ok("stat --format '%U %a' /mnt/backups/moim-000001-*"), "moim 600");
    },
  );

  await t.test("a purge stops the timer, and keeps the backups", () => {
    assert.match(ok("dpkg --purge moim"), /backups are still in/);
    assert.equal(run("systemctl is-active moim-backup.timer").said, "inactive");
    ok("ls /var/lib/moim-backups/*.backup");
  });
});
