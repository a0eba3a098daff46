// The stop of a worker: what begins it, and what follows the handover of its clients.
"use strict";

const { handOver } = require("./handover");
const { stopAtSignal } = require("./signals");

const FINAL_SYNC_TIMEOUT_MS = 1500;

class Shutdown {
  #deadline = 0;
  /** @type {Promise<void> | undefined} */
  #stopped;
  #signalRemovers;
  #worker;

  /** @param {import("./worker").Worker} worker @param {any} io */
  constructor(worker, io) {
    this.#worker = worker;
    this.#signalRemovers = worker.settings.signals.map((signal) => stopAtSignal(signal, () => this.stop()));
    const { close } = io;
    io.close = async (/** @type {() => void} */ callback) => {
      await this.stop();
      await this.#flush();
      this.disconnect();
      io.attach = () => {
        throw new Error("moim: a worker that was closed cannot listen again. Make a new Server");
      };
      return io.engine ? close.call(io, callback) : callback?.();
    };
  }

  /** Gives up all clients. The links stay open for emits, but no longer keep the process alive. */
  stop() {
    const worker = this.#worker;
    if (this.#stopped) return this.#stopped;
    for (const client of worker.clients) client.jobs.pending();
    this.#deadline = performance.now() + worker.settings.stopTimeout;
    worker.isStopping = true;
    return (this.#stopped = handOver(worker)
      .then(() => this.#flush())
      .finally(() => worker.heartbeatTimer.unref()));
  }

  disconnect() {
    clearInterval(this.#worker.heartbeatTimer);
    for (const remove of this.#signalRemovers) remove();
    this.#worker.cluster.close();
  }

  async #flush() {
    const { cluster, outbox, settings } = this.#worker;
    const { producer } = outbox;
    const { sequence } = producer;
    if (cluster.links.length === 0 && producer.confirmed === sequence) return;
    const responses = await outbox.sync(Math.max(FINAL_SYNC_TIMEOUT_MS, this.#deadline - performance.now()));
    if (!responses || (responses.length === 0 && producer.confirmed < sequence)) {
      settings.warn("a node has not confirmed the last events of this worker, so they may be lost");
    }
  }
}

exports.Shutdown = Shutdown;
