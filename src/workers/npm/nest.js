// The WebSocket adapter for NestJS.
"use strict";

const { IoAdapter } = require("@nestjs/platform-socket.io");
const { moim } = require("./index");
const { addListenerResult } = require("./listeners");

class MoimIoAdapter extends IoAdapter {
  #options;
  #hasServer = false;

  /** @param {object} app @param {import("./index").Options} [options] */
  constructor(app, options) {
    super(app);
    this.#options = options;
  }

  /** @type {IoAdapter["createIOServer"]} */
  createIOServer(port, options) {
    if (this.#hasServer) throw new Error("moim: all gateways need the same port and path. Use namespaces to tell them apart");
    this.#hasServer = true;
    const io = super.createIOServer(port, options);
    // NestJS cannot wait here. A refusal ends the process as an unhandled rejection.
    void moim(io, this.#options);
    return io;
  }

  /**
   * Reports when each handler has finished, because RxJS hides that from the socket.
   * @type {IoAdapter["bindMessageHandlers"]}
   */
  bindMessageHandlers(socket, handlers, transform) {
    super.bindMessageHandlers(socket, handlers, (result) => {
      const responses = transform(result);
      const Observable = /** @type {any} */ (responses.constructor);
      return new Observable((/** @type {any} */ subscriber) => {
        addListenerResult(new Promise((resolve) => subscriber.add(resolve)));
        return responses.subscribe(subscriber);
      });
    });
  }
}

exports.MoimIoAdapter = MoimIoAdapter;
