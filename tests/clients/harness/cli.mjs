// Commands of the program, as an operator runs them.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { BIN } from "./cluster.mjs";
import { PATIENCE } from "./wait.mjs";

/// Runs `moim ARGS` with `input` on standard input, checks its exit code, and resolves to all of its output.
export async function moim(args, { input = "", code = 0, timeout = PATIENCE, env = {} } = {}) {
  const [error, output] = await new Promise((resolve) => {
    const child = execFile(BIN, args, { timeout, env: { ...process.env, ...env } }, (error, out, err) =>
      resolve([error, out + err]),
    );
    child.stdin.on("error", () => {}).end(input); // a command may end without reading it
  });
  assert.equal(error ? error.code : 0, code, output);
  return output;
}

export const adminOf = (node) => ["--admin", `127.0.0.1:${node.admin}`];
