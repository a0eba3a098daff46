# Makes a rollout of kubernetes.yaml wait while a pod is unavailable. Without it, Kubernetes deletes moim-2 even if moim-0 is down,
# which ends the quorum. Guide: src/docs/operate/containers.md.
#
# It needs Kubernetes 1.30 or later, and covers the StatefulSet "moim" in every namespace. A cluster administrator applies it once:
#
#   kubectl apply -f rollout-policy-kubernetes.yaml
#
# Keep it out of charts and pruning: a binding that is deleted and applied again can be ignored until the API server restarts.

apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: moim-rollout
spec:
  paramKind: { apiVersion: apps/v1, kind: StatefulSet }
  matchConstraints:
    objectSelector:
      matchLabels: { app.kubernetes.io/name: moim }
    resourceRules:
      - { apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [DELETE] }
  # Operators, evictions and the garbage collector can still delete pods.
  matchConditions:
    - name: rollout
      expression: request.userInfo.username.endsWith(':statefulset-controller')
  variables:
    - name: allAvailable
      expression: params.status.availableReplicas >= params.spec.replicas
    - name: isScaleDown
      expression: int(oldObject.metadata.labels['apps.kubernetes.io/pod-index']) >= params.spec.replicas
    - name: isReady
      expression: oldObject.status.?conditions.orValue([]).exists(c, c.type == 'Ready' && c.status == 'True')
  validations:
    # A pod that is not ready can always be replaced, so that a bad deploy can be undone.
    - expression: variables.allAvailable || variables.isScaleDown || !variables.isReady
      message: the rollout waits until all pods of moim are available
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: moim-rollout
spec:
  policyName: moim-rollout
  # The StatefulSet in the namespace of the pod.
  paramRef: { name: moim, parameterNotFoundAction: Allow }
  validationActions: [Deny]
