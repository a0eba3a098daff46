# An idle pod that mounts one volume claim at /var/lib/moim, to copy or restore a backup. Guide: src/docs/operate/backup.md.
# Name the image below, and fill in the claim when you create the pod:
#
#   sed s/CLAIM/moim-backups/ maintenance-kubernetes.yaml | kubectl create -f -
#
# It mounts only one claim, because two volumes may be in different zones.

apiVersion: v1
kind: Pod
metadata:
  name: moim-maintenance
  labels: { app.kubernetes.io/name: moim-maintenance }
spec:
  # As process 1, sleep ignores SIGTERM.
  terminationGracePeriodSeconds: 1
  automountServiceAccountToken: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 10001
    runAsGroup: 10001
    fsGroup: 10001
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: { type: RuntimeDefault }
  containers:
    - name: maintenance
      # Use the image that the nodes will run.
      image: registry.example/moim:0.6.0
      command: [sleep, infinity]
      env:
        # Older images do not set this.
        - { name: TMPDIR, value: /var/lib/moim }
      resources:
        requests: { cpu: 100m, memory: 512Mi }
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: { drop: [ALL] }
      volumeMounts:
        - { name: volume, mountPath: /var/lib/moim }
  volumes:
    - name: volume
      persistentVolumeClaim: { claimName: CLAIM }
