// Runs a crowd of clients in a process of its own, so that it shares no event loop with the rest of a benchmark.
import { fork } from "node:child_process";
import { fileURLToPath } from "node:url";
import { PATIENCE, within } from "../harness/wait.mjs";

const SCRIPT = fileURLToPath(import.meta.url);
/** The stores of the largest crowd hold over a million rooms. */
const NODE_OPTIONS = ["--max-old-space-size=4096", "--max-semi-space-size=64"];

export class CrowdProcess {
  #calls = [];

  /** The process passes `options` to the class `className` of the module at `moduleUrl`. */
  constructor(moduleUrl, className, options) {
    this.child = fork(SCRIPT, [moduleUrl.href, className, JSON.stringify(options)], { execArgv: NODE_OPTIONS });
    this.child.on("message", ({ id, result }) => this.#calls[id].resolve(result));
    this.child.on("exit", () => this.#calls.forEach(({ reject }) => reject(new Error("the crowd's process exited"))));
  }

  /** Calls a method of the crowd. If that throws, the process prints the error and exits. */
  call(method, argument, timeoutMs = PATIENCE) {
    const result = new Promise((resolve, reject) => {
      const id = this.#calls.push({ resolve, reject }) - 1;
      this.child.send({ id, method, argument }, (error) => error && reject(error));
    });
    return within(timeoutMs, `the crowd's ${method}`, result);
  }

  close() {
    this.child.kill("SIGKILL");
  }
}

if (process.argv[1] === SCRIPT) {
  const [moduleUrl, className, options] = process.argv.slice(2);
  const crowd = import(moduleUrl).then((module) => new module[className](JSON.parse(options)));
  process.on("message", async ({ id, method, argument }) =>
    process.send({ id, result: await (await crowd)[method](argument) }),
  );
  process.on("disconnect", () => process.exit());
}
