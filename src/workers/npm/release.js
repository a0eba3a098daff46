// A planned stop: waits for the work in progress, and then moves each client to another worker or makes it reconnect.
"use strict";

const { WAIT_SHARE_MAX, planBatches } = require("./batch_plan");
const { Departure } = require("./departure");
const { Departures, SLOW_NODE_MS } = require("./departures");
const { after, quote } = require("./jobs");
const { sleep, until, within } = require("./wait");

/** @import { Client } from "./client" */
/** @import { Worker } from "./worker" */

/** Time for which idle clients wait for long handlers while another worker runs. A process manager may not allow much more. */
const LONG_HANDLER_MS = 300;
/** Time for which clients are served as usual while another worker runs, but is not ready. Without it, all would pause at once. */
const SUCCESSOR_TIMEOUT_MS = 1500;
/** Time after its last event for which a client counts as busy. A listener may have begun work without returning a promise. */
const QUIET_MS = 50;
const POLL_INTERVAL_MS = 5;

/** @param {Client} client */
function isIdle(client) {
  return !client.isBlocked && !client.move && client.jobs.pending().length === 0 && performance.now() - client.lastEventAt >= QUIET_MS;
}

/** True if clients can leave while others stay. `handover` needs a successor for that, because only a commit notices later changes. @param {Worker} worker */
function canLeaveOneByOne({ cluster, serverCount, settings }) {
  return settings.handover ? cluster.links.some((link) => link.hasSuccessor) : serverCount > 1;
}

/** @param {Worker} worker @param {number} timeoutMs */
async function releaseClients(worker, timeoutMs) {
  const { cluster, outbox, settings } = worker;
  const [isHalfOver, isOver] = [after(timeoutMs / 2), after(timeoutMs)];
  const deadline = performance.now() + timeoutMs;
  const departures = new Departures(worker);
  await within(outbox.request("all", { type: "stopping" }), SLOW_NODE_MS);
  if (settings.handover && worker.serverCount > 1 && worker.clients.some(({ link }) => !link.knowsCommit)) {
    settings.warn("a node is too old to pass clients directly to the next worker, so they move with a gap. Upgrade the nodes");
  }
  // Clients are served as usual until their long handlers have finished, so that all can move together. That matters less
  // while another worker runs, because the program's clients are in two processes already.
  const isLong = after(Math.min(LONG_HANDLER_MS, timeoutMs * WAIT_SHARE_MAX));
  const earlierWork = new Map(worker.clients.map((client) => [client, client.jobs.watchCurrent()]));
  const canBeHeld = (/** @type {Client} */ client) => earlierWork.get(client)?.() ?? true;
  // A process manager may stop this worker as soon as the next one listens, which is a moment before that one is ready.
  const isSuccessorLate = after(Math.min(SUCCESSOR_TIMEOUT_MS, timeoutMs / 4));
  const awaitsSuccessor = () => !isSuccessorLate() && worker.serverCount > 1 && !canLeaveOneByOne(worker);
  await until(() => isHalfOver() || (isLong() && canLeaveOneByOne(worker)) || (!awaitsSuccessor() && worker.clients.every(canBeHeld)));

  const isScaledOut = worker.serverCount > 2;
  const facts = { clients: worker.clientCount, timeoutMs, isScaledOut, isHandover: Boolean(settings.handover) };
  /** Clients whose `hold` is sent, and those for which the node has confirmed it. @type {Set<Client>[]} */
  const [requested, held] = [new Set(), new Set()];
  const canLeave = (/** @type {Client} */ client) => held.has(client) && isIdle(client);
  let nextBatchAt = 0;
  while (worker.clientCount > 0 && !isOver()) {
    for (const client of held) if (client.isClosed) held.delete(client);
    // The plan changes if the successor stops too, or if one becomes ready.
    const plan = planBatches({ ...facts, isOneByOne: canLeaveOneByOne(worker) });
    const isDue = performance.now() >= nextBatchAt || held.size <= plan.window;
    const batch = isDue ? take(worker.clients, plan.size, (client) => !requested.has(client) && canBeHeld(client)) : [];
    if (batch.length > 0) {
      const [now, clientsLeft] = [performance.now(), Math.max(worker.clientCount - held.size, 1)];
      nextBatchAt = batch.length === plan.size ? now + plan.intervalMs(clientsLeft, deadline - now) : 0;
      for (const client of batch) requested.add(client);
      await hold(worker, batch, held);
      await until(() => batch.every((client) => client.isClosed || isIdle(client)), plan.busyTimeoutMs);
    }
    release(worker, departures, [...held].filter((client) => !client.isClosed && isIdle(client)));
    if (isScaledOut) departures.removeSockets();
    if (batch.length > 0) outbox.send("all", { type: "batch_end" });
    if (worker.clientCount > 0) await sleep(POLL_INTERVAL_MS);
  }
  for (const client of worker.clients) if (!settings.handover || !canLeave(client)) endAtTimeout(departures, client);
  while (!departures.releaseTogether(worker.clients));
  departures.removeSockets();
  // The sync lets this worker ack the last events of `serverSideEmit`.
  outbox.send("all", { type: "stopped" });
  if (cluster.links.length > 0) await outbox.sync(SLOW_NODE_MS);
  await until(() => worker.unfinished === 0 || isOver());
  departures.finish();
  if (worker.unfinished > 0) {
    settings.warn(`handlers or acks are unfinished after ${timeoutMs} ms, and the stop no longer waits for them. Raise stopTimeout. A handler must not await stop(io) or io.close(), which wait for it`);
  }
}

