// A copy of src/examples/worker that a test may change.
import { copyFileSync, mkdirSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";

/// This process's environment without moim's variables, and with an npm that uses no registry.
export const OFFLINE_ENV = {
  ...Object.fromEntries(Object.entries(process.env).filter(([key]) => !/^(MOIM|npm)_/.test(key))),
  npm_config_offline: "true",
  npm_config_update_notifier: "false",
};

/// Copies the example into a new folder below `parent`, and returns that. It finds the tests' socket.io in `parent`.
export function copyWorkerExample(parent) {
  const folder = join(parent, "app");
  mkdirSync(folder);
  for (const name of ["package.json", "server.js", "index.html"]) {
    copyFileSync(new URL(`../../../src/examples/worker/${name}`, import.meta.url), join(folder, name));
  }
  mkdirSync(join(parent, "node_modules"));
  symlinkSync(
    fileURLToPath(new URL("../node_modules/socket.io", import.meta.url)),
    join(parent, "node_modules", "socket.io"),
  );
  return folder;
}
