// The command line of a benchmark: its options, the runs that it names, and the binaries that it measures.
import { spawnSync } from "node:child_process";
import { existsSync, readFileSync } from "node:fs";
import { basename, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { parseArgs } from "node:util";

export const ROOT = fileURLToPath(new URL("../../..", import.meta.url));

export const releaseBinary = (name) => resolve(ROOT, "target/release", name);

const headerComment = (file) => /^(\/\/.*\n)*/.exec(readFileSync(file, "utf8"))[0].replace(/^\/\/ ?/gm, "");

export class CommandLine {
  /**
   * `options` maps each option to its default, which is `false` for a flag. `--help` prints `usage` and exits. Without a `usage`, it
   * prints the comment at the top of the script.
   */
  constructor(options, { program = basename(process.argv[1]), usage = headerComment(process.argv[1]) } = {}) {
    this.program = program;
    const declarations = Object.entries(options).map(([name, value]) => [
      name,
      value === false ? { type: "boolean" } : { type: "string", default: value?.toString() },
    ]);
    const parserOptions = { ...Object.fromEntries(declarations), help: { type: "boolean", short: "h" } };
    try {
      Object.assign(this, parseArgs({ allowPositionals: true, options: parserOptions }));
    } catch (error) {
      this.refuse(error.message);
    }
    if (this.values.help) {
      console.log(usage.trimEnd());
      process.exit();
    }
  }

  refuse(reason) {
    console.error(`${this.program}: ${reason}`);
    process.exit(2);
  }

  /** The value of a numeric option, or undefined if it is not given and has no default. */
  wholeNumber(option, min = 1) {
    if (this.values[option] === undefined) return undefined;
    const number = Number(this.values[option]);
    if (!Number.isInteger(number) || number < min) this.refuse(`--${option} is a whole number from ${min}`);
    return number;
  }

  /** The keys of `table` that the arguments name, or all keys if they name none. `noun` says what a key stands for. */
  choose(noun, table, names = this.positionals) {
    const keys = Object.keys(table);
    const unknown = names.find((name) => !keys.includes(name));
    if (unknown !== undefined) this.refuse(`there is no ${noun} ${unknown}; choose from ${keys.join(", ")}`);
    return names.length > 0 ? names : keys;
  }

  /** The path in an environment variable, or undefined if it is not set. */
  givenBinary(variable) {
    const path = process.env[variable];
    if (!path) return undefined;
    return existsSync(path) ? resolve(path) : this.refuse(`${variable}: there is no file ${path}`);
  }

  /** Builds a binary of the workspace in the release profile, and returns its path. */
  buildBinary(crate, name) {
    const args = ["build", "--release", "--locked", "-p", crate, "--bin", name];
    const { status } = spawnSync("cargo", args, { cwd: ROOT, stdio: "inherit" });
    return status === 0 ? releaseBinary(name) : this.refuse(`cargo did not build ${name}`);
  }
}
