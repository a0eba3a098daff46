// A planned stop: waits for the work in progress, and then moves each client to another worker or makes it reconnect.
"use strict";

const { after, quote } = require("../common/jobs");
const { sleep, until, within } = require("../common/wait");
const { WAIT_SHARE_MAX, planOneBatch } = require("../transfer/batch_plan");
const { Departure } = require("../transfer/departure");
const { Departures, SLOW_NODE_MS } = require("../transfer/departures");

/** @import { Client } from "../clients/client" */
/** @import { Worker } from "../worker" */

/**
 * Time for which idle clients wait for long handlers while another worker runs. A process manager may not allow much
 * more.
 */
const LONG_HANDLER_MS = 300;
/**
 * Time for which clients are served as usual while another worker runs, but is not ready. Without it, all would pause
 * at once.
 */
const SUCCESSOR_TIMEOUT_MS = 1500;
/**
 * Time after its last event for which a client counts as busy. A listener may have begun work without returning a
 * promise.
 */
const QUIET_MS = 50;
/**
 * Time after the deadline for `disconnect` and `onRelease` listeners, which may begin only then. It fits into `EXIT_MS`
 * of `pm2.js`.
 */
const CLEAN_UP_GRACE_MS = 300;
const POLL_INTERVAL_MS = 5;

/** @param {Client} client */
function isIdle(client) {
  return (
    !client.isBlocked &&
    !client.move &&
    client.jobs.pending().length === 0 &&
    performance.now() - client.lastEventAt >= QUIET_MS
  );
}

/** True if clients can leave while others stay. @param {Worker} worker */
function canLeaveOneByOne({ cluster, rules, serverCount }) {
  return rules.needsFinalState ? cluster.links.some((link) => link.hasSuccessor) : serverCount > 1;
}

/**
 * The first clients that pass a test.
 * @param {Client[]} clients
 * @param {number} count
 * @param {(client: Client) => boolean} test
 */
function take(clients, count, test) {
  const taken = [];
  for (const client of clients) if (test(client) && taken.push(client) >= count) break;
  return taken;
}

class PlannedStop {
  /** The clients whose `hold` is sent. @type {Set<Client>} */
  #requested = new Set();
  /** The clients whose `hold` the node has confirmed. @type {Set<Client>} */
  #held = new Set();
  /**
   * For each client, a test of whether the work that it had at the start of the stop has finished.
   * @type {Map<Client, () => boolean>}
   */
  #earlierWork = new Map();
  #deadline;
  #departures;
  #timeoutMs;
  #worker;

  /** @param {Worker} worker @param {number} timeoutMs */
  constructor(worker, timeoutMs) {
    this.#worker = worker;
    this.#timeoutMs = timeoutMs;
    this.#deadline = performance.now() + timeoutMs;
    this.#departures = new Departures(worker);
  }

  async run() {
    await this.#announce();
    await this.#serveUntilClientsCanLeave();
    await this.#releaseInBatches();
    this.#releaseRemaining();
    await this.#finish();
  }

