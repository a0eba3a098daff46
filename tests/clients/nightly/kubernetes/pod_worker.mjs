// The life of one pod, as a kubelet runs it: probes, restarts with a backoff, preStop, the grace period, and the pod's status.
// All periods and thresholds but the backoff come from the pod spec.
import { http } from "../../harness/http.mjs";
import { sleep } from "../../harness/wait.mjs";
import { CORE, api } from "./control_plane.mjs";

const FIRST_BACKOFF_MS = 10_000;
const MAX_BACKOFF_MS = 300_000;

export class PodWorker {
  isReady = false;
  isTerminating = false;
  exits = 0;
  timesReady = 0;
  /// Number of readiness probes that have failed in a row.
  failedProbes = 0;
  #phase = "Pending";
  #nextStart = 0;
  #reported;

  constructor(container) {
    this.container = container;
    this.pod = container.pod;
    this.name = this.pod.metadata.name;
    this.address = container.link.address;
    this.path = `${CORE}/pods/${this.name}`;
  }

  /// Takes the next step towards `pod`, the API server's current object. Returns false once the pod is gone.
  async sync(pod, { mayStart }) {
    if (pod.metadata.deletionTimestamp && !this.isTerminating) {
      this.isTerminating = true;
      this.#log("is deleted");
      this.#stop(pod.metadata.deletionGracePeriodSeconds);
    }
    if (!this.container.isRunning) {
      if (this.isTerminating) {
        await this.container.link.detach();
        await api("DELETE", this.path, { gracePeriodSeconds: 0, preconditions: { uid: pod.metadata.uid } });
        return false;
      }
      if (mayStart && performance.now() >= this.#nextStart) this.#run();
    }
    await this.#reportStatus();
    return true;
  }

  async #run() {
    this.container.start();
    this.#phase = "Running";
    this.#log(`starts at ${this.address}`);
    this.#runProbes(this.container.process);
    const { code, signal } = await this.container.process.exit;
    this.#log(`exits with ${code ?? signal}`);
    this.isReady = false;
    this.#nextStart = performance.now() + Math.min(FIRST_BACKOFF_MS * 2 ** this.exits, MAX_BACKOFF_MS);
    this.exits += 1;
    if (this.pod.spec.restartPolicy === "Never") {
      this.#phase = code === 0 ? "Succeeded" : "Failed";
      this.#nextStart = Infinity;
    }
  }

  async #stop(graceSeconds = this.pod.spec.terminationGracePeriodSeconds) {
    if (!this.container.isRunning) return;
    const { process, spec } = this.container;
    const deadline = setTimeout(() => this.container.kill("SIGKILL"), graceSeconds * 1000);
    if (spec.lifecycle?.preStop) await this.container.exec(spec.lifecycle.preStop.exec.command).exit;
    this.container.kill("SIGTERM");
    await process.exit;
    clearTimeout(deadline);
  }

  async #runProbes(process) {
    const { startupProbe, livenessProbe, readinessProbe } = this.container.spec;
    for await (const failures of this.#probe(startupProbe, process)) {
      if (failures === 0) break;
      if (failures >= startupProbe.failureThreshold) return this.#stop();
    }
    this.#watchLiveness(livenessProbe, process);
    if (!readinessProbe) this.isReady = process.running;
    for await (const failures of this.#probe(readinessProbe, process)) {
      this.failedProbes = failures;
      if (failures === 0) this.isReady = true;
      if (failures >= readinessProbe.failureThreshold) this.isReady = false;
    }
  }

  async #watchLiveness(probe, process) {
    for await (const failures of this.#probe(probe, process)) {
      if (failures >= probe.failureThreshold && !this.isTerminating) return this.#stop();
    }
  }

  /// Repeats a probe while the process runs, and yields the number of failures in a row.
  async *#probe(probe, process) {
    if (!probe) return;
    const { path, port } = probe.httpGet;
    const number = this.container.spec.ports.find(({ name }) => name === port)?.containerPort ?? port;
    const options = {
      host: this.address,
      headers: { "user-agent": "kube-probe/1.34" },
      timeout: probe.timeoutSeconds * 1000,
    };
    let failures = 0;
    await sleep((probe.initialDelaySeconds ?? 0) * 1000);
    while (process.running) {
      const period = sleep(probe.periodSeconds * 1000);
      const { status, text } = await http(number, path, options).catch((error) => ({ text: error.message }));
      failures = status < 400 ? 0 : failures + 1;
      if (failures === 1) this.#log(`fails ${path}: ${text.trim()}`);
      if (process.running) yield failures;
      await period;
    }
  }

  async #reportStatus() {
    const summary = `${this.#phase} and ${this.isReady ? "ready" : "not ready"}`;
    if (summary === this.#reported) return;
    this.#reported = summary;
    if (this.isReady) this.timesReady += 1;
    this.#log(`is ${summary}`);
    const conditions = [
      { type: "Ready", status: this.isReady ? "True" : "False", lastTransitionTime: new Date().toISOString() },
    ];
    const status = { phase: this.#phase, podIP: this.address, podIPs: [{ ip: this.address }], conditions };
    await api("PATCH", `${this.path}/status`, { status });
  }

  #log(text) {
    console.log(`${new Date().toISOString()} ${this.name} ${text}`);
  }
}
