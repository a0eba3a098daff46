// The end of a socket that another worker has: its removal from the program without `disconnect`, and its `onRelease`
// listeners.
"use strict";

const { callListeners, isolate } = require("../common/listeners");

/** For each method of a socket, the call that reaches the socket on any worker. */
const CLUSTER_CALLS = { emit: "emit", join: "socketsJoin", leave: "socketsLeave", disconnect: "disconnectSockets" };

class SocketRelease {
  /**
   * True if the socket's emits are dropped, because the timers of its new worker have replaced those that still run
   * here.
   */
  dropsEmits = false;
  /** @type {Function[]} */
  #listeners = [];
  /** @type {"not begun" | "calling listeners" | "done"} */
  #step = "not begun";
  #binding;

  /** @param {import("./binding").Binding} binding */
  constructor(binding) {
    this.#binding = binding;
  }

  get hasBegun() {
    return this.#step !== "not begun";
  }

  get hasListener() {
    return this.#listeners.length > 0;
  }

  /** @param {Function} listener */
  addListener(listener) {
    if (typeof listener !== "function")
      throw new TypeError("moim: the argument of socket.onRelease must be a function");
    // A `connection` handler may get here after an `await`, when its move has failed already.
    if (this.hasBegun) process.nextTick(() => listener.call(this.#binding.socket));
    else this.#listeners.push(listener);
  }

  /** Removes the socket from the program, and calls the listeners. */
  run() {
    const { socket, worker } = this.#binding;
    if (!socket?.connected) return;
    worker.internals.removeSocket(socket);
    this.#step = "calling listeners";
    isolate(() => this.#binding.track("onRelease", callListeners(this.#listeners, socket, [])));
    this.#step = "done";
  }

  /** Releases the socket after a move that has failed. The other worker runs the `disconnect` handlers. */
  runAfterFailedMove() {
    const { socket, worker, phase } = this.#binding;
    if (!socket?.connected) return;
    this.#binding.end();
    this.run();
    if (phase === "leaving") this.finish();
    else isolate(() => worker.internals.leaveAllRooms(socket));
  }

  /** Removes the socket from the worker and from its rooms, without room events. */
  finish() {
    const { socket, worker, origin, hasSuccessor } = this.#binding;
    this.dropsEmits = true;
    if (hasSuccessor) return;
    worker.bindings.delete(origin.sid);
    /** @type {any} */ (socket.nsp.adapter).forget(origin.sid);
  }

  /**
   * Warns if the program uses a socket that it no longer has. The listeners may do that.
   * @param {keyof typeof CLUSTER_CALLS} method
   */
  warnIfDone(method) {
    if (this.#step !== "done" || this.#binding.phase !== "released") return;
    const advice =
      "Stop timers in socket.onRelease, return a promise from a handler that is not finished, " +
      `or call io.in(socket.id).${CLUSTER_CALLS[method]}`;
    this.#binding.worker.settings.warn(
      `socket.${method} had no effect, because the socket had moved to another worker. ${advice}`,
    );
  }
}

exports.SocketRelease = SocketRelease;
