// The stop of a worker: what begins it, and what follows the release of its clients.
//
// A signal, `stop(io)` and `io.close()` stop a worker permanently. The close of its HTTP server stops it until that
// listens again.
"use strict";

const { HttpServers } = require("./http_servers");
const { PlannedStop } = require("./planned_stop");
const { limitStopTimeout } = require("./pm2");
const { stopAtSignals } = require("./signals");

const FINAL_SYNC_TIMEOUT_MS = 1500;

class Shutdown {
  /**
   * True while the program's listeners for a signal run, if the stop has disconnected clients that they may want to
   * notify.
   */
  missesClients = false;
  #deadline = 0;
  #isPermanent = false;
  /** @type {Promise<void> | undefined} */
  #stopped;
  #removeSignals;
  #servers;
  #timeoutMs;
  #worker;

  /** @param {import("../worker").Worker} worker @param {any} io */
  constructor(worker, io) {
    const { internals, settings } = worker;
    this.#worker = worker;
    this.#timeoutMs = limitStopTimeout(settings, process.env);
    this.#removeSignals = stopAtSignals(settings.signals, () => this.#stopAtSignal());
    this.#servers = new HttpServers({ onClosed: () => this.#giveUpClients(), onListening: () => void this.#resume() });
    internals.onEngine(() => internals.httpServer && this.#servers.add(internals.httpServer));
    process.on("exit", this.#flushAtExit);
    const { close } = io;
    io.close = async (/** @type {() => void} */ callback) => {
      await this.stop();
      await this.#flush();
      this.disconnect();
      io.attach = () => {
        throw new Error("moim: a worker that was closed cannot listen again. Create a new Server");
      };
      return io.engine ? close.call(io, callback) : callback?.();
    };
  }

  /** Gives up all clients. The links stay open for emits, but no longer keep the process alive. */
  stop() {
    this.#isPermanent = true;
    return this.#giveUpClients();
  }

  disconnect() {
    this.#isPermanent = true;
    clearInterval(this.#worker.heartbeatTimer);
    this.#removeSignals();
    process.off("exit", this.#flushAtExit);
    this.#worker.cluster.close();
  }

  async #stopAtSignal() {
    const { clients, method } = this.#worker;
    await this.stop();
    this.missesClients = clients.length > 0 && !method;
    setImmediate(() => (this.missesClients = false));
  }

  #giveUpClients() {
    const worker = this.#worker;
    if (this.#stopped) return this.#stopped;
    for (const client of worker.clients) client.jobs.pending();
    this.#deadline = performance.now() + this.#timeoutMs;
    worker.isStopping = true;
    return (this.#stopped = new PlannedStop(worker, this.#timeoutMs)
      .run()
      .then(() => this.#flush())
      .finally(() => worker.heartbeatTimer.unref()));
  }

  /**
   * Takes clients again. That needs new links, because a node sends no events of `serverSideEmit` on one that has
   * stopped.
   */
  async #resume() {
    const worker = this.#worker;
    const { cluster, outbox, settings } = worker;
    await this.#stopped;
    if (!this.#stopped || this.#isPermanent || !this.#servers.isListening) return;
    this.#stopped = undefined;
    worker.isStopping = worker.isReady = false;
    worker.heartbeatTimer.ref();
    const synced = outbox.sync(FINAL_SYNC_TIMEOUT_MS);
    // Later output waits for the new links, so that none is lost between the two.
    outbox.enqueue(() => synced.then(() => cluster.reconnect()).catch((error) => settings.warn(error.message)));
    if (!settings.emitOnly) await worker.startup.becomeReady();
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

  #flushAtExit = () => {
    const { outbox, settings } = this.#worker;
    if (!outbox.flushNow())
      settings.warn(
        "the process is exiting before the nodes have received all of its output, so its last events may be lost. " +
          "Call await io.close() first",
      );
  };
}

exports.Shutdown = Shutdown;
