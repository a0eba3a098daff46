// The contents of scripts/deploy/compose.yaml, for tests that run its services without Docker.
import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { interpreter } from "./python.mjs";

const TEXT = readFileSync(new URL("../../../scripts/deploy/compose.yaml", import.meta.url), "utf8");

export function readComposeFile() {
  const toJson = "import json, sys, yaml; json.dump(yaml.safe_load(sys.stdin), sys.stdout)";
  return JSON.parse(execFileSync(interpreter(), ["-c", toJson], { input: TEXT }));
}

/// Runs the commands at the top of the file in `folder`, under a strict umask. The words of `moim` stand for "docker run moim".
export function makeComposeSecrets(folder, moim) {
  const commands = TEXT.split("docker compose up")[0]
    .match(/(?<=^# {3}).+/gm)
    .join("\n")
    .replaceAll("docker run --rm moim", '"$@"');
  execFileSync("sh", ["-ec", `umask 077\n${commands}`, "sh", ...moim], { cwd: folder, stdio: "pipe" });
}
