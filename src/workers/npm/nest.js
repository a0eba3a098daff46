// The WebSocket adapter for NestJS.
"use strict";

const { isAsyncFunction } = require("node:util").types;
const { DiscoveryService, ModulesContainer } = require("@nestjs/core");
const { IoAdapter } = require("@nestjs/platform-socket.io");
const { addListenerResult } = require("./common/listeners");
const { moim, stop } = require("./index");

/** The metadata that `@WebSocketGateway()` gives a class. */
const GATEWAY_METADATA = "websockets:is_gateway";
const LIFECYCLE_HOOKS = ["handleConnection", "handleDisconnect"];

/** The instances of the gateways; none if `app` is only an HTTP server. @param {any} app @returns {any[]} */
function findGateways(app) {
  const providers =
    typeof app?.select === "function" ? new DiscoveryService(app.get(ModulesContainer)).getProviders() : [];
  const isGateway = (/** @type {unknown} */ type) =>
    type && /** @type {any} */ (Reflect).getMetadata(GATEWAY_METADATA, type);
  return providers.filter(({ metatype, instance }) => instance && isGateway(metatype)).map(({ instance }) => instance);
}

/** Reports the promises of a gateway's hooks, because RxJS hides them from the socket. @param {any} gateway */
function reportHookResults(gateway) {
  for (const name of LIFECYCLE_HOOKS.filter((name) => gateway[name])) {
    const hook = gateway[name];
    gateway[name] = (/** @type {unknown[]} */ ...args) =>
      addListenerResult(hook.apply(gateway, args), isAsyncFunction(hook));
  }
}

class MoimIoAdapter extends IoAdapter {
  #app;
  #options;
  /** @type {import("socket.io").Server | undefined} */
  #io;

  /** @param {object} app @param {import("./index").Options} [options] */
  constructor(app, options) {
    super(app);
    this.#app = app;
    this.#options = options;
  }

  async stop() {
    if (this.#io) await stop(this.#io);
  }

  /** @param {number | undefined} port @param {Partial<import("socket.io").ServerOptions>} [options] */
  createIOServer(port, options) {
    if (this.#io) throw new Error("moim: all gateways need the same port and path. Use namespaces to tell them apart");
    const gateways = findGateways(this.#app);
    gateways.forEach(reportHookResults);
    if (gateways.length === 0) {
      const warn = this.#options?.warn ?? console.warn;
      warn(
        "moim: no gateway was found, so a stop does not wait for handleConnection and handleDisconnect. " +
          "Pass the application to new MoimIoAdapter()",
      );
    }
    this.#io = super.createIOServer(port, options);
    // NestJS cannot wait here. A refusal ends the process as an unhandled rejection.
    void moim(this.#io, this.#options);
    return this.#io;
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
        addListenerResult(new Promise((resolve) => subscriber.add(resolve)), true);
        return responses.subscribe(subscriber);
      });
    });
  }
}

exports.MoimIoAdapter = MoimIoAdapter;
