// The new worker's side of one client's move.
//
//   `attach` ─▶ rebuild ─▶ verify ─▶ restored ─▶ `committed` ─▶ the client's events
//
// After a gap there is no old worker, and so no `committed`.
"use strict";

const { decodeSnapshot } = require("./snapshot");
const { disconnectUnrestoredSockets } = require("./stand_in");

/** @import { Client } from "../clients/client" */
/** @import { Message } from "../nodes/frame" */

class Arrival {
  isCommitting = false;
  /** True while the old worker is the one that runs the `disconnect` handlers if the move fails. */
  isTentative;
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
    /** @type {import("./snapshot").Snapshot | undefined} */
    let snapshot;
    const rebuilt = this.#attempt(() => {
      snapshot = decodeSnapshot(client, text);
      return client.worker.method.rebuild(client, batch, snapshot, facts);
    });
    const finished = rebuilt.then(async () => {
      await this.#finish(snapshot);
      if (!snapshot || !client.isClosed || this.isTentative) return;
      client.worker.unfinished++;
      await disconnectUnrestoredSockets(client, snapshot, facts);
      client.worker.unfinished--;
    });
    await Promise.all([batch.add(rebuilt), finished]);
  }

  /** @param {Message} message */
  receive({ type, lost }) {
    if (type === "committed" || lost) this.isTentative = false;
    if (type === "committed") return this.#settle();
    this.#client.end("transport close", lost && "the old worker was lost during the move");
  }

  /** Skips the `disconnect` handlers if the old worker runs them. */
  beforeEnd() {
    this.#settle();
    if (!this.isTentative) return;
    for (const { release } of [...this.#client.bindings.values()]) release.runAfterFailedMove();
  }

  /** @param {import("./snapshot").Snapshot | undefined} snapshot */
  async #finish(snapshot) {
    const client = this.#client;
    if (!client.isClosed) await this.#attempt(() => client.worker.method.verify?.(client, snapshot));
    if (client.isClosed) return;
    for (const binding of client.bindings.values()) binding.phase = "connected";
    if (client.link.knowsCommit) client.send({ type: "restored", client: client.id });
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
