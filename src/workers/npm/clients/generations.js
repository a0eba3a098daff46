// The latest generations of the sessions that have recovered lately. A connection with a lower one has been replaced.
"use strict";

/**
 * A session, and which of its connections is meant. Nodes of a released version give no generation.
 * @typedef {{ sid: string, generation?: number | null }} Epoch
 */

/**
 * Heartbeats for which a generation is kept at least. No message of a replaced connection waits in a link for that
 * long.
 */
const RETENTION_HEARTBEATS = 60;

class Generations {
  /** @type {Map<string, number>} */
  #newer = new Map();
  /** @type {Map<string, number>} */
  #older = new Map();
  #heartbeats = 0;

  /** @param {Epoch} epoch */
  record(epoch) {
    if (!this.isReplaced(epoch)) this.#newer.set(epoch.sid, epoch.generation);
  }

  /** @param {Epoch} epoch */
  isReplaced({ sid, generation }) {
    return Boolean(generation) && generation < (this.#newer.get(sid) ?? this.#older.get(sid));
  }

  heartbeat() {
    if (++this.#heartbeats % RETENTION_HEARTBEATS === 0) [this.#older, this.#newer] = [this.#newer, new Map()];
  }
}

exports.Generations = Generations;
