// The state of the StatefulSet `moim`, and waits for it.
import assert from "node:assert/strict";
import { eventually } from "../../harness/wait.mjs";
import { CORE, NAMESPACE, api, list } from "./control_plane.mjs";

/// Waits for something that may take a whole rollout, and the controller's backoff of up to 1,000 s after refused deletions.
export const until = (what, probe) => eventually(what, probe, { within: 1_300_000, every: 500 });

/// Waits until all pods have the current template, and are counted in this field of the status.
function allPodsAre(field) {
  return until(`all pods are updated, and among the ${field}`, async () => {
    const { metadata, spec, status } = await api("GET", `/apis/apps/v1/namespaces/${NAMESPACE}/statefulsets/moim`);
    assert.equal(status.observedGeneration, metadata.generation);
    for (const count of ["replicas", "updatedReplicas", field])
      assert.equal(status[count], spec.replicas, JSON.stringify(status));
    return true;
  });
}

export const allReady = () => allPodsAre("readyReplicas");
export const allAvailable = () => allPodsAre("availableReplicas");

export function oneIsUnavailable() {
  return until("the controllers count a pod as unavailable", async () => {
    const set = await api("GET", `/apis/apps/v1/namespaces/${NAMESPACE}/statefulsets/moim`);
    const budget = await api("GET", `/apis/policy/v1/namespaces/${NAMESPACE}/poddisruptionbudgets/moim`);
    return set.status.availableReplicas < set.spec.replicas && budget.status.disruptionsAllowed === 0;
  });
}

/// Waits for the controller's attempt to delete a pod, and checks that the policy has refused it.
export async function assertPolicyHoldsRollout() {
  const isAttempt = ({ reason }) => ["SuccessfulDelete", "FailedDelete"].includes(reason);
  const { message } = await until("the controller tries to delete a pod", async () =>
    (await list(`${CORE}/events`)).find(isAttempt),
  );
  assert.match(message, /the rollout waits until all pods of moim are available/);
}

/// Evicts a pod, as `kubectl drain` does.
export const evict = (name) =>
  api("POST", `${CORE}/pods/${name}/eviction`, { apiVersion: "policy/v1", kind: "Eviction", metadata: { name } });
