import { IoAdapter } from "@nestjs/platform-socket.io";
import type { Options } from "./index";

/** Makes the gateways of a NestJS application a worker: `app.useWebSocketAdapter(new MoimIoAdapter(app, options))`. */
export class MoimIoAdapter extends IoAdapter {
  constructor(app: object, options?: Options);
  /** Gives up the clients, as `stop(io)` does. Await it before `app.close()`, which destroys the modules first. */
  stop(): Promise<void>;
}
