// The stock client python-socketio, in its own process and its own folder.
//
// It records events like `Client`: `log`, `readies`, `messages(room)`. It does not support recovery, so each
// connection is a new session and has to fetch what it missed.
import { spawn, spawnSync } from "node:child_process";
import { createHash } from "node:crypto";
import { existsSync, mkdirSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { skipWithout } from "./installed.mjs";
import { eventually } from "./wait.mjs";

const HERE = join(dirname(fileURLToPath(import.meta.url)), "..", "python");
const TARGET = join(HERE, "..", "..", "..", "target");
const REQUIREMENTS = join(HERE, "requirements.txt");
const INSTALL = `
  test ! -d "$FOLDER" || exit 0
  rm -rf "$FOLDER.part"
  python3 -m venv "$FOLDER.part"
  "$FOLDER.part/bin/python3" -m pip install --quiet --disable-pip-version-check -r "$REQUIREMENTS"
  mv -T "$FOLDER.part" "$FOLDER"`;

/// Reason why these tests cannot run here, or false.
export function missing() {
  const found = spawnSync("python3", ["-c", "import ensurepip, sys; sys.exit(sys.version_info < (3, 11))"]).status === 0;
  return found ? skipWithout("flock") : "needs python3, 3.11 or later with venv";
}

/// The interpreter with the packages of requirements.txt. It is installed once for each version of that file, also if several
/// tests ask for it at the same time: the first one has the lock. The folder gets its name at the end, so it is always complete.
export function interpreter() {
  const version = createHash("sha256").update(readFileSync(REQUIREMENTS)).digest("hex").slice(0, 12);
  const folder = join(TARGET, `python-${version}`);
  if (!existsSync(folder)) {
    mkdirSync(TARGET, { recursive: true });
    const env = { ...process.env, FOLDER: folder, REQUIREMENTS };
    const { status, error, stdout, stderr } = spawnSync("flock", [`${folder}.lock`, "sh", "-ec", INSTALL], { encoding: "utf8", env, timeout: 300_000 });
    if (status !== 0) throw new Error(`${error?.message ?? status}\n${stdout ?? ""}${stderr ?? ""}\nOn Debian: apt install python3-venv`);
  }
  return join(folder, "bin", "python3");
}

export class PythonClient {
  /// Connects and waits for `ready`.
  static async ready(url, { user, ns = "/", transports = ["websocket"] }) {
    const client = new PythonClient();
    Object.assign(client, { user, ns, log: [], readies: [], answers: new Map(), asked: 0, said: "" });
    // The child ends when its standard input closes, and so with this process.
    client.child = spawn(interpreter(), [join(HERE, "client.py")], { stdio: ["pipe", "pipe", "pipe"] });
    client.gone = new Promise((resolve) => client.child.once("close", resolve));
    client.child.stdin.on("error", () => {});
    client.child.stderr.on("data", (text) => (client.said += text));
    createInterface({ input: client.child.stdout }).on("line", (line) => client.hear(JSON.parse(line)));
    client.transport = await client.ask({ do: "connect", url, auth: { user }, transports });
    await client.waitReady();
    return client;
  }

  hear({ event, args, answer, data, error }) {
    if (answer !== undefined) return this.answers.get(answer)({ data, error });
    this.log.push({ event, args });
    if (event === "ready") this.readies.push(args[0]);
  }

  async ask(what) {
    const id = ++this.asked;
    const answered = new Promise((resolve) => this.answers.set(id, resolve));
    this.child.stdin.write(JSON.stringify({ id, namespace: this.ns, ...what }) + "\n");
    const gone = this.gone.then((code) => ({ error: `it ended with ${code}: ${this.said}` }));
    const { data, error } = await Promise.race([answered, gone]);
    if (error) throw new Error(`${this.user}: ${what.event ?? what.do}: ${error}`);
    return data;
  }

  request(event, data) {
    return this.ask({ do: "emit", event, data });
  }

  async ok(event, data) {
    const answer = await this.request(event, data);
    if (answer?.ok !== true) throw new Error(`${event} ${JSON.stringify(data)}: ${JSON.stringify(answer)}`);
    return answer;
  }

  get last() {
    return this.readies.at(-1);
  }

  async waitReady(count = 1, options) {
    try {
      await eventually(`${this.user}: ready number ${count}`, () => this.readies.length >= count, { ...options });
    } catch (error) {
      throw new Error(`${error.message}; it heard ${JSON.stringify(this.log.slice(-5))} ${this.said.slice(-2000)}`);
    }
    return this.last;
  }

  messages(room) {
    return this.log.filter(({ event, args }) => event === "message" && args[0].room === room).map(({ args }) => args[0]);
  }

  disconnect() {
    return this.ask({ do: "disconnect" });
  }

  async close() {
    this.child.kill("SIGKILL");
    await this.gone;
  }
}
