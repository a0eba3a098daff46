// A gateway of NestJS, which hides the promises of its handlers. JavaScript has no decorators, so they are called below.
import "reflect-metadata";
import { stat } from "node:fs/promises";
import { Module } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import { SubscribeMessage, WebSocketGateway } from "@nestjs/websockets";
import { MoimIoAdapter } from "../../../../../src/workers/npm/nest.js";
import { addProbes } from "../probes.mjs";
import { config, flag, moimOptions } from "../runtime.mjs";

const queryDatabase = () => stat(config.folder);

class Gateway {
  names = new Map();

  afterInit(nsp) {
    addProbes(nsp, this.names);
  }

  async handleConnection(socket) {
    await queryDatabase();
    if (config.expired?.includes(socket.handshake.auth.token)) socket.disconnect();
    else socket.emit("welcome", socket.id);
  }

  handleDisconnect(socket) {
    socket.broadcast.emit("left", this.names.get(socket.id));
    this.names.delete(socket.id);
  }

  async login(socket, name) {
    await queryDatabase();
    this.names.set(socket.id, name);
    socket.broadcast.emit("joined", name);
    return this.names.size;
  }

  say(socket, text) {
    socket.broadcast.emit("said", this.names.get(socket.id), text);
    return this.names.size;
  }

  async report() {
    console.log("a report has begun");
    await flag("report");
    return { event: "report", data: config.name };
  }
}

class Root {}

for (const name of ["login", "say", "report"])
  SubscribeMessage(name)(Gateway.prototype, name, Object.getOwnPropertyDescriptor(Gateway.prototype, name));
WebSocketGateway({ namespace: "nest", connectionStateRecovery: config.recovery })(Gateway);
Module({ providers: [Gateway] })(Root);

const app = await NestFactory.create(Root, { logger: ["error"] });
if (!config.plain) app.useWebSocketAdapter(new MoimIoAdapter(app, moimOptions({ move: { replay: ["login"] } })));
await app.listen(config.port, "127.0.0.1");
console.log("listening");
