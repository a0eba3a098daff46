// The entry point. The other files, from the top:
//
//   worker                      its parts, and the messages of the nodes
//   startup                     the start
//   shutdown, handover, signals the stop
//   client, binding, dispatch   one connection, one of its sockets, and one of its events
//   restore, batch, rerun       a move on the new worker: one client, a batch, and muted execution
//   guard, recording            a move on the old worker: its checks, and the events to replay
//   state, values               the data and the properties of a socket, and their encoding
//   adapter                     broadcasts and the other calls that reach the whole cluster
//   outbox, producer            the order of all output; the operations for the log
//   cluster, link, frame        the connections to the nodes
//   internals                   every private member of socket.io that the package uses
"use strict";

const { readOptions } = require("./options");
const { Worker } = require("./worker");

/** @type {WeakMap<object, Worker>} */
const workers = new WeakMap();

/**
 * @param {import("socket.io").Server} io
 * @param {import("./index").Options} [options]
 */
async function moim(io, options = {}) {
  if (workers.has(io)) throw new Error("moim: this server is a worker already");
  const worker = new Worker(io, readOptions(options, process.env));
  workers.set(io, worker);
  await worker.startup.start();
}

/** @param {import("socket.io").Server} io */
async function stop(io) {
  if (!workers.has(io)) throw new TypeError("moim: stop() needs a server that was given to moim()");
  await workers.get(io).shutdown.stop();
}

exports.moim = moim;
exports.stop = stop;
