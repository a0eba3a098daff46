// What the programs share. Their one argument is a JSON object:
//
//   name, port, folder   set by the harness
//   launcher, env        arguments of `node` before the program, and further environment variables
//   plain                true to run without moim
//   library, package     the packages of socket.io and of moim
//   recovery             the option `connectionStateRecovery`
//   options              replace the program's own options for moim
import { existsSync } from "node:fs";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { join } from "node:path";
import { PATIENCE, eventually } from "../../harness/wait.mjs";

export const config = JSON.parse(process.argv[2]);
const { moim } = createRequire(import.meta.url)(config.package ?? "../../../../src/workers/npm/index.js");

/// The long timeout keeps a busy machine from deciding whether a client moves.
export const moimOptions = (options) => ({ stopTimeout: PATIENCE, ...options, ...config.options });

/// Resolves when the test has set this flag.
export const flag = (name) => eventually(`the flag ${name}`, () => existsSync(join(config.folder, `${name}.flag`)));

export function createIo(options) {
  const { Server } = createRequire(import.meta.url)(config.library ?? "socket.io");
  return new Server(createServer(), { connectionStateRecovery: config.recovery, ...options });
}

export async function serve(io, options) {
  if (!config.plain) await moim(io, moimOptions(options));
  io.httpServer.listen(config.port, "127.0.0.1", () => console.log("listening"));
}
