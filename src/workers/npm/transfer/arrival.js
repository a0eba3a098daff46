// The new worker's side of one client's move.
//
//   `attach` ─▶ rebuild ─▶ verify ─▶ restored ─▶ `committed` ─▶ the client's events
//
// After a gap there is no old worker, and so no `committed`.
//
// If the move fails, each socket that has reached `connection` here ends here too, and a refused one reaches no handler.
// This worker *claims* the sockets whose `disconnect` handlers it will run, so that the old worker can skip its own.
"use strict";

const { decodeSnapshot } = require("./snapshot");

/** @import { Client } from "../clients/client" */
/** @import { Message } from "../nodes/frame" */

const POSSIBLY_TWICE =
  "a move has failed after the connection handler, so the socket's disconnect handlers ran on this worker. " +
  "The old worker may have run them too, which corrupts a shared counter. To prevent that, " +
  "free this process's memory in socket.onRelease as well";
const NEVER =
  "a move has failed before the connection handler, and the old worker had released the socket, " +
  "so its disconnect handlers ran nowhere. If they update shared state such as a counter, " +
  "undo each connection in socket.onRelease too, or start the new worker before you stop the old one";

class Arrival {
  isCommitting = false;
  /** True while the old worker runs the `disconnect` handlers of the unclaimed sockets if the move fails. */
  isTentative;
  /** True while the old worker can still run the `disconnect` handlers of a socket that is refused here. */
  #isShared;
  /** @type {Set<number>} */
  #claims = new Set();
  /** @type {import("./snapshot").Snapshot | undefined} */
  #snapshot;
  /** @type {(value?: unknown) => void} */
  #settle;
  /** Resolves at the commit, or when the client ends. */
  #outcome = new Promise((resolve) => (this.#settle = resolve));
  #client;
  #attach;

  /** @param {Client} client @param {Message} attach */
  constructor(client, attach) {
    this.#client = client;
    this.#attach = attach;
    this.isTentative = Boolean(attach.overlap && client.worker.rules.ownsUntilCommit);
    this.#isShared = Boolean(attach.overlap);
    client.move = this;
  }

  /**
   * Restores the client, or makes it reconnect. Resolves when its events may be handled.
   * @param {import("./batch").Batch} batch
   * @param {string} text
   */
  async run(batch, text) {
    const client = this.#client;
    const facts = { rooms: this.#attach.rooms, gap: !this.#attach.overlap };
    const rebuilt = this.#attempt(() => {
      this.#snapshot = decodeSnapshot(client, text);
      return client.worker.method.rebuild(client, batch, this.#snapshot, facts);
    });
    await Promise.all([batch.add(rebuilt), rebuilt.then(() => this.#finish())]);
  }

  /** @param {Message} message */
  receive({ type, lost }) {
    if (type === "committed" || lost) this.isTentative = false;
    this.#isShared = this.isTentative;
    if (type === "committed") return this.#settle();
    this.#client.end("transport close", lost && "the old worker was lost during the move");
  }

  /**
   * The sockets whose `disconnect` handlers run here if the move fails. One without an `onRelease` listener is always
   * among them, because this process would otherwise keep its state forever. A claim is never withdrawn.
   */
  claimSockets() {
    for (const [id, binding] of this.#client.bindings) {
      const canRelease = this.isTentative && binding.release.hasListener;
      if (binding.hasConnected && binding.hasDisconnectHandlers && !canRelease) this.#claims.add(id);
    }
    return [...this.#claims];
  }

  /** Skips the `disconnect` handlers that the old worker runs, and warns of any that may run twice or never. */
  beforeEnd() {
    const { bindings, connecting, worker } = this.#client;
    this.#settle();
    const claims = this.claimSockets();
    if (this.isTentative) {
      for (const [id, { release }] of [...bindings]) if (!claims.includes(id)) release.runAfterFailedMove();
      // A claim may come too late, and older nodes and workers ignore it.
      if (claims.length > 0) worker.settings.warn(POSSIBLY_TWICE);
    }
    if (this.#isShared) return;
    const skipsCleanUp = this.#snapshot?.sockets.some(
      ({ origin }) =>
        !connecting.get(origin.ns)?.hasConnected && (this.#snapshot.withCleanUp?.includes(origin.id) ?? true),
    );
    // This worker cannot read the snapshot of one with another version.
    if (skipsCleanUp ?? true) worker.settings.warn(NEVER);
  }

  async #finish() {
    const client = this.#client;
    if (!client.isClosed) await this.#attempt(() => client.worker.method.verify?.(client, this.#snapshot));
    if (client.isClosed) return;
    for (const binding of client.bindings.values()) binding.phase = "connected";
    if (client.link.knowsCommit) client.send({ type: "restored", client: client.id, claims: this.claimSockets() });
    if (this.#attach.overlap) await this.#outcome;
    if (client.isClosed) return;
    client.move = undefined;
    for (const binding of client.bindings.values()) binding.saveData();
  }

  /**
   * Makes the client reconnect if a step fails.
   * @template T
   * @param {() => Promise<T> | undefined} step
   * @returns {Promise<T | undefined>}
   */
  async #attempt(step) {
    try {
      return await step();
    } catch (error) {
      return void this.#client.close("transport close", error.message);
    }
  }
}

exports.Arrival = Arrival;
