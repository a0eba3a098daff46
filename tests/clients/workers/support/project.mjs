// A reader's project, in which tests run the programs of the manual as they are printed.
import { cpSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { spawnGuarded } from "../../harness/guard.mjs";
import { freePort } from "../../harness/ports.mjs";
import { eventually } from "../../harness/wait.mjs";

const path = (relative) => fileURLToPath(new URL(relative, import.meta.url));

/// Installs a copy of the package beside the tests' libraries, and returns the project's folder.
export function installPackage(parent) {
  const project = join(parent, "project");
  cpSync(path("../../../../src/workers/npm"), join(project, "node_modules", "moim"), { recursive: true });
  symlinkSync(path("../../node_modules"), join(parent, "node_modules"));
  writeFileSync(join(project, "package.json"), '{ "type": "module" }');
  return project;
}

/// Makes a project, and returns `start(name, code, env)`, which runs a program there. The argument is that of a body of `withWorkers`.
export function openProject({ cluster, cleanup }) {
  const project = installPackage(cluster.folder);
  return async (name, code, moreEnv) => {
    const [file, logFile] = [join(project, `${name}.mjs`), join(cluster.folder, `${name}.log`)];
    writeFileSync(file, code);
    const env = {
      MOIM_NODES: `127.0.0.1:${cluster.nodes[0].admin}`,
      MOIM_WORKER_NAME: name,
      PORT: String(await freePort()),
      ...moreEnv,
    };
    const child = spawnGuarded(process.execPath, [file], { env, logFile });
    cleanup(() => child.kill("SIGKILL") && child.exit);
    const log = () => readFileSync(logFile, "utf8");
    return {
      name,
      port: env.PORT,
      child,
      log,
      prints: (pattern) => eventually(`${name} prints ${pattern}`, () => pattern.test(log())),
    };
  };
}
