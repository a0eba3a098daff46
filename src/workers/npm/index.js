// The entry point. The other files, from the top:
//
//   worker, handover, signals   start and stop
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

/**
 * @param {import("socket.io").Server} io
 * @param {import("./index").Options} [options]
 */
async function moim(io, options = {}) {
  await new Worker(io, readOptions(options, process.env)).start();
}

exports.moim = moim;
