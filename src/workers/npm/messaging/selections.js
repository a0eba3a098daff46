// Applies another worker's `socketsJoin`, `socketsLeave` or `disconnectSockets` to the sockets that their node has
// missed, because their own join was still on its way to it.
"use strict";

const { isolate } = require("../common/listeners");
const { decodeRoom } = require("../common/rooms");

class Selections {
  /** For each worker, the number of its last call before its latest event. @type {Map<number, number>} */
  #skipped = new Map();
  #worker;

  /** @param {import("../worker").Worker} worker */
  constructor(worker) {
    this.#worker = worker;
  }

  /**
   * Ignores the calls that an event of the same worker has overtaken. Sockets may join a room at that event.
   * @param {number} caller
   * @param {number} call
   */
  skipUpTo(caller, call) {
    this.#skipped.set(caller, call);
  }

  /** @param {import("../nodes/link").Link} link @param {import("../nodes/frame").Message} message */
  apply(link, { type, worker: caller, call, to, handled, rooms, join, close }) {
    const { bindings, internals } = this.#worker;
    const nsp = internals.namespace(to.ns);
    if (!nsp || call <= (this.#skipped.get(caller) ?? 0)) return;
    const options = { rooms: new Set(to.rooms.map(decodeRoom)), except: new Set(to.except.map(decodeRoom)) };
    const handledIds = new Set(handled);
    for (const socket of internals.selectLocal(nsp.adapter, options)) {
      const binding = bindings.get(socket.id);
      if (
        binding?.phase !== "connected" ||
        binding.client.link !== link ||
        binding.client.isBlocked ||
        handledIds.has(binding.origin.id)
      )
        continue;
      isolate(() => (type === "change_rooms" ? binding.applyMissedRooms(rooms, join) : socket.disconnect(close)));
    }
  }

  forgetEndedWorkers() {
    const running = new Set(this.#worker.cluster.workers.map(({ id }) => id));
    for (const caller of this.#skipped.keys()) if (!running.has(caller)) this.#skipped.delete(caller);
  }
}

exports.Selections = Selections;
