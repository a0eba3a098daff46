// An auth hook of limited capacity: a fixed number of threads take requests in order of arrival, and need a fixed time for each. Like
// most backends, it does not notice that a request was abandoned while it waited.
import { Backend } from "../../harness/backend.mjs";
import { sleep } from "../../harness/wait.mjs";

const LOGINS_PER_THREAD_AND_SECOND = 10;

export class LimitedHook {
  requests = 0;
  longestWaitMs = 0;
  /** The time at which each thread is free again. Timers fire late, so they do not decide the capacity. */
  #freeAt;
  #serviceMs;

  constructor(backend, loginsPerSecond) {
    const threads = Math.ceil(loginsPerSecond / LOGINS_PER_THREAD_AND_SECOND);
    this.backend = backend;
    this.#freeAt = Array(threads).fill(0);
    this.#serviceMs = (1000 * threads) / loginsPerSecond;
    backend.answer = ({ auth }) => this.#respond(auth.user);
  }

  static async start(loginsPerSecond) {
    return new LimitedHook(await Backend.start(), loginsPerSecond);
  }

  /** The time that all threads together need for the requests so far. */
  get busyMs() {
    return (this.requests * this.#serviceMs) / this.#freeAt.length;
  }

  async #respond(user) {
    const now = performance.now();
    const thread = this.requests++ % this.#freeAt.length;
    this.#freeAt[thread] = Math.max(now, this.#freeAt[thread]) + this.#serviceMs;
    const waitMs = this.#freeAt[thread] - now;
    this.longestWaitMs = Math.max(this.longestWaitMs, waitMs);
    await sleep(waitMs);
    return { status: 200, body: { user, rooms: ["*"] } };
  }
}
