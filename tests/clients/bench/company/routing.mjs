// Chooses the node for each connection, as a round-robin load balancer would, but without its CPU time.

export class Routing {
  #routes;
  #picks = 0;

  constructor(ports) {
    this.#routes = ports.map((port) => ({ port, isRetired: false }));
  }

  /** A connection keeps its route. It is expected to drop if, and only if, that has been retired. */
  pick() {
    const routes = this.#routes.filter(({ isRetired }) => !isRetired);
    return routes[this.#picks++ % routes.length];
  }

  /** Must be called before the node is stopped. */
  retire(port) {
    this.#routes.find((route) => route.port === port).isRetired = true;
  }

  restore(port) {
    this.#routes = this.#routes.map((route) => (route.port === port ? { port, isRetired: false } : route));
  }
}
