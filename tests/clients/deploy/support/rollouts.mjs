// The three ways in which operators roll out new settings. Each goes as far as its tool lets it, and returns a line about that.
import { http } from "../../harness/http.mjs";
import { eventually } from "../../harness/wait.mjs";
import { EXIT } from "./command.mjs";
import { RESTART } from "./deployment.mjs";

/// Like `minReadySeconds` in Kubernetes.
const MIN_READY_MS = 5000;
/// Time after which a rollout that waits for readiness counts as halted.
const PROGRESS_DEADLINE_MS = 25_000;
const EXIT_CODES = Object.values(EXIT);

const describe = ({ code, stderr }) => `exit code ${code}: ${stderr.trim().split("\n").at(-1)}`;

async function rollingRestart(deployment) {
  return describe(await deployment.deploy(RESTART, { flags: ["--timeout", "30"] }).exits(...EXIT_CODES));
}

async function reloads(deployment) {
  for (const { name } of deployment.nodes) {
    const command = await deployment.run(["upgrade", name]).exits(...EXIT_CODES);
    if (command.code !== EXIT.done) return describe(command);
  }
  return "all nodes were reloaded";
}

/// Resolves to true once all nodes have been ready for `MIN_READY_MS`, at the ports that the balancer knows.
function becomesAvailable({ nodes }) {
  let readySince = performance.now();
  const isReady = (node) =>
    http(node.client, "/readyz").then(
      ({ status }) => status === 200,
      () => false,
    );
  const isAvailable = async () => {
    if (!(await Promise.all(nodes.map(isReady))).every(Boolean)) readySince = performance.now();
    return performance.now() - readySince >= MIN_READY_MS;
  };
  return eventually("all nodes are available", isAvailable, { within: PROGRESS_DEADLINE_MS, every: 250 }).catch(
    () => false,
  );
}

async function signalsAndReadiness(deployment) {
  for (const node of deployment.nodes) {
    await node.term();
    if (!(await becomesAvailable(deployment))) return `halted after ${node.name}`;
  }
  return "all nodes were restarted";
}

export const ROLLOUTS = { "rolling-restart": rollingRestart, reloads, "SIGTERM and /readyz": signalsAndReadiness };
