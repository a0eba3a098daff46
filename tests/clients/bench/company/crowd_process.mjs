// Runs the `Crowd` in a process of its own, so that its event loop delays neither the bystanders nor the auth hook.
import { fork } from "node:child_process";
import { fileURLToPath } from "node:url";
import { PATIENCE, within } from "../../harness/wait.mjs";
import { Crowd } from "./crowd.mjs";

const SCRIPT = fileURLToPath(import.meta.url);
/** The stores of the largest crowd hold over a million rooms. */
const NODE_OPTIONS = ["--max-old-space-size=4096", "--max-semi-space-size=64"];

export class CrowdProcess {
  #calls = [];

  constructor(options) {
    this.child = fork(SCRIPT, [JSON.stringify(options)], { execArgv: NODE_OPTIONS });
    this.child.on("message", ({ id, result }) => this.#calls[id].resolve(result));
    this.child.on("exit", () => this.#calls.forEach(({ reject }) => reject(new Error("the crowd's process exited"))));
  }

  /** Calls a method of `Crowd`. */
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
  const crowd = new Crowd(JSON.parse(process.argv[2]));
  process.on("message", async ({ id, method, argument }) =>
    process.send({ id, result: await crowd[method](argument) }),
  );
  process.on("disconnect", () => process.exit());
}
