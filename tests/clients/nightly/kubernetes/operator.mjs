// An operator's shell: a directory with copies of the shipped files, in which the manual's commands run as they are printed.
import assert from "node:assert/strict";
import { cpSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { http } from "../../harness/http.mjs";
import { requireProgram } from "../../harness/installed.mjs";
import { Page } from "../../harness/manual.mjs";
import { run } from "../../hosts/command.mjs";
import { EXEC_DIRECTORY } from "./container.mjs";
import { KUBECONFIG } from "./control_plane.mjs";

const HOME = "/run/operator";

/// The stand-in has no streaming API, so `kubectl exec [-i] POD -- COMMAND` enters the container directly.
const kubectlWrapper = () => `#!/bin/sh
[ "$1" = exec ] || exec "${requireProgram("kubectl")}" "$@"
if [ "$2" = -i ]; then shift; else exec </dev/null; fi
pod=$2
[ "$3" = -- ] || exit 2
shift 3
exec sh "${EXEC_DIRECTORY}/$pod" "$@"
`;

export function prepareShell(binary) {
  cpSync(new URL("../../../../scripts/deploy", import.meta.url), HOME, { recursive: true });
  mkdirSync(`${HOME}/bin`);
  symlinkSync(binary, `${HOME}/bin/moim`);
  writeFileSync(`${HOME}/bin/kubectl`, kubectlWrapper(), { mode: 0o755 });
}

/// Runs commands that must all succeed, and returns their output.
export function shell(commands) {
  console.log(`${new Date().toISOString()} $ ${commands}`);
  return run("bash", ["-eo", "pipefail", "-c", commands], {
    cwd: HOME,
    env: { HOME, KUBECONFIG, PATH: `${HOME}/bin:${process.env.PATH}` },
  });
}

/// Runs a command of moim in a pod, with the operator's token.
export const moim = (command, pod = "moim-0") =>
  shell(`kubectl exec ${pod} -- env MOIM_TOKEN="$(head -1 admin.token)" moim ${command}`);

/// Sends a request that must succeed to a pod's admin port.
export async function post(pod, path, body) {
  const headers = { authorization: `Bearer ${readFile("admin.token").split("\n")[0]}` };
  const { status, text } = await http(3100, path, { host: pod.address, method: "POST", headers, body });
  assert.ok(status < 300, `${pod.name} responds to ${path} with ${status}: ${text}`);
}

/// The shell blocks below a heading of a page in `src/docs/operate/`.
export function printedCommands(page, heading) {
  const blocks = new Page(`src/docs/operate/${page}`).blocks.filter(
    (block) => block.heading === heading && block.lang === "sh",
  );
  assert.ok(blocks.length > 0, `${page} has no commands below "${heading}"`);
  return blocks.map(({ text }) => text);
}

export const readFile = (name) => readFileSync(`${HOME}/${name}`, "utf8");
export const writeManifest = (text) => writeFileSync(`${HOME}/kubernetes.yaml`, text);

export function editManifest(pattern, replacement) {
  const before = readFile("kubernetes.yaml");
  const after = before.replace(pattern, replacement);
  assert.ok(after !== before, `kubernetes.yaml has no ${pattern}`);
  writeManifest(after);
}

export const addArgument = (argument) => editManifest(/^( +- )serve$/m, `$&\n$1${argument}`);
export const setImageTag = (tag) => editManifest(/(?<=image: .*:).*/, tag);
