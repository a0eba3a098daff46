// Follows one event of a client from its middleware until its listeners have finished and its ack is sent.
"use strict";

const { after } = require("../common/jobs");
const { callListeners, emitEvent } = require("../common/listeners");

class Dispatch {
  #isAcked = false;
  #seesAck = false;
  /** @type {(() => void) | undefined} */
  #onAck;
  #binding;
  #name;
  #outcome;
  #isProbablyOver;
  #inMiddleware;

  /**
   * @param {import("./binding").Binding} binding
   * @param {string} name
   * @param {import("../move/recording").Outcome} outcome
   */
  constructor(binding, name, outcome) {
    this.#binding = binding;
    this.#name = name;
    this.#outcome = outcome;
    // A middleware may drop an event, and a listener may ack only errors. So these jobs expire.
    this.#isProbablyOver = after(binding.worker.settings.stopTimeout / 2);
    this.#inMiddleware = binding.client.jobs.begin(name, "was still in its middleware", this.#isProbablyOver);
  }

  /** @param {(...args: unknown[]) => void} ack */
  wrapAck(ack) {
    return (/** @type {unknown[]} */ ...args) => {
      ack(...args);
      this.#isAcked = true;
      this.#binding.guard?.recordAck(this.#outcome, args);
      this.#onAck?.();
    };
  }

  /** @param {unknown[]} event */
  callAnyListeners(event) {
    const { socket } = this.#binding;
    const listeners = socket.listenersAny().slice();
    if (listeners.length > 0) this.#call(listeners, event, () => callListeners(listeners, socket, event));
  }

  /** @param {string} name @param {unknown[]} args */
  emit(name, args) {
    const { socket } = this.#binding;
    const listeners = socket.rawListeners(name);
    if (listeners.length > 0) this.#call(listeners, args, () => emitEvent(socket, name, args));
  }

  /** Called when the listeners have returned. */
  finish() {
    const { client, guard, worker, phase } = this.#binding;
    client.jobs.delete(this.#inMiddleware);
    if (this.#isAcked || !this.#seesAck || phase === "restoring") return;
    const endWatch = guard?.watch(this.#name);
    const isOld = after(worker.settings.stopTimeout);
    const mayStayUnacked = this.#outcome.isAsync || !worker.method || guard?.isDeclared(this.#name);
    const advice = guard ? "If it never is, add it to move.skip" : "Call its ack on every path";
    const job = client.jobs.begin(this.#name, `was not acked. ${advice}`, () => {
      const isOver = mayStayUnacked ? this.#isProbablyOver() : isOld() && !worker.isStopping;
      if (isOver) this.#onAck();
      return isOver;
    });
    this.#onAck = () => client.jobs.delete(job) && endWatch?.();
  }

  /**
   * @param {Function[]} listeners
   * @param {unknown[]} args
   * @param {() => import("../common/promise_watch").PromiseWatch[]} action Calls the listeners.
   */
  #call(listeners, args, action) {
    const { guard } = this.#binding;
    const joins = guard?.joins;
    this.#seesAck ||=
      typeof args.at(-1) === "function" && listeners.some(({ length }) => length === 0 || length >= args.length);
    this.#outcome.isAsync = this.#binding.call(this.#name, action) || this.#outcome.isAsync;
    this.#outcome.hasJoined ||= guard?.joins !== joins;
  }
}

exports.Dispatch = Dispatch;
