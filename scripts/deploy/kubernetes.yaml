# Three nodes in Kubernetes. Make their secrets once, and name the image below:
#
#   (
#     umask 077; set -C
#     moim token secret > cluster.secret
#     moim token secret > jwt.secret
#     moim token admin --role operate --name admin > admin.token
#     moim token admin --role metrics --name prometheus > prometheus.token
#     tail -q -n 1 admin.token prometheus.token > operators
#   )
#   kubectl create secret generic moim --from-file=cluster.secret --from-file=jwt.secret --from-file=operators
#   kubectl apply -f rollout-policy-kubernetes.yaml
#   kubectl apply -f kubernetes.yaml
#
# Old messages are deleted, unless you add settings for that: see src/docs/operate/containers.md.
#
# To deploy a new image or setting, change it here and apply this file again. Without rollout-policy-kubernetes.yaml, a rollout
# ends the quorum if another pod is down.

apiVersion: v1
kind: Service
metadata:
  name: moim
  labels: { app.kubernetes.io/name: moim }
spec:
  selector: { app.kubernetes.io/name: moim }
  ports:
    - { name: http, port: 80, targetPort: clients }
---
# Stable names of the nodes, for --join, workers and backups.
apiVersion: v1
kind: Service
metadata:
  name: moim-peers
  labels: { app.kubernetes.io/name: moim }
spec:
  clusterIP: None
  # A node is ready only after it has found the others, so their names must be known before.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: moim }
  ports:
    - { name: peers, port: 3200, targetPort: peers }
    - { name: admin, port: 3100, targetPort: admin }
---
# One of the three nodes may be evicted, as by "kubectl drain". Rollouts ignore this budget.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: moim
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: moim }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: moim
  labels: { app.kubernetes.io/name: moim }
spec:
  replicas: 3
  serviceName: moim-peers
  # All nodes start at once, because the first one is not ready without a second.
  podManagementPolicy: Parallel
  # Clients try each new pod for this long before the next one is replaced. A pod that fails them turns unready, and stops the rollout.
  minReadySeconds: 30
  selector:
    matchLabels: { app.kubernetes.io/name: moim }
  template:
    metadata:
      labels: { app.kubernetes.io/name: moim }
    spec:
      # This is longer than preStop and drain.deadline (90 s) together.
      terminationGracePeriodSeconds: 120
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        # Two voters on one machine would be lost together, so a voter waits until a machine without one is available.
        # With fewer than three machines, delete this first constraint.
        - maxSkew: 1
          minDomains: 3
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          labelSelector: &voters
            matchLabels: { app.kubernetes.io/name: moim }
            matchExpressions:
              - { key: apps.kubernetes.io/pod-index, operator: In, values: ["0", "1", "2"] }
        # If every machine has a zone label, DoNotSchedule turns this preference into a rule.
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: *voters
        # Further pods are learners, which may share a machine.
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: moim }
      containers:
        - name: moim
          image: registry.example/moim:0.6.0
          args:
            - serve
            - --name=$(POD_NAME)
            - --data=/var/lib/moim/node
            # For your own Socket.IO program, see workers-kubernetes.yaml.
            - --auth=jwt
            - --jwt-keys=/etc/moim/jwt.secret
            # Rooms are private: a user gets those in the token, and those that your backend adds.
            - --rights-rooms=
            # Pods with an IPv6 address need [::] in place of each 0.0.0.0, [$(POD_IP)] in place of $(POD_IP), and --client=[::]:3000.
            - --peer=0.0.0.0:3200
            # With a name here, DNS caches would send the other nodes to a replaced pod's old address.
            - --advertise-peer=$(POD_IP):3200
            - --join=moim-0.moim-peers:3200,moim-1.moim-peers:3200,moim-2.moim-peers:3200
            - --expect=3
            - --cluster-secret-file=/etc/moim/cluster.secret
            - --admin=0.0.0.0:3100
            # This one is a name, so that a TLS certificate can match it.
            - --advertise-admin=$(POD_NAME).moim-peers:3100
            - --admin-tokens-file=/etc/moim/operators
            # This is enough to move 15,000 clients without haste.
            - --drain-deadline=90s
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            # With this, nodes don't apply --rights-rooms= to a cluster from before 0.6.0, whose rooms may be public. They stop and ask.
            - name: PRIVATE_ROOMS_PRESET
              value: "true"
          ports:
            - { name: clients, containerPort: 3000 }
            - { name: admin, containerPort: 3100 }
            - { name: peers, containerPort: 3200 }
          # A large data folder takes a while to open. /livez also succeeds while a node waits for the others.
          # If you set node.take-votes, it fails until a new node has copied the data, so allow for that too.
          startupProbe:
            httpGet: { path: /livez, port: clients }
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: { path: /livez, port: clients }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: clients }
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          lifecycle:
            # New clients still come here until every machine of Kubernetes knows that this pod ends, so moim waits before it
            # moves its clients.
            preStop:
              exec: { command: ["sleep", "5"] }
          resources:
            requests: { cpu: 500m, memory: 512Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/moim }
            - { name: secrets, mountPath: /etc/moim, readOnly: true }
      volumes:
        - name: secrets
          secret: { secretName: moim, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
