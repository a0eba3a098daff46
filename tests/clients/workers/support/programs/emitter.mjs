// A job that takes no clients. It emits when the flag of its name is set, and exits without `process.exit`.
import { createRequire } from "node:module";
import { moim } from "../../../../../src/workers/npm/index.js";
import { config, flag, moimOptions } from "../runtime.mjs";

const { Server } = createRequire(import.meta.url)(config.library);
const io = new Server();
await moim(io, moimOptions({ emitOnly: true }));
await flag(config.name);
io.in(config.readers).socketsJoin("readers");
io.to("readers").emit("digest", Buffer.from("news"));
await io.close();