  get #msLeft() {
    return this.#deadline - performance.now();
  }

  #canBeHeld = (/** @type {Client} */ client) => this.#earlierWork.get(client)?.() ?? true;

  async #announce() {
    const worker = this.#worker;
    await within(worker.outbox.request("all", { type: "stopping" }), SLOW_NODE_MS);
    if (
      worker.rules.needsFinalState &&
      worker.serverCount > 1 &&
      worker.clients.some(({ link }) => !link.knowsCommit)
    ) {
      worker.settings.warn(
        "a node is too old to pass clients directly to the next worker, so they move with a gap. Upgrade the nodes",
      );
    }
  }

  /**
   * Serves the clients as usual until their long handlers have finished, so that all can move together. That matters
   * less while another worker runs, because the program's clients are in two processes already.
   */
  async #serveUntilClientsCanLeave() {
    const [worker, timeoutMs] = [this.#worker, this.#timeoutMs];
    const isLong = after(Math.min(LONG_HANDLER_MS, timeoutMs * WAIT_SHARE_MAX));
    const isSuccessorLate = after(Math.min(SUCCESSOR_TIMEOUT_MS, timeoutMs / 4));
    for (const client of worker.clients) this.#earlierWork.set(client, client.jobs.watchCurrent());
    await until(() => {
      if (this.#msLeft <= timeoutMs / 2) return true;
      if (canLeaveOneByOne(worker)) return isLong() || worker.clients.every(this.#canBeHeld);
      // A process manager may stop this worker as soon as the next one listens, which is a moment before that one is
      // ready.
      const awaitsSuccessor = worker.serverCount > 1 && !isSuccessorLate();
      return !awaitsSuccessor && worker.clients.every(this.#canBeHeld);
    });
  }

  async #releaseInBatches() {
    const [worker, held] = [this.#worker, this.#held];
    const facts = { clients: worker.clientCount, timeoutMs: this.#timeoutMs, isScaledOut: worker.serverCount > 2 };
    let nextBatchAt = 0;
    while (worker.clientCount > 0 && this.#msLeft > 0) {
      for (const client of held) if (client.isClosed) held.delete(client);
      // The plan changes if the successor stops too, or if one becomes ready.
      const plan = canLeaveOneByOne(worker) ? worker.rules.planBatches(facts) : planOneBatch(facts);
      const isDue = performance.now() >= nextBatchAt || held.size <= plan.window;
      const batch = isDue
        ? take(worker.clients, plan.size, (client) => !this.#requested.has(client) && this.#canBeHeld(client))
        : [];
      if (batch.length > 0) {
        const clientsLeft = Math.max(worker.clientCount - held.size, 1);
        nextBatchAt = batch.length === plan.size ? performance.now() + plan.intervalMs(clientsLeft, this.#msLeft) : 0;
        await this.#hold(batch);
        await until(() => batch.every((client) => client.isClosed || isIdle(client)), plan.busyTimeoutMs);
      }
      this.#releaseIdle();
      if (facts.isScaledOut) this.#departures.removeSockets();
      if (batch.length > 0) worker.outbox.send("all", { type: "batch_end" });
      if (worker.clientCount > 0) await sleep(POLL_INTERVAL_MS);
    }
  }

  /** Makes the nodes hold back the events of these clients. @param {Client[]} batch */
  #hold(batch) {
    const { cluster, outbox } = this.#worker;
    for (const client of batch) this.#requested.add(client);
    const holds = cluster.links.map(async (link) => {
      const clients = batch.filter((client) => client.link === link);
      await outbox.request(link, { type: "hold", clients: clients.map(({ id }) => id) });
      for (const client of clients) this.#held.add(client);
    });
    return within(Promise.all(holds), SLOW_NODE_MS);
  }

  /** Releases the clients that are held, and have no work in progress. */
  #releaseIdle() {
    const [worker, departures] = [this.#worker, this.#departures];
    const idle = [...this.#held].filter((client) => !client.isClosed && isIdle(client));
    for (const client of idle) {
      if (!worker.method) client.close("server shutting down");
      else if (client.link.hasSuccessor) departures.releaseToSuccessor(client);
      else if (!worker.rules.needsFinalState) departures.releaseTogether([client]);
    }
    const waiting = idle.filter((client) => !client.isClosed && !client.move);
    if (waiting.length === worker.clientCount && worker.unfinished === 0) departures.releaseTogether(waiting);
  }

  /** Ends the clients that are still busy at the deadline, and releases those that have only waited for them. */
  #releaseRemaining() {
    const worker = this.#worker;
    for (const client of worker.clients) {
      const waitsForOthers = worker.rules.needsFinalState && this.#held.has(client) && isIdle(client);
      if (!waitsForOthers) this.#endAtDeadline(client);
    }
    while (!this.#departures.releaseTogether(worker.clients));
    this.#departures.removeSockets();
  }

  /** @param {Client} client */
  #endAtDeadline(client) {
    const { method, rules } = this.#worker;
    const [{ move }, [job]] = [client, client.jobs.pending()];
    if (move instanceof Departure && (move.isRestored || !rules.ownsUntilCommit) && !move.isCommitting && !job)
      move.commit();
    if (client.isClosed) return;
    if (move?.isCommitting) return this.#departures.onCommitted(client);
    const delay = move
      ? "the new worker had not restored it"
      : "it was still busy, its batch had not begun, or its node did not respond";
    const why = job
      ? `the event ${quote(job.event)} ${job.problem}`
      : `${delay}. Raise stopTimeout, and the timeout of your process manager`;
    if (move) client.reject("server shutting down", `after stopTimeout ${why}`);
    else client.close("server shutting down", method && `after stopTimeout ${why}`);
  }

  async #finish() {
    const worker = this.#worker;
    const { cluster, outbox, settings } = worker;
    // The sync lets this worker ack the last events of `serverSideEmit`.
    outbox.send("all", { type: "stopped" });
    if (cluster.links.length > 0) await outbox.sync(SLOW_NODE_MS);
    await until(() => worker.unfinished === 0 || this.#msLeft <= 0);
    if (!(await until(() => worker.unfinishedCleanUps === 0, CLEAN_UP_GRACE_MS))) {
      settings.warn(
        `disconnect or onRelease listeners are unfinished ${CLEAN_UP_GRACE_MS} ms after stopTimeout, ` +
          "so their work may be lost",
      );
    }
    this.#departures.finish();
    if (worker.unfinished > 0) {
      settings.warn(
        `handlers or acks are unfinished after ${this.#timeoutMs} ms, and the stop no longer waits for them. ` +
          "Raise stopTimeout. A handler must not await stop(io) or io.close(), which wait for it",
      );
    }
  }
}

exports.PlannedStop = PlannedStop;
