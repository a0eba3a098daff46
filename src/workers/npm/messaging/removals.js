// Remembers the leaves and kicks that the log has not confirmed yet. The log refuses such a removal if its client has
// recovered meanwhile, so the worker warns of it.
"use strict";

/** @import { Epoch } from "../clients/generations" */

class Removals {
  /**
   * The last removal of each session, in the order of the sequence numbers.
   * @type {Map<string, { sequence: number, generation?: number }>}
   */
  #last = new Map();
  #producer;

  /** @param {import("./producer").Producer} producer */
  constructor(producer) {
    this.#producer = producer;
  }

  /** Records that the producer's last operation is a removal. @param {Epoch} epoch */
  record({ sid, generation }) {
    this.#last.delete(sid);
    this.#last.set(sid, { sequence: this.#producer.sequence, generation });
  }

  /** True if a removal for an earlier generation of this session is unconfirmed. @param {Epoch} epoch */
  isLate({ sid, generation }) {
    const removal = this.#last.get(sid);
    return removal !== undefined && removal.sequence > this.#producer.confirmed && removal.generation < generation;
  }

  forgetConfirmed() {
    for (const [sid, { sequence }] of this.#last) {
      if (sequence > this.#producer.confirmed) return;
      this.#last.delete(sid);
    }
  }
}

exports.Removals = Removals;
