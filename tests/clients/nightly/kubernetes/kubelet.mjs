// Stand-in for the kubelets of three machines in three zones, and for the scheduler unless the real one runs. It polls the API
// server, and runs each pod with a `PodWorker`.
import { join } from "node:path";
import { sleep } from "../../harness/wait.mjs";
import { Container } from "./container.mjs";
import { CORE, addMachine, api, list } from "./control_plane.mjs";
import { PodWorker } from "./pod_worker.mjs";
import { DnsCache, ServiceProxy, readyEndpoints } from "./services.mjs";

const MACHINES = ["machine-0", "machine-1", "machine-2"];
const SYNC_INTERVAL_MS = 500;

export class Kubelet {
  dnsCaches = MACHINES.map((machine) => new DnsCache(machine));
  /// Decides whether a worker's container can start. A scenario replaces it to keep a pod down.
  mayStart = () => true;
  #proxy = new ServiceProxy();
  #workers = new Map();
  #started = new Set();

  /// `images` maps tags to binaries, and any other tag means `latest`. The pods' logs go into `folder`.
  constructor({ folder, network, images, hasScheduler }) {
    Object.assign(this, { folder, network, images, hasScheduler });
  }

  get pods() {
    return [...this.#workers.values()];
  }

  pod(name) {
    return this.pods.find((pod) => pod.name === name);
  }

  /// Runs until the sandbox ends.
  async run() {
    for (const [index, name] of MACHINES.entries()) await addMachine(name, `zone-${index}`);
    await this.#proxy.start();
    for (;;) {
      for (const pod of await list(`${CORE}/pods`)) await this.#sync(pod);
      const endpoints = await readyEndpoints();
      for (const follower of [this.#proxy, ...this.dnsCaches]) follower.update(endpoints);
      await sleep(SYNC_INTERVAL_MS);
    }
  }

  async #sync(pod) {
    if (!pod.spec.nodeName && !this.hasScheduler) await this.#schedule(pod);
    if (pod.spec.nodeName && !this.#started.has(pod.metadata.uid)) await this.#start(pod);
    const worker = this.#workers.get(pod.metadata.uid);
    if (!worker) return;
    const exists = await worker.sync(pod, { mayStart: this.mayStart(worker) });
    if (!exists) this.#workers.delete(pod.metadata.uid);
  }

  async #schedule(pod) {
    const { name, labels } = pod.metadata;
    const machine = Number(labels["apps.kubernetes.io/pod-index"] ?? 0) % MACHINES.length;
    await api("POST", `${CORE}/pods/${name}/binding`, { metadata: { name }, target: { name: MACHINES[machine] } });
    pod.spec.nodeName = MACHINES[machine];
  }

  async #start(pod) {
    const { name, uid } = pod.metadata;
    const machine = MACHINES.indexOf(pod.spec.nodeName);
    this.#started.add(uid);
    const container = new Container(pod, {
      link: await this.network.attach(),
      logFile: join(this.folder, `${name}.log`),
    });
    const tag = container.spec.image.split(":").at(-1);
    await container.create({ binary: this.images[tag] ?? this.images.latest, dnsCache: this.dnsCaches[machine] });
    this.#workers.set(uid, new PodWorker(container));
  }
}
