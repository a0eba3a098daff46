// Checks the readiness of every node that is meant to be in service.
import { http } from "../../harness/http.mjs";
import { sleep } from "../../harness/wait.mjs";

const INTERVAL_MS = 200;

export class Probes {
  /** Nodes that are being restarted, or have been killed. */
  exempt = new Set();
  #counts = { failedProbes: 0, probeMaxMs: 0 };
  #isStopped = false;
  #loops;

  constructor(nodes) {
    this.#loops = nodes.map(async (node) => {
      while (!this.#isStopped) {
        if (!this.exempt.has(node)) await this.#probe(node);
        await sleep(INTERVAL_MS);
      }
    });
  }

  /** Returns the counts since the last call. */
  takeCounts() {
    const counts = this.#counts;
    this.#counts = { failedProbes: 0, probeMaxMs: 0 };
    return counts;
  }

  stop() {
    this.#isStopped = true;
    return Promise.all(this.#loops);
  }

  async #probe(node) {
    const { pid } = node;
    const began = performance.now();
    const response = await http(node.client, "/readyz").catch(() => undefined);
    if (this.exempt.has(node) || node.pid !== pid) return;
    this.#counts.failedProbes += Number(response?.status !== 200);
    this.#counts.probeMaxMs = Math.max(this.#counts.probeMaxMs, performance.now() - began);
  }
}
