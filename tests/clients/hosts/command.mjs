// Short-lived programs. They run asynchronously, because the clients whose waits are measured share this process.
import { execFile } from "node:child_process";
import { fileURLToPath } from "node:url";

const DEFAULT_TIMEOUT_MS = 600_000;

/// Runs a program to its end. Returns its exit code and output. `input` is its standard input; other options are those of `execFile`.
export function attempt(program, args, { input, ...options } = {}) {
  return new Promise((resolve) => {
    const child = execFile(program, args, { timeout: DEFAULT_TIMEOUT_MS, ...options }, (error, stdout, stderr) =>
      resolve({ code: error ? (error.code ?? error.signal) : 0, stdout, stderr }),
    );
    child.stdin.on("error", () => {}); // The exit code says why it did not read its input.
    child.stdin.end(input);
  });
}

/// Runs a program that must succeed, and returns what it printed.
export async function run(program, args, options) {
  const { code, stdout, stderr } = await attempt(program, args, options);
  if (code !== 0) throw new Error(`${program} ${args.join(" ")} ended with ${code}: ${stdout}${stderr}`);
  return stdout.trim();
}

/// Compiles a C file of this folder, and returns the path `output`.
export async function compile(source, output, ...flags) {
  await run("cc", ["-o", output, fileURLToPath(new URL(source, import.meta.url)), ...flags]);
  return output;
}
