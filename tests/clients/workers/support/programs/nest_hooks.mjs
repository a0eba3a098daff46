// A gateway of NestJS with slow lifecycle hooks. SIGUSR2 makes the program stop itself. Lines with "order" show what has happened when.
import "reflect-metadata";
import { setTimeout as sleep } from "node:timers/promises";
import { Module } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import { WebSocketGateway } from "@nestjs/websockets";
import { MoimIoAdapter } from "../../../../../src/workers/npm/nest.js";
import { config, flag, moimOptions } from "../runtime.mjs";

/// Longer than the time for which any new socket counts as busy.
const SLOW_QUERY_MS = 1200;

class Gateway {
  async handleConnection(socket) {
    if (socket.handshake.auth.isSlow && !socket.moved) await flag(config.name).then(() => sleep(SLOW_QUERY_MS));
    socket.emit("welcome", config.name);
  }

  async handleDisconnect() {
    await sleep(SLOW_QUERY_MS);
    console.log("order disconnected");
  }

  onModuleDestroy() {
    console.log("order destroyed");
  }

  onApplicationShutdown() {
    console.log("order shut down");
  }
}

class Root {}

WebSocketGateway({ namespace: "nest" })(Gateway);
Module({ providers: [Gateway] })(Root);

const app = await NestFactory.create(Root, { logger: ["error"] });
const adapter = new MoimIoAdapter(config.hidesApp ? app.getHttpServer() : app, moimOptions({}));
app.useWebSocketAdapter(adapter).enableShutdownHooks(["SIGTERM"]);
process.on("SIGUSR2", async () => {
  if (config.stopsFirst) await adapter.stop();
  await app.close();
  process.exit();
});
await app.listen(config.port, "127.0.0.1");
console.log("listening");
