// Delivers the events of another worker's `serverSideEmit`.
"use strict";

const { REQUEST_TIMEOUT_MS } = require("./outbox");

/**
 * A node counts every worker as a receiver. One that the Redis adapter would not count acks at once, without a value: it lacks
 * the namespace, or it is still starting and has no listener yet.
 * @param {import("../worker").Worker} worker @param {import("../nodes/link").Link} link
 * @param {import("../nodes/frame").Message} message @param {import("../nodes/frame").Payload} payload
 */
function receiveServerEvent(worker, link, { ns, worker: sender, id }, payload) {
  const { internals, outbox, settings } = worker;
  const [nsp, args] = [internals.namespace(ns), internals.decode(payload, "ACK")];
  if (!args) return settings.warn("an event of serverSideEmit was dropped, because socket.io's parser refuses it");
  if (id === null) return nsp && internals.deliverServerEvent(nsp, args);
  const send = (/** @type {unknown[]} */ values) => outbox.send(link, { type: "server_ack", worker: sender, id }, internals.encode(values));
  const hasListener = nsp?.listenerCount(args[0]) > 0;
  if (!nsp || (!hasListener && !worker.isReady)) return send([]);
  if (!hasListener) return;

  // A stop waits for the ack, but no longer than the sender does.
  let [isAcked, isAwaited] = [false, true];
  const stopWaiting = () => {
    if (isAwaited) worker.unfinished--;
    isAwaited = false;
    clearTimeout(timer);
  };
  const timer = setTimeout(stopWaiting, REQUEST_TIMEOUT_MS).unref();
  const ack = (/** @type {unknown} */ response) => {
    if (!isAcked) send([response]);
    isAcked = true;
    stopWaiting();
  };
  worker.unfinished++;
  internals.deliverServerEvent(nsp, [...args, ack]);
}

exports.receiveServerEvent = receiveServerEvent;
