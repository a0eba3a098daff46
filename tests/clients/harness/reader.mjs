// A reader of the manual at a machine of its own, who types a page's commands into real terminals.
//
// The machine is a network namespace with a folder for HOME and TMPDIR. So the printed ports are free, and commands find no
// "moim dev" but the reader's. The kernel ends all its processes with the first one.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { existsSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { stripVTControlCharacters } from "node:util";
import { tryInSandbox } from "../hosts/sandbox.mjs";
import { BIN } from "./cluster.mjs";
import { spawnGuarded } from "./guard.mjs";
import { skipWithout } from "./installed.mjs";
import { eventually, PATIENCE } from "./wait.mjs";

const IS_ROOT = process.getuid?.() === 0;
const UNSHARE = [...(IS_ROOT ? [] : ["--map-root-user"]), "--net", "--pid", "--kill-child", "--mount-proc"];
const PATH = `${dirname(process.execPath)}:${process.env.PATH}:/usr/sbin:/sbin`;
const PROMPT = /<exit (\d+)>$/;
/// Stands for npm, which has no registry here. `npm install` takes the packages of the tests.
const NPM = `#!/bin/sh
case $1 in
  init) echo {} > package.json ;;
  install) shift; mkdir -p node_modules; for name; do
    case $name in --prefix) break ;; -*) continue ;; esac
    from="${fileURLToPath(new URL("../node_modules", import.meta.url))}/\${name%@*}"
    [ -d "$from" ] && ln -sfn "$from" node_modules/ || exit 1
  done ;;
  *) exit 1 ;;
esac
`;

/// Stands for Cargo in a clone, where it has only the debug build: any other profile or command fails.
const CARGO = `#!/bin/sh
[ -f Cargo.toml ] || exit 101
mkdir -p target/debug && ln -sf "${resolve(BIN)}" target/debug/moim
case $* in
  build) ;;
  "run -- "*) shift 2; exec target/debug/moim "$@" ;;
  "run -q -- "*) shift 3; exec target/debug/moim "$@" ;;
  *) exit 101 ;;
esac
`;

/// Reason why no reader can work on this machine, or false.
export function skipWithoutReader() {
  const missing = skipWithout("unshare", "nsenter", "script", "ip", "curl");
  if (missing) return missing;
  const error = tryInSandbox("ip link set lo up");
  return error !== undefined && `needs network namespaces (${error})`;
}

/// A shell in a pseudo-terminal, so that programs print what a person sees.
class Terminal {
  #raw = "";
  /// Length of the output before the last command.
  #start = 0;
  #process;

