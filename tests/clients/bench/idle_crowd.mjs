// Very many idle clients, in processes of `idle.mjs`.
import { fork } from "node:child_process";
import { once } from "node:events";
import { eventually } from "../harness/wait.mjs";
import { sum } from "./common.mjs";

/** Largest number of clients in one process. Each process connects from a loopback address of its own. */
const CLIENTS_PER_PROCESS = 17_000;
const CONNECT_TIMEOUT_MS = 600_000;

export class IdleCrowd {
  #count;
  #processes;

  /**
   * Connects `rate` clients a second to the nodes in `homes`. A client that loses its connection waits about `delay` ms, and then
   * tries the least busy of the other `nodes`.
   */
  constructor({ count, nodes, homes = nodes, rate = 1000, delay = 1000 }) {
    const length = Math.ceil(count / CLIENTS_PER_PROCESS);
    const portsOf = (all) => all.map(({ client }) => client);
    this.#count = count;
    this.#processes = Array.from({ length }, (_, nth) => {
      const [first, end] = [nth, nth + 1].map((n) => Math.floor((count * n) / length));
      const order = {
        first,
        end,
        ports: portsOf(nodes),
        homes: portsOf(homes),
        from: `127.0.1.${nth + 1}`,
        rate: rate / length,
        delay,
      };
      return fork(new URL("idle.mjs", import.meta.url), [JSON.stringify(order)]);
    });
  }

  async counts() {
    const all = await Promise.all(
      this.#processes.map(async (child) => {
        child.send("count");
        return (await once(child, "message"))[0];
      }),
    );
    return Object.fromEntries(Object.keys(all[0]).map((name) => [name, sum(all.map((each) => each[name]))]));
  }

  /** Waits until all clients are connected, after at least so many disconnects. */
  allConnected(disconnectsMin = 0) {
    return eventually(
      "all idle clients are connected",
      async () => {
        const { connected, disconnects } = await this.counts();
        return connected === this.#count && disconnects >= disconnectsMin;
      },
      { within: CONNECT_TIMEOUT_MS, every: 100 },
    );
  }

  close() {
    for (const child of this.#processes) child.kill();
  }
}
