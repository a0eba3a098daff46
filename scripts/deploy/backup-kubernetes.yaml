# A daily backup of the nodes of kubernetes.yaml. Its volume keeps the last seven. Guide: src/docs/operate/backup.md.
# Name the image below, and use the admin.token that you have made for kubernetes.yaml:
#
#   kubectl create secret generic moim-backup --from-file=admin.token
#   kubectl apply -f backup-kubernetes.yaml

apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: moim-backups
  labels: { app.kubernetes.io/name: moim-backup }
spec:
  accessModes: [ReadWriteOnce]
  resources:
    # The volume needs space for eight backups, because the oldest backup is deleted last.
    requests: { storage: 20Gi }
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: moim-backup
  labels: { app.kubernetes.io/name: moim-backup }
spec:
  schedule: "0 4 * * *"
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 5
      # A job that hangs would block all later jobs.
      activeDeadlineSeconds: 21600
      template:
        metadata:
          # With the label of the nodes, their services and their disruption budget would count this pod as a node.
          labels: { app.kubernetes.io/name: moim-backup }
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: { type: RuntimeDefault }
          containers:
            - name: backup
              # Upgrade it with the nodes, because an older program cannot check a newer cluster's backup.
              image: registry.example/moim:0.6.0
              args:
                - backup
                - --keep=7
                - /backups
                # An admin port with TLS needs https:// before each address, and --admin-ca with a further file of the secret.
                - --admin=moim-0.moim-peers:3100,moim-1.moim-peers:3100,moim-2.moim-peers:3100
                - --admin-token-file=/etc/moim/admin.token
              resources:
                requests: { cpu: 100m, memory: 128Mi }
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
              volumeMounts:
                - { name: backups, mountPath: /backups }
                - { name: token, mountPath: /etc/moim, readOnly: true }
          volumes:
            - name: backups
              persistentVolumeClaim: { claimName: moim-backups }
            - name: token
              secret: { secretName: moim-backup, defaultMode: 0440 }
