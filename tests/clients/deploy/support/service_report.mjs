// What a node reports about its service: in `GET /v1/cluster`, in its metrics, and at `/readyz`.
import assert from "node:assert/strict";
import { eventually } from "../../harness/wait.mjs";

/// Value of one series in a node's metrics, such as `moim_problem{kind="keys"}`. It is 0 if the series is absent.
export async function metric(deployment, node, series) {
  const lines = (await deployment.get(node, "/metrics")).text.split("\n");
  return Number(lines.find((line) => line.startsWith(`${series} `))?.slice(series.length) ?? 0);
}

/// Waits until the `service` of a node's row fulfils `isWanted`, as `via` reports it, and returns that `service`.
export function serviceOf(deployment, node, isWanted, via = node) {
  return eventually(
    `the service of ${node.name} fulfils ${isWanted}`,
    async () => {
      const { service } = await deployment.row(node, via);
      if (!isWanted(service)) throw new Error(JSON.stringify(service));
      return service;
    },
    { every: 100 },
  );
}

/// Waits until another node reports the problem `kind` of `node`, with a reason.
export async function reportsProblem(deployment, node, kind) {
  const isOfKind = (problem) => problem.kind === kind;
  const { problems } = await serviceOf(
    deployment,
    node,
    (service) => service.problems.some(isOfKind),
    deployment.cluster.others(node)[0],
  );
  assert.match(problems.find(isOfKind).why, /\w/);
}

/// Waits until a node's `/readyz` responds with `status`, and with a text that matches `pattern`.
export function readiness(deployment, node, status, pattern = /^/) {
  return eventually(
    `/readyz of ${node.name} responds with ${status} and ${pattern}`,
    async () => {
      const response = await deployment.get(node, "/readyz");
      if (response.status !== status || !pattern.test(response.text))
        throw new Error(`${response.status} ${response.text}`);
      return true;
    },
    { every: 100 },
  );
}
