// A running command of moim. Its two outputs go to files beside the nodes' logs, so that a test can act on a progress line.
import assert from "node:assert/strict";
import { closeSync, openSync, readFileSync } from "node:fs";
import { BIN } from "../../harness/cluster.mjs";
import { spawnGuarded } from "../../harness/guard.mjs";
import { leaks } from "../../harness/secrets.mjs";
import { PATIENCE, eventually, within } from "../../harness/wait.mjs";

export const EXIT = { done: 0, stopped: 1, refused: 3 };
/// Timeout of a whole command, which has a step for each of three nodes.
const COMMAND_TIMEOUT_MS = 3 * PATIENCE;

export class Command {
  /// The outputs are written to `PATH.out` and `PATH.err`.
  constructor(args, path) {
    this.files = [`${path}.out`, `${path}.err`];
    const outputs = this.files.map((file) => openSync(file, "w"));
    this.child = spawnGuarded(BIN, args, {
      env: { PATH: process.env.PATH },
      logFile: this.files[0],
      stdio: ["ignore", ...outputs],
    });
    for (const output of outputs) closeSync(output);
  }

  get stdout() {
    return readFileSync(this.files[0], "utf8");
  }

  get stderr() {
    return readFileSync(this.files[1], "utf8");
  }

  /// Both outputs, for the message of an assertion.
  get transcript() {
    return `standard output:\n${this.stdout}standard error:\n${this.stderr}`;
  }

  /// Waits until the command has begun the step of its `nth` node, and returns that node's name.
  async step(nth) {
    const name = () =>
      [...this.stdout.matchAll(/^(\S+): (?:draining \((?!.* left)|upgrading in place)/gm)][nth - 1]?.[1];
    await eventually(`step ${nth} of the deploy`, () => name() || !this.child.running, { every: 5 });
    assert.ok(name(), `the command ended before step ${nth}\n${this.transcript}`);
    return name();
  }

  /// Waits for the end, and checks that the exit code is one of `codes` and that no secret was printed.
  async exits(...codes) {
    const { code, signal } = await within(COMMAND_TIMEOUT_MS, "the command ends", this.child.exit);
    assert.ok(
      codes.includes(code),
      `the command ended with ${code ?? signal}, not with ${codes.join(" or ")}\n${this.transcript}`,
    );
    assert.deepEqual(leaks(this.files), []);
    return Object.assign(this, { code });
  }
}
