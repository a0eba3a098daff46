// A planned stop: waits for the work in progress, and then releases each client to another worker or makes it reconnect.
"use strict";

const { after, quote } = require("./jobs");
const { takeSnapshot } = require("./restore");
const { sleep, until, within } = require("./wait");

/** @import { Client } from "./client" */
/** @import { Worker } from "./worker" */

/** Time for which the clients of other nodes wait for a node that does not respond. */
const SLOW_NODE_MS = 1000;
/** Time for which idle clients wait for long handlers while another worker runs. A process manager may not allow much more. */
const LONG_HANDLER_MS = 300;
/** Time for which the idle clients of a batch wait for the busy ones. */
const BATCH_TIMEOUT_MS = 250;
/** Time after its last event for which a client counts as busy. A listener may have begun work without returning a promise. */
const QUIET_MS = 50;
/** While other workers run, clients move in batches with a delay, so that each pause stays short. */
const BATCH_CLIENTS_MIN = 1000;
/** Smaller batches suit a program that runs as several processes, because it cannot rely on maps of all users. */
const SCALED_OUT_BATCH_CLIENTS_MIN = 100;
const BATCHES_MAX = 8;

/** @param {Client} client */
function isIdle(client) {
  return client.isClosed || (!client.isBlocked && client.jobs.pending().length === 0 && performance.now() - client.lastEventAt >= QUIET_MS);
}

/** @param {Worker} worker @param {number} timeoutMs */
async function handOver(worker, timeoutMs) {
  const { cluster, outbox, settings } = worker;
  const [isHalfOver, isOver] = [after(timeoutMs / 2), after(timeoutMs)];
  await within(outbox.request("all", { type: "stopping" }), SLOW_NODE_MS);
  // Clients are served as usual until their long handlers have finished, so that all can move together. That matters less
  // while another worker runs, because the program's clients are in two processes already.
  const isLong = after(LONG_HANDLER_MS);
  const earlierWork = new Map(worker.clients.map((client) => [client, client.jobs.watchCurrent()]));
  const canBeHeld = (/** @type {Client} */ client) => earlierWork.get(client)?.() ?? true;
  await until(() => isHalfOver() || (isLong() && worker.serverCount > 1) || worker.clients.every(canBeHeld));

  const isScaledOut = worker.serverCount > 2;
  const smallest = isScaledOut ? SCALED_OUT_BATCH_CLIENTS_MIN : BATCH_CLIENTS_MIN;
  const size = worker.serverCount > 1 ? Math.max(smallest, Math.ceil(worker.clients.length / BATCHES_MAX)) : Infinity;
  const [requested, held] = [new Set(), new Set()];
  const releaseIdle = () => worker.clients.filter((client) => held.has(client) && isIdle(client)).forEach(release);
  while (worker.clients.length > 0 && !isOver()) {
    const batch = worker.clients.filter((client) => !requested.has(client) && canBeHeld(client)).slice(0, size);
    if (batch.length > 0) {
      const holds = cluster.links.map(async (link) => {
        const clients = batch.filter((client) => client.link === link);
        for (const client of clients) requested.add(client);
        await outbox.request(link, { type: "hold", clients: clients.map(({ id }) => id) });
        for (const client of clients) held.add(client);
      });
      await within(Promise.all(holds), SLOW_NODE_MS);
      await until(() => batch.every(isIdle), BATCH_TIMEOUT_MS);
    }
    releaseIdle();
    if (isScaledOut) removeReleasedSockets(worker);
    if (batch.length > 0) outbox.send("all", { type: "batch_end" });
    if (worker.clients.length > 0) await sleep(batch.length === size ? timeoutMs / BATCHES_MAX / 4 : 5);
  }
  for (const client of worker.clients) {
    const [job] = client.jobs.pending();
    const why = job ? `the event ${quote(job.event)} ${job.problem}` : "it was still busy, or its node did not respond";
    client.close("server shutting down", settings.move && `after stopTimeout ${why}`);
  }
  removeReleasedSockets(worker);
  // The sync lets this worker ack the last events of `serverSideEmit`.
  outbox.send("all", { type: "stopped" });
  if (cluster.links.length > 0) await outbox.sync(SLOW_NODE_MS);
  await until(() => worker.unfinished === 0 || isOver());
  if (worker.unfinished > 0) {
    settings.warn(`handlers or acks are unfinished after ${timeoutMs} ms, and the stop no longer waits for them. Raise stopTimeout. A handler must not await stop(io) or io.close(), which wait for it`);
  }
}

/** @param {Client} client */
function release(client) {
  if (client.isClosed) return;
  if (!client.worker.settings.move) return client.close("server shutting down");
  try {
    for (const binding of client.bindings.values()) binding.saveData();
    client.send({ type: "release", client: client.id }, { json: takeSnapshot(client) });
  } catch (error) {
    return client.close("server shutting down", error.message);
  }
  client.forget();
  for (const binding of client.bindings.values()) binding.phase = "released";
}

/**
 * Removes the sockets that have moved, without any event: a `disconnect` handler would announce that a user has left.
 * Until now, the handlers of other clients could still find them.
 * @param {Worker} worker
 */
function removeReleasedSockets({ bindings }) {
  for (const [sid, { socket, phase }] of bindings) {
    if (phase !== "released") continue;
    bindings.delete(sid);
    socket.connected = false;
    socket.nsp.sockets.delete(socket.id);
  }
}

exports.handOver = handOver;
