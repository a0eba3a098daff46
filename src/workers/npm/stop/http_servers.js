// Follows the HTTP servers that socket.io is attached to. A worker takes clients while one of them listens.
"use strict";

/** @import { Server } from "node:net" */

class HttpServers {
  /** @type {Set<Server>} */
  #servers = new Set();
  #listener;

  /**
   * @param {{ onClosed(): Promise<void>, onListening(): void }} listener `onClosed` is called when the last one that
   *   listens is closed.
   */
  constructor(listener) {
    this.#listener = listener;
  }

  get isListening() {
    return [...this.#servers].some((server) => server.listening);
  }

  /** @param {Server} server */
  add(server) {
    if (this.#servers.has(server)) return;
    this.#servers.add(server);
    const { close, emit } = server;
    /** @type {Promise<void> | undefined} */
    let closing;
    // The call is watched instead of the event `close`, because open HTTP connections delay that event.
    server.close = (...args) => {
      const wasListening = server.listening;
      const result = close.apply(server, args);
      if (wasListening && !this.isListening) closing = this.#listener.onClosed().finally(() => (closing = undefined));
      return result;
    };
    // The event `close` waits for the sockets, as in socket.io. Its listeners end all connections, and often the
    // process.
    server.emit = (/** @type {string} */ name, /** @type {unknown[]} */ ...args) => {
      if (name === "listening") this.#listener.onListening();
      if (name !== "close" || !closing) return emit.call(server, name, ...args);
      void closing.then(() => process.nextTick(() => server.emit(name, ...args)));
      return true;
    };
    if (server.listening) this.#listener.onListening();
  }
}

exports.HttpServers = HttpServers;
