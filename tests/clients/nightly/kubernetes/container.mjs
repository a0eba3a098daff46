// A pod's container without a container runtime. Its command, variables, user and volumes come from the pod spec and the Dockerfile.
// Its file system is the machine's /usr and one moim binary.
import assert from "node:assert/strict";
import { chmodSync, chownSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { spawnGuarded } from "../../harness/guard.mjs";
import { run } from "../../hosts/command.mjs";
import { CORE, api } from "./control_plane.mjs";

const DOCKERFILE = readFileSync(new URL("../../../../scripts/deploy/Dockerfile", import.meta.url), "utf8");
const IMAGE_ENV = DOCKERFILE.match(/(?<=^ENV ).*/gm);
const ENTRYPOINT = JSON.parse(DOCKERFILE.match(/^ENTRYPOINT (.*)/m)[1]);

/// Has a script for each pod's name, which runs its arguments in the container.
export const EXEC_DIRECTORY = "/run/exec";

const quote = (word) => `'${word.replaceAll("'", "'\\''")}'`;

/// Returns the directory of a volume. A claim keeps its directory until the claim is deleted.
async function prepareVolume(pod, { name, persistentVolumeClaim, secret, projected }) {
  assert.ok(persistentVolumeClaim || secret || projected, `the stand-in does not know the kind of the volume ${name}`);
  const { fsGroup = 0 } = pod.spec.securityContext;
  const claim =
    persistentVolumeClaim && (await api("GET", `${CORE}/persistentvolumeclaims/${persistentVolumeClaim.claimName}`));
  const directory = `/run/volumes/${claim ? claim.metadata.uid : `${pod.metadata.uid}-${name}`}`;
  mkdirSync(directory, { recursive: true });
  chownSync(directory, 0, fsGroup);
  chmodSync(directory, 0o2775);
  if (secret) {
    const { data } = await api("GET", `${CORE}/secrets/${secret.secretName}`);
    for (const [key, value] of Object.entries(data))
      writeFileSync(`${directory}/${key}`, value, { encoding: "base64", mode: secret.defaultMode });
  }
  return directory;
}

export class Container {
  /// `link` is the pod's place in the network.
  constructor(pod, { link, logFile }) {
    assert.equal(pod.spec.containers.length, 1);
    this.pod = pod;
    this.spec = pod.spec.containers[0];
    this.link = link;
    this.logFile = logFile;
    this.root = `/run/roots/${pod.metadata.uid}`;
    this.execScript = `${EXEC_DIRECTORY}/${pod.metadata.name}`;
    const fields = { "metadata.name": pod.metadata.name, "status.podIP": link.address };
    this.env = new Map(
      this.spec.env?.map(({ name, value, valueFrom }) => [name, value ?? fields[valueFrom.fieldRef.fieldPath]]),
    );
  }

  async create({ binary, dnsCache }) {
    await run("sh", [
      "-ec",
      `
      mount --mkdir -t tmpfs -o mode=755 tmpfs ${this.root}
      cd ${this.root}
      mkdir dev etc image proc
      mkdir -m 1777 tmp
      touch dev/null image/moim
      ln -s usr/bin usr/lib usr/lib64 .
      ln -s /dns/hosts etc/hosts
      echo "hosts: files" >etc/nsswitch.conf
      mount --bind /dev/null dev/null
      mount --bind -o ro ${quote(binary)} image/moim
      mount --mkdir --bind -o ro /usr usr
      mount --mkdir --bind -o ro ${dnsCache.directory} dns`,
    ]);
    for (const { name, mountPath, readOnly } of this.spec.volumeMounts) {
      const directory = await prepareVolume(
        this.pod,
        this.pod.spec.volumes.find((volume) => volume.name === name),
      );
      await run("mount", ["--mkdir", "--bind", "-o", readOnly ? "ro" : "rw", directory, this.root + mountPath]);
    }
    if (this.spec.securityContext.readOnlyRootFilesystem) await run("mount", ["-o", "remount,bind,ro", this.root]);
    this.#writeExecScript();
  }

  #writeExecScript() {
    const { runAsUser, runAsGroup, fsGroup = runAsGroup } = this.pod.spec.securityContext;
    const words = [
      "nsenter",
      `--net=${this.link.namespace}`,
      "unshare",
      "--pid",
      "--kill-child",
      `--mount-proc=${this.root}/proc`,
      "chroot",
      `--userspec=${runAsUser}:${runAsGroup}`,
      `--groups=${fsGroup}`,
      this.root,
      "env",
      "--ignore-environment",
      "PATH=/image:/usr/bin",
      ...IMAGE_ENV,
      ...[...this.env].map((pair) => pair.join("=")),
    ];
    mkdirSync(EXEC_DIRECTORY, { recursive: true });
    writeFileSync(this.execScript, `exec ${words.map(quote).join(" ")} "$@"\n`);
  }

  get isRunning() {
    return this.process?.running === true;
  }

  exec(command) {
    return spawnGuarded("sh", [this.execScript, ...command], { logFile: this.logFile });
  }

  start() {
    const { command = ENTRYPOINT, args = [] } = this.spec;
    // Kubernetes leaves a reference to an unknown variable as it is.
    const expand = (word) => word.replace(/\$\((\w+)\)/g, (reference, name) => this.env.get(name) ?? reference);
    this.process = this.exec([...command, ...args].map(expand));
  }

  /// Sends a signal to the container's process 1, if there is one.
  kill(signal) {
    if (!this.isRunning) return;
    const { pid } = this.process;
    const child = parseInt(readFileSync(`/proc/${pid}/task/${pid}/children`, "utf8"));
    if (child) process.kill(child, signal);
  }
}
