// A gateway of NestJS with the option `handover`, whose state is in a provider. JavaScript has no decorators, so they are called below.
import "reflect-metadata";
import { stat } from "node:fs/promises";
import { Inject, Module } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import { SubscribeMessage, WebSocketGateway } from "@nestjs/websockets";
import { MoimIoAdapter } from "../../../../../src/workers/npm/nest.js";
import { config, moimOptions } from "../runtime.mjs";

const queryDatabase = () => stat(config.folder);

class Carts extends Map {}

class Gateway {
  constructor(carts) {
    this.carts = carts;
  }

  async handleConnection(client) {
    client.onRelease(() => console.log("ended", client.id, "onRelease"));
    await queryDatabase();
    if (config.expired?.includes(client.handshake.auth.token)) return void client.disconnect();
    // This would empty the cart if `restore` did not wait for the handler.
    this.carts.set(client.id, []);
    if (!client.moved) client.emit("welcome");
  }

  handleDisconnect(client) {
    console.log("ended", client.id, "disconnect");
  }

  async add(client, item) {
    await queryDatabase();
    this.carts.get(client.id).push(item);
    return { worker: config.name, cart: this.carts.get(client.id) };
  }
}

class Root {}

Inject(Carts)(Gateway, undefined, 0);
SubscribeMessage("add")(Gateway.prototype, "add", Object.getOwnPropertyDescriptor(Gateway.prototype, "add"));
WebSocketGateway({ namespace: "nest" })(Gateway);
Module({ providers: [Gateway, Carts] })(Root);

const app = await NestFactory.create(Root, { logger: ["error"] });
const carts = app.get(Carts);
const handover = { save: (client) => carts.get(client.id), restore: (client, cart) => carts.set(client.id, cart) };
app.useWebSocketAdapter(new MoimIoAdapter(app, moimOptions({ handover })));
await app.listen(config.port, "127.0.0.1");
console.log("listening");
