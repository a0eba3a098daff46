// A machine on which a reader of the manual is root. It has its own network namespace, and its own /etc, /usr and /var: overlays whose
// changes stay in the sandbox's memory. So commands run with the addresses, paths and users that the manual prints.
import assert from "node:assert/strict";
import { mkdirSync, readlinkSync } from "node:fs";
import { dirname, join } from "node:path";
import { spawnGuarded } from "../../harness/guard.mjs";
import { within } from "../../harness/wait.mjs";
import { attempt, run } from "../command.mjs";
import { ROUTER } from "../network.mjs";

/// Folder of the programs that `stand_ins.mjs` provides.
export const STAND_INS = "/run/stand-ins";
const PATH = `${STAND_INS}:/usr/sbin:/usr/bin:/sbin:/bin:${dirname(process.execPath)}`;
const COMMAND_TIMEOUT = 180_000;

/// Mounts the overlays below the folder $1, and then hides a moim that is installed on the real machine.
export const MOUNT_OVERLAYS = `
  for folder in etc usr var; do
    mkdir -p "$1/$folder/upper" "$1/$folder/work"
    mount -t overlay overlay -o "lowerdir=/$folder,upperdir=$1/$folder/upper,workdir=$1/$folder/work" "/$folder" || exit
  done
  for folder in /etc/moim /var/lib/moim; do [ ! -e $folder ] || mount -t tmpfs -o mode=755 tmpfs $folder || exit; done
  sed -i /^moim:/d /etc/passwd /etc/shadow /etc/group /etc/gshadow`;

let disks = 0;

export class Machine {
  /// The process of each unit that was started, by the unit's name.
  services = new Map();

  /// A machine with a freshly installed system. Its network namespace must exist, unless it has the router's address.
  static async boot(hostname, address, logFolder) {
    const machine = Object.assign(new Machine(), { hostname, address, logFolder, disk: `/run/disk${++disks}` });
    machine.home = join(machine.disk, "home");
    mkdirSync(machine.home, { recursive: true });
    await run("mkfifo", [join(machine.disk, "booted")]);
    // The process that holds the mount namespace. It reports through the named pipe whether the mounts have succeeded.
    const script = `(hostname ${hostname} && ${MOUNT_OVERLAYS}) > "$1/errors" 2>&1; echo $? $(cat "$1/errors") > "$1/booted"; exec sleep infinity`;
    const network = address === ROUTER ? "/proc/1/ns/net" : `/run/netns/${hostname}`;
    const args = [`--net=${network}`, "unshare", "--mount", "--uts", "sh", "-c", script, "sh", machine.disk];
    machine.init = spawnGuarded("nsenter", args, { logFile: machine.logFile("boot") });
    assert.equal(await within(COMMAND_TIMEOUT, `${hostname} boots`, run("cat", [join(machine.disk, "booted")])), "0");
    assert.notEqual(readlinkSync(`/proc/${machine.init.pid}/ns/mnt`), readlinkSync("/proc/1/ns/mnt"));
    return machine;
  }

  logFile(unit) {
    return join(this.logFolder, `${this.hostname}.${unit}.log`);
  }

  /// Path by which the test reaches a file of this machine. A relative `file` is in root's home folder.
  path(file) {
    return file.startsWith("/") ? `/proc/${this.init.pid}/root${file}` : join(this.home, file);
  }

  /// Arguments of nsenter that run a program on this machine.
  enter(...command) {
    return [
      `--target=${this.init.pid}`,
      "--net",
      "--mount",
      "--uts",
      "env",
      "-i",
      "-C",
      this.home,
      `PATH=${PATH}`,
      ...command,
    ];
  }

  /// Runs shell commands as root, up to the first that fails. Returns the exit code and all output.
  async attempt(commands) {
    const command = this.enter(
      `HOME=${this.home}`,
      `MACHINE=${this.hostname}`,
      "bash",
      "-ec",
      `umask 022; exec 2>&1\n${commands}`,
    );
    const { code, stdout, stderr } = await within(
      COMMAND_TIMEOUT,
      `on ${this.hostname}: ${commands}`,
      attempt("nsenter", command),
    );
    return { code, text: stdout + stderr };
  }

  /// Runs shell commands that must succeed, and returns their output.
  async run(commands) {
    const { code, text } = await this.attempt(commands);
    assert.equal(code, 0, `on ${this.hostname}: ${commands}\n${text}`);
    return text;
  }

  /// Kills all services at once, as a power cut does. The disk stays.
  async crash() {
    const services = [...this.services.values()];
    for (const service of services) service.kill("SIGKILL");
    await Promise.all(services.map(({ exit }) => exit));
  }
}
