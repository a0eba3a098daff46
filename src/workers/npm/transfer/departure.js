// The old worker's side of one client's move to a successor. This worker owns the client until the node confirms the
// commit.
//
//   release ─▶ `restored` ─▶ sync with all nodes ─▶ compare the state ─▶ commit ─▶ `committed`
"use strict";

const { until } = require("../common/wait");

/** @import { Client } from "../clients/client" */
/**
 * @typedef {object} DepartureListener
 * @property {() => Promise<unknown>} sync
 * @property {(client: Client) => void} onCommitted
 * @property {(binding: import("../clients/binding").Binding) => void} onClaimed
 */

class Departure {
  /** True once `commit` is sent. This worker can then no longer close the client. */
  isCommitting = false;
  isTentative = false;
  isRestored = false;
  /** The sockets whose `disconnect` handlers the new worker runs, once it has said so. @type {number[] | undefined} */
  #claims;
  #client;
  #captured;
  #listener;
  #serverEvents;

  /**
   * @param {Client} client
   * @param {Map<import("../clients/binding").Binding, unknown>} captured
   * @param {DepartureListener} listener
   */
  constructor(client, captured, listener) {
    this.#client = client;
    this.#captured = captured;
    this.#listener = listener;
    this.#serverEvents = client.worker.serverEventCount;
    client.move = this;
    for (const binding of captured.keys()) binding.phase = "leaving";
  }

  /** @param {import("../nodes/frame").Message} message */
  receive({ type, lost, claims }) {
    const client = this.#client;
    if (client.isClosed) return;
    this.#claims = claims ?? this.#claims;
    if (type === "restored") return void this.#commitWhenIdle();
    if (type === "committed") return this.#listener.onCommitted(client);
    if (type === "no_successor") {
      client.link.hasSuccessor = false;
      return this.#takeBack();
    }
    if (lost) this.#takeBack();
    client.end("server shutting down", lost && "the new worker was lost during the move");
  }

  /** Gives the client up, or makes it reconnect if its state has changed. */
  commit() {
    const client = this.#client;
    const { worker } = client;
    if (client.isClosed) return;
    try {
      for (const [binding, captured] of this.#captured)
        worker.method.compare(binding, captured, worker.serverEventCount > this.#serverEvents);
    } catch (error) {
      return client.reject("server shutting down", error.message);
    }
    client.send({ type: "commit", client: client.id });
    this.isCommitting = true;
  }

  /**
   * Skips the `disconnect` handlers of a failed move if the new worker runs them, so that their writes are not
   * repeated.
   */
  beforeEnd() {
    const { ownsUntilCommit } = this.#client.worker.rules;
    for (const binding of this.#captured.keys()) {
      if (!(this.#claims?.includes(binding.origin.id) ?? !ownsUntilCommit)) continue;
      binding.release.runAfterFailedMove();
      this.#listener.onClaimed(binding);
    }
  }

  /** Only the new worker claims sockets. @returns {undefined} */
  claimSockets() {}

  #takeBack() {
    this.#client.move = undefined;
    for (const binding of this.#client.bindings.values()) binding.phase = "connected";
  }

  async #commitWhenIdle() {
    const client = this.#client;
    this.isRestored = true;
    // After the sync, this worker has each event of `serverSideEmit` that the new one got before it had the socket.
    await this.#listener.sync();
    await until(() => client.isClosed || client.jobs.pending().length === 0);
    this.commit();
  }
}

exports.Departure = Departure;
