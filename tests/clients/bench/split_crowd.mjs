// Stock clients in two processes: the senders in this one, and the listeners in another, so that their reconnects do not delay the
// measured acks.
import { fork } from "node:child_process";
import { once } from "node:events";
import { StockCrowd } from "../harness/stock_crowd.mjs";
import { sum } from "./common.mjs";

export class SplitCrowd {
  #listeners;
  #exited = new AbortController();

  /** `senders` of the `clients` can send. The other options are those of `StockCrowd`. */
  constructor({ clients, senders, ...options }) {
    this.senders = new StockCrowd({ ...options, name: "sender", count: senders });
    const listeners = JSON.stringify({ ...options, name: "listener", count: clients - senders });
    this.#listeners = fork(new URL("split_crowd_listeners.mjs", import.meta.url), [listeners]);
    this.#listeners.on("exit", () => this.#exited.abort(new Error("the listeners' process has exited")));
    this.processes = [process, this.#listeners];
  }

  /** Calls a method of `StockCrowd` in both processes, and returns both results. Calls must not overlap. */
  call(method, ...args) {
    const { signal } = this.#exited;
    signal.throwIfAborted();
    this.#listeners.send([method, ...args]);
    const reply = once(this.#listeners, "message", { signal }).then(([result]) => result);
    return Promise.all([this.senders[method](...args), reply]);
  }

  /** One of `StockCrowd.counts`, over both processes. */
  async count(name) {
    return sum((await this.call("counts", this.senders.sent)).map((counts) => counts[name]));
  }

  close() {
    this.#listeners.kill();
    this.senders.close();
  }
}