  constructor(child) {
    this.#process = child;
    for (const stream of [child.stdout, child.stderr])
      stream.setEncoding("utf8").on("data", (text) => (this.#raw += text));
    child.stdin.on("error", () => {}); // the wait for the output reports a terminal that has ended
  }

  /// The output of the last command so far.
  get text() {
    return stripVTControlCharacters(this.#raw.slice(this.#start)).replaceAll("\r", "");
  }

  /// Waits until `probe` returns something for the output of the last command.
  async until(what, probe) {
    try {
      return await eventually(what, () => probe(this.text), { within: 2 * PATIENCE });
    } catch (error) {
      throw new Error(`${error.message}. The terminal shows:\n${this.text}`);
    }
  }

  /// Runs each line but the last one to its end, and leaves the last one running.
  async start(commands) {
    const lines = commands.split("\n");
    for (const line of lines.slice(0, -1)) await this.run(line);
    await this.until("the prompt", (text) => PROMPT.test(text));
    this.#start = this.#raw.length;
    this.#process.stdin.write(`${lines.at(-1)}\n`);
  }

  /// Runs the lines, which must all succeed. Returns the output of the last one.
  async run(commands) {
    await this.start(commands);
    const [, code] = await this.until(`the end of ${commands}`, (text) => text.match(PROMPT));
    assert.equal(code, "0", `${commands}\n${this.text}`);
    return this.text.replace(PROMPT, "");
  }

  /// Presses Enter, after typing `text` if it is given.
  pressEnter(text = "") {
    this.#process.stdin.write(`${text}\n`);
  }

  /// Presses Ctrl-C, and waits until the command has ended.
  async interrupt() {
    this.#process.stdin.write("\x03");
    await this.until("the end after Ctrl-C", (text) => PROMPT.test(text));
  }

  close() {
    this.#process.kill("SIGKILL");
  }
}

export class Reader {
  #terminals = [];

  /// Starts a machine with `moim` on its PATH, which ends with the test `t`. With `inClone`, the machine has Cargo
  /// instead of `moim`, and its terminals open in a clone of the repository.
  static async open(t, { inClone = false } = {}) {
    const reader = new Reader();
    reader.folder = mkdtempSync(join(tmpdir(), "moim-test-reader-"));
    const [bin, home, tmp, up] = ["bin", "home", "tmp", "up"].map((name) => join(reader.folder, name));
    for (const folder of [bin, home, tmp]) mkdirSync(folder);
    reader.startFolder = inClone ? join(home, "moim") : home;
    if (inClone) {
      mkdirSync(reader.startFolder);
      writeFileSync(join(reader.startFolder, "Cargo.toml"), "");
      writeFileSync(join(bin, "cargo"), CARGO, { mode: 0o755 });
    } else {
      symlinkSync(resolve(BIN), join(bin, "moim"));
    }
    writeFileSync(join(bin, "npm"), NPM, { mode: 0o755 });
    reader.env = { PATH: `${bin}:${PATH}`, HOME: home, TMPDIR: tmp, SHELL: "/bin/sh", TERM: "dumb" };
    // The data of "moim dev" is in memory, so that a disk which other tests keep busy stalls no node.
    // A node that is installed on the real machine is hidden.
    const hide = "{ [ ! -e /etc/moim ] || mount -t tmpfs tmpfs /etc/moim; }";
    const init = [
      "sh",
      "-c",
      hide + ' && ip link set lo up && mount -t tmpfs tmpfs "$TMPDIR" && touch "$0" && exec tail -f /dev/null',
      up,
    ];
    reader.first = spawnGuarded("unshare", [...UNSHARE, ...init], {
      env: reader.env,
      logFile: join(reader.folder, "log"),
    });
    t.after(() => reader.#close());
    await eventually("the reader's machine is up", () => existsSync(up));
    return reader;
  }

  /// Opens a terminal in the clone, or else in the home folder.
  terminal() {
    const namespaces = { net: "net", mount: "mnt", pid: "pid_for_children", ...(IS_ROOT ? {} : { user: "user" }) };
    const enter = Object.entries(namespaces).map(([flag, file]) => `--${flag}=/proc/${this.first.pid}/ns/${file}`);
    const shell = `cd "${this.startFolder}" && stty -echo cols 130 && PS1='<exit $?>' exec bash --norc --noediting +H`;
    const args = [...enter, "--preserve-credentials", "script", "--quiet", "--flush", "--command", shell, "/dev/null"];
    const terminal = new Terminal(spawn("nsenter", args, { env: this.env }));
    this.#terminals.push(terminal);
    return terminal;
  }

  /// Saves a program under the name in its first line, such as `// count.mjs`. `folder` begins at the home folder.
  save(program, folder = ".") {
    writeFileSync(join(this.env.HOME, folder, program.match(/^\/\/ (\S+)\n/)[1]), program);
  }

  async #close() {
    this.first.kill("SIGKILL");
    for (const terminal of this.#terminals) terminal.close();
    await this.first.exit;
    // The kernel may still be ending nodes that write here.
    await eventually(
      "the reader's folder is removed",
      () => (rmSync(this.folder, { recursive: true, force: true }), true),
    );
  }
}
