// A node of compose.yaml as Docker would run it: the image's read-only file system, its user, its command as process 1, and a network
// namespace on a bridge. This file runs only in a sandbox.
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { spawnGuarded } from "../../harness/guard.mjs";
import { attempt, run } from "../../hosts/command.mjs";

/// The bridge's own address, at which the containers find their DNS server.
export const GATEWAY = "172.18.0.1";
const shell = (commands, ...args) => run("sh", ["-ec", commands, "sh", ...args]);
let lastHost = 1;

export async function makeBridge() {
  await shell(`
    mount -t tmpfs tmpfs /run
    ip link set lo up
    ip link add bridge0 up type bridge
    ip address add ${GATEWAY}/16 dev bridge0
    echo nameserver ${GATEWAY} >/run/resolv.conf`);
}

export class Container {
  /// `folder` has the secrets, and gets the log.
  constructor(name, { image, compose, folder }) {
    Object.assign(this, {
      name,
      image,
      folder,
      service: compose.services[name],
      root: `/run/${name}`,
      logFile: join(folder, `${name}.log`),
    });
  }

  /// Mounts the container's file system, with its volume and its secrets.
  async mount() {
    const [data, secrets] = this.service.volumes;
    const [volume, mountPoint] = data.split(":");
    // A new volume gets the owner and the mode of the image's folder.
    await shell(
      `
      mkdir ${this.root}
      mount --bind -o ro "$1" ${this.root}
      cp --archive "$1${mountPoint}" /run/volume-${volume}
      mount --bind /run/volume-${volume} ${this.root}${mountPoint}
      mount --bind /run/resolv.conf ${this.root}/etc/resolv.conf
      mount -t tmpfs tmpfs ${this.root}/run
      mount --mkdir --bind -o ro "$2" ${this.root}${secrets.target}`,
      this.image.root,
      join(this.folder, secrets.source),
    );
  }

  /// The arguments of `nsenter` that run a command in the container.
  #inside(command) {
    const variables = [
      ...this.image.config.Env,
      ...Object.entries(this.service.environment).map((pair) => pair.join("=")),
    ];
    return [
      `--net=/run/netns/${this.network}`,
      "unshare",
      "--pid",
      "--kill-child",
      `--mount-proc=${this.root}/proc`,
      "prlimit",
      "--nofile=1024",
      "chroot",
      `--userspec=${this.image.config.User}`,
      this.root,
      "env",
      "--ignore-environment",
      ...variables,
      ...command,
    ];
  }

  /// Starts the container at a new address, which a recreated container may get.
  async start() {
    lastHost += 1;
    [this.network, this.address] = [`net${lastHost}`, `172.18.0.${lastHost}`];
    await shell(
      `
      ip netns add $1
      ip link add $1 up master bridge0 type veth peer name eth0 netns $1
      ip -n $1 address add ${this.address}/16 dev eth0
      ip -n $1 link set eth0 up
      ip -n $1 link set lo up`,
      this.network,
    );
    this.process = spawnGuarded("nsenter", this.#inside([...this.image.config.Entrypoint, ...this.image.config.Cmd]), {
      logFile: this.logFile,
    });
  }

  /// Sends SIGTERM to process 1, and removes the container's address after its exit. Returns the exit code.
  async stop() {
    const { pid, exit } = this.process;
    process.kill(parseInt(readFileSync(`/proc/${pid}/task/${pid}/children`, "utf8")), "SIGTERM");
    const { code } = await exit;
    await shell("ip link delete $1", this.network);
    return code;
  }

  /// True if the health checks of the image and of the service both pass.
  async isHealthy() {
    const checks = [this.image.config.Healthcheck.Test, this.service.healthcheck.test];
    const results = await Promise.all(checks.map(([, ...command]) => attempt("nsenter", this.#inside(command))));
    return results.every(({ code }) => code === 0);
  }
}
