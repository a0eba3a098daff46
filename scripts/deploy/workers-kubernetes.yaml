# Your own Socket.IO program as workers of the nodes of kubernetes.yaml, in the same namespace.
# Guide: src/docs/extend/worker-production.md.
#
# In kubernetes.yaml, replace the arguments --auth and --jwt-keys with --workers-namespaces=*. Then make the workers' token in the
# folder with the other secrets, and name your image and host below:
#
#   (
#     umask 077; set -C
#     moim token admin --role worker --name app > app.token
#     tail -1 app.token >> operators
#     head -1 app.token | tr -d '\n' > token
#   )
#   kubectl create secret generic app-moim --from-file=token
#   kubectl create secret generic moim --from-file=cluster.secret --from-file=jwt.secret --from-file=operators \
#     --dry-run=client -o yaml | kubectl apply -f -
#   kubectl apply -f kubernetes.yaml -f workers-kubernetes.yaml
#
# Each worker dials every node at its --advertise-admin. If you have NetworkPolicies, allow TCP from these pods to port 3100 of moim's.
# Workers in another namespace need --advertise-admin=$(POD_NAME).moim-peers.NAMESPACE.svc:3100, and that suffix in MOIM_NODES.

apiVersion: apps/v1
kind: Deployment
metadata:
  name: app
  labels: { app.kubernetes.io/name: app }
spec:
  replicas: 2
  # An old pod stops only after a new one is ready to take its clients. With the option handover, they then move without a gap.
  strategy:
    rollingUpdate: { maxUnavailable: 0, maxSurge: 1 }
  selector:
    matchLabels: { app.kubernetes.io/name: app }
  template:
    metadata:
      labels: { app.kubernetes.io/name: app }
    spec:
      # This is longer than preStop and the worker's stop (stopTimeout, 8 s by default) together.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: app
          image: registry.example/app:1.0.0
          # node must get SIGTERM itself. A shell or "npm start" may not pass it on, and running handlers would then be cut off.
          command: [node, server.js]
          env:
            - { name: PORT, value: "8080" }
            # One address is enough, because a node names the others. With all three, a pod also starts while a node is down.
            # If the nodes have --admin-tls-cert, write https:// before each, and name the CA's file in MOIM_ADMIN_CA.
            - { name: MOIM_NODES, value: "moim-0.moim-peers:3100,moim-1.moim-peers:3100,moim-2.moim-peers:3100" }
            - name: MOIM_TOKEN
              valueFrom: { secretKeyRef: { name: app-moim, key: token } }
            - name: MOIM_WORKER_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
          ports:
            - { name: http, containerPort: 8080 }
          # The package responds here, below the program's Socket.IO path. A pod is ready once all live nodes have admitted it, so a
          # rollout with a wrong MOIM_NODES or token keeps the old pods. It stays ready while nodes restart, because it also serves pages.
          readinessProbe:
            httpGet: { path: /socket.io/readyz, port: http }
            periodSeconds: 2
          lifecycle:
            # Requests for pages still come here until the Ingress knows that this pod ends.
            preStop:
              exec: { command: ["sleep", "5"] }
          resources:
            requests: { cpu: 250m, memory: 256Mi }
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: { drop: [ALL] }
---
# An eviction, as by "kubectl drain", leaves a worker to take the clients.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: app
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: app }
---
apiVersion: v1
kind: Service
metadata:
  name: app
  labels: { app.kubernetes.io/name: app }
spec:
  selector: { app.kubernetes.io/name: app }
  ports:
    - { name: http, port: 80, targetPort: http }
---
# Socket.IO goes to the nodes, and everything else to the program. Socket.IO needs no sticky sessions.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: app
spec:
  rules:
    - host: app.example
      http:
        paths:
          - path: /socket.io
            pathType: Prefix
            backend: { service: { name: moim, port: { name: http } } }
          - path: /
            pathType: Prefix
            backend: { service: { name: app, port: { name: http } } }
