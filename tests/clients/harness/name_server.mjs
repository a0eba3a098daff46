// Controls `name_server.c`, which resolves the names of nodes and backends, and can be slow, hang or fail.
import { execFile } from "node:child_process";
import { mkdirSync, readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { requireProgram } from "./installed.mjs";

const SOURCE = fileURLToPath(new URL("name_server.c", import.meta.url));

export class NameServer {
  static async start(parentFolder) {
    const names = new NameServer();
    names.folder = join(parentFolder, "names");
    mkdirSync(names.folder);
    const library = join(names.folder, "name_server.so");
    await promisify(execFile)(requireProgram("cc"), ["-shared", "-fPIC", "-o", library, SOURCE, "-ldl"]);
    names.write("calls", "");
    /// The environment of a process that uses this name server. Its program must be linked dynamically.
    names.env = { LD_PRELOAD: library, NAME_SERVER_FOLDER: names.folder };
    return names;
  }

  /// Gives a host an address, or several separated by spaces. Returns its full name.
  register(host, address = "127.0.0.1") {
    const name = `${host}.moim.test`;
    this.write(name, address);
    return name;
  }

  hang() {
    this.write("hang", "");
  }

  fail() {
    this.write("fail", "");
  }

  delay(ms) {
    this.write("delay", Buffer.alloc(ms));
  }

  /// Ends all faults. The look-ups that hang succeed.
  heal() {
    for (const fault of ["fail", "delay", "hang"]) rmSync(join(this.folder, fault), { force: true });
  }

  /// The names that a look-up of this process has resolved.
  resolvedBy(pid) {
    return new Set(
      this.calls()
        .filter((call) => call.pid === pid && call.what === "resolved")
        .map(({ name }) => name),
    );
  }

  /// The names of which one program had several pending look-ups at some time.
  overlappingNames() {
    const [pending, overlapping] = [new Set(), new Set()];
    for (const { pid, program, name, what } of this.calls()) {
      const lookup = `${pid} ${program} ${name}`;
      if (what !== "began") pending.delete(lookup);
      else if (pending.has(lookup)) overlapping.add(name);
      else pending.add(lookup);
    }
    return [...overlapping];
  }

  calls() {
    const lines = readFileSync(join(this.folder, "calls"), "utf8").split("\n").slice(0, -1);
    return lines
      .map((line) => line.split(" "))
      .map(([pid, program, name, what]) => ({ pid: Number(pid), program, name, what }));
  }

  /// Replaces a file atomically, because a look-up may read it at any time.
  write(file, content) {
    const draft = join(this.folder, "draft");
    writeFileSync(draft, content);
    renameSync(draft, join(this.folder, file));
  }
}
