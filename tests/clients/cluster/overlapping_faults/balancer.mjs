// The clients' way to the nodes: one proxy for each client, so that its connections can be reset as a network does.
import { freePort } from "../../harness/ports.mjs";
import { Proxy } from "../../harness/proxy.mjs";

const TRANSPORTS = [["websocket"], ["polling", "websocket"], ["websocket"], ["polling"]];

/// The transports of the nth client of a kind.
export const transportsOf = (index) => TRANSPORTS[index % TRANSPORTS.length];

/// Prevents the one repetition that the manual admits: the stock client keeps an event that arrives just as its connection ends,
/// but not that event's offset, so the recovery has the event again.
export function discardLateEvents(socket) {
  socket.io.on("reconnect_attempt", () => (socket.receiveBuffer = []));
}

export class Balancer {
  /// The nodes that have a fault. They get no new connections.
  impaired = new Set();
  #proxies = [];

  constructor(cluster, random) {
    Object.assign(this, { cluster, random });
  }

  /// Number of connections that clients have tried so far.
  get connections() {
    return this.#proxies.reduce((sum, proxy) => sum + proxy.link().accepted, 0);
  }

  pickNode() {
    return this.random.pick(this.cluster.others(...this.impaired));
  }

  /// The URLs for this many further clients. No URL occurs twice in a process, because the stock client caches its managers by URL.
  async urls(count) {
    const start = async () => Proxy.start({ port: await freePort(), target: () => this.pickNode().client });
    const started = await Promise.all(Array.from({ length: count }, start));
    this.#proxies.push(...started);
    return started.map(({ url }) => url);
  }

  /// Resets the connections of each client with this probability.
  dropClients(probability = 1) {
    for (const proxy of this.#proxies) if (this.random.chance(probability)) proxy.link().reset();
  }

  close() {
    return Promise.all(this.#proxies.map((proxy) => proxy.close()));
  }
}
