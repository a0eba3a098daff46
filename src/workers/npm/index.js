// The entry point. The other files, from the top:
//
//   worker, options               a worker's parts, and the messages of the nodes; the validation of its options
//   start/
//     startup, readiness          the start, and the nodes' admission
//     registry, engine_options    its checks: the other workers of the process, and the program's options
//     own_port                    the program's port: the readiness probe, and the refusal of clients
//   stop/
//     shutdown, planned_stop      the stop, and the release of its clients
//     signals, http_servers, pm2  what begins a stop, and what limits its time
//   transfer/
//     departures, departure       a move on the old worker: all clients, and one
//     arrival, batch              a move on the new worker: one client, and those that arrive together
//     snapshot, batch_plan        what passes between the two; how many clients leave at once
//     method                      the interface of the next two folders
//   handover/, move/              the two ways to save and rebuild a socket, each named after its option
//   clients/
//     client, binding, dispatch   one connection, one of its sockets, and one of its events
//     connection                  the Engine.IO connection, as socket.io sees it
//     admission, generations      whether the program lets a client in; whether a connection has been replaced
//     handshakes                  the admission of a client before its node responds to it
//     socket_release              the end of a socket that another worker has
//     internals                   every private member of socket.io that the package uses
//   messaging/
//     adapter                     broadcasts and the other calls that reach the whole cluster
//     selections, server_events   what other workers send: their socketsJoin and its siblings; their serverSideEmit
//     outbox, producer, removals  the order of all output; the operations for the log; unconfirmed leaves and kicks
//   nodes/
//     cluster, link, frame        the connections to the nodes
//     inbox, resolver             the order of their messages; the look-ups of their names
//   common/
//     listeners, promise_watch    the calls of the program's listeners, and the end of their promises
//     jobs, wait, step_queue      work in progress; waits with a timeout; steps that run in order
//     values, rooms               the encoding of the program's values; the names of rooms on the nodes
"use strict";

const { findLibrary } = require("./clients/internals");
const { inRootContext } = require("./common/listeners");
const { readOptions } = require("./options");
const { checkProcess } = require("./start/startup");
const { loadMoveMethod } = require("./transfer/method");
const { Worker } = require("./worker");

/** @import { Server } from "socket.io" */
/** @typedef {{ isReady(): boolean, stop(): Promise<void> }} Handle */

/** The servers that `moim()` has got. @type {WeakMap<Server, Handle>} */
const handles = new WeakMap();

/** @param {Server} io @param {import("./index").Options} [options] */
async function moim(io, options = {}) {
  checkServer(io);
  if (handles.has(io)) throw new Error("moim: this server is already a worker");
  const settings = readOptions(options, process.env);
  if (!settings.enabled) return void handles.set(io, leavePlain(io));
  const method = loadMoveMethod(settings);
  checkProcess(io, settings);
  // A worker that is made during a request must not inherit that request's asynchronous context.
  await inRootContext(() => {
    const { startup, shutdown } = new Worker(io, settings, method);
    handles.set(io, { isReady: () => !startup.whyNotReady(), stop: () => shutdown.stop() });
    return startup.start();
  });
}

/** @param {Server} io */
function isReady(io) {
  checkServer(io);
  return handles.get(io)?.isReady() ?? false;
}

/** @param {Server} io */
async function stop(io) {
  if (!handles.has(io)) throw new TypeError("moim: stop() needs a server that was given to moim()");
  await handles.get(io).stop();
}

/** @param {Server} io */
function checkServer(io) {
  if (typeof io?.of !== "function" || typeof io.attach !== "function")
    throw new TypeError("moim: the first argument must be a socket.io Server");
}

/** The handle of a server for which moim is switched off. @param {Server} io @returns {Handle} */
function leavePlain(io) {
  const { close } = io;
  // An emitter ends with `io.close()`, which socket.io supports only with an engine.
  if (!io.engine) io.close = async (callback) => (io.engine ? close.call(io, callback) : callback?.());
  // The program still calls `socket.onRelease`, although no socket is ever released.
  const { prototype } = findLibrary(io)?.library.Socket ?? class {};
  prototype.onRelease ??= function () {
    return this;
  };
  let isStopped = false;
  return { isReady: () => !isStopped, stop: async () => void (isStopped = true) };
}

exports.isReady = isReady;
exports.moim = moim;
exports.stop = stop;