/** The first clients that pass a test. @param {Client[]} clients @param {number} count @param {(client: Client) => boolean} test */
function take(clients, count, test) {
  const taken = [];
  for (const client of clients) if (test(client) && taken.push(client) >= count) break;
  return taken;
}

/** Makes the nodes hold back the events of these clients, and adds those of each node that confirms it to `held`. @param {Worker} worker @param {Client[]} batch @param {Set<Client>} held */
function hold({ cluster, outbox }, batch, held) {
  const holds = cluster.links.map(async (link) => {
    const clients = batch.filter((client) => client.link === link);
    await outbox.request(link, { type: "hold", clients: clients.map(({ id }) => id) });
    for (const client of clients) held.add(client);
  });
  return within(Promise.all(holds), SLOW_NODE_MS);
}

/** @param {Worker} worker @param {Departures} departures @param {Client[]} idle Clients that are held, and have no work in progress. */
function release(worker, departures, idle) {
  for (const client of idle) {
    if (!worker.method) client.close("server shutting down");
    else if (client.link.hasSuccessor) departures.releaseToSuccessor(client);
    else if (worker.settings.move) departures.releaseTogether([client]);
  }
  // Without a successor nothing compares the state later, so `handover` saves all clients at one instant, when no handler runs.
  const waiting = idle.filter((client) => !client.isClosed && !client.move);
  if (waiting.length === worker.clientCount && worker.unfinished === 0) departures.releaseTogether(waiting);
}

/** @param {Departures} departures @param {Client} client */
function endAtTimeout(departures, client) {
  const [{ move }, [job]] = [client, client.jobs.pending()];
  // A slow replay has never disconnected a client of `move`, so it continues without this worker, as after a gap.
  if (move instanceof Departure && (move.isRestored || client.worker.settings.move) && !move.isCommitting && !job) move.commit();
  if (client.isClosed) return;
  if (move?.isCommitting) return departures.onCommitted(client);
  const delay = move ? "the new worker had not restored it" : "it was still busy, its batch had not begun, or its node did not respond";
  const why = job ? `the event ${quote(job.event)} ${job.problem}` : `${delay}. Raise stopTimeout, and the timeout of your process manager`;
  if (move) client.reject("server shutting down", `after stopTimeout ${why}`);
  else client.close("server shutting down", client.worker.method && `after stopTimeout ${why}`);
}

exports.releaseClients = releaseClients;
