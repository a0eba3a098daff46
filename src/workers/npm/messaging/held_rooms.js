// Counts the rooms that the outbox's unfinished steps select or change. A join or leave of any other room may overtake
// those steps without changing their effect.
"use strict";

class HeldRooms {
  /** @type {Map<string, number>} */
  #counts = new Map();

  /** @param {string} room */
  has(room) {
    return this.#counts.has(room);
  }

  /**
   * Holds these rooms until a step has finished, and returns the step that takes its place.
   * @param {string[]} rooms
   * @param {import("../common/step_queue").Step} step
   * @returns {import("../common/step_queue").Step}
   */
  holdFor(rooms, step) {
    const release = () => this.#add(rooms, -1);
    this.#add(rooms, 1);
    return () => {
      /** @type {Promise<unknown> | void} */
      let blocker;
      try {
        blocker = step();
        return blocker && blocker.finally(release);
      } finally {
        if (!blocker) release();
      }
    };
  }

  /** @param {string[]} rooms @param {number} change */
  #add(rooms, change) {
    for (const room of rooms) {
      const count = (this.#counts.get(room) ?? 0) + change;
      if (count > 0) this.#counts.set(room, count);
      else this.#counts.delete(room);
    }
  }
}

exports.HeldRooms = HeldRooms;
