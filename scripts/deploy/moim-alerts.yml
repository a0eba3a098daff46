# Alert rules of Prometheus for the job "moim" of prometheus.yml. Put this file beside that one.
# src/docs/operate/troubleshooting.md says what to do about each alert.
groups:
  - name: moim
    rules:
      - alert: MoimHasNoLeader
        expr: sum by (job) (moim_raft_leader) == 0 or sum by (job) (up{job="moim"}) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: moim has no leader and is refusing messages
          description: Most nodes are down or cannot reach each other. "moim status" says which; bring them back.
      - alert: MoimNodeDown
        expr: up{job="moim"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: The moim node {{ $labels.instance }} is not responding
          description: A three-node cluster tolerates one failure. Bring the node back or replace it before another one fails.
      # The nodes count their voters themselves, so this also fires if service discovery has dropped the dead target.
      - alert: MoimVoterMissing
        expr: min by (job) ((moim_raft_voters > 0) - moim_raft_live_voters) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: moim is missing {{ $value }} of its voters
          description: Another failure may end the quorum, however many learners run. "moim status" says which voter to start or replace.
      - alert: MoimNodeNotReady
        expr: moim_ready == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The moim node {{ $labels.instance }} is not accepting clients
          description: "\"moim status\" says why. A drained node also triggers this alert."
      - alert: MoimNodeHasProblem
        expr: moim_problem{kind=~"keys|client_certificate|admin_certificate|peer_certificate"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The moim node {{ $labels.instance }} has a problem with its {{ $labels.kind }}
          description: It is missing JWT keys, or a certificate has expired. "moim status" says what to do.
      - alert: MoimNodeStalled
        expr: count_over_time((moim_stall_seconds > 0)[5m:15s]) > 2
        labels: { severity: warning }
        annotations:
          summary: The {{ $labels.cause }}{{ with $labels.peer }} to {{ . }}{{ end }} of the moim node {{ $labels.instance }} is stalled
          description: "\"moim status\" says what to check. Do not restart other nodes until it is repaired."
      - alert: MoimDiverged
        expr: max by (job) (moim_diverged) == 1
        labels: { severity: critical }
        annotations:
          summary: The moim nodes' states have diverged
          description: "\"moim status\" names the faulty node. Stop it, and keep its data directory."
      - alert: MoimNodeBehind
        expr: moim_raft_lag_entries > 1000
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The moim node {{ $labels.instance }} is {{ $value }} entries behind
          description: It accepts no clients until it has caught up. Its CPU may be too slow or too busy.
      - alert: MoimDiskFillsUp
        expr: 1 - moim_disk_free_bytes / moim_disk_size_bytes > 0.8 or 1 - moim_disk_free_files / (moim_disk_files > 0) > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The disk of the moim node {{ $labels.instance }} is {{ $value | humanizePercentage }} full
          description: Full disks make the cluster refuse messages. Free some space or inodes, or enlarge the disk.
      - alert: MoimDiskFullSoon
        expr: moim_disk_time_left_seconds >= 0 < 14 * 86400
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The disk of the moim node {{ $labels.instance }} has space for only {{ $value | humanizeDuration }} of growth
          description: moim deletes nothing to make space. Enlarge the disk, delete data or set a history limit.
      - alert: MoimDiskFull
        expr: max by (job) (moim_disk_full) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: moim is refusing messages, because its disks are full
          description: Users can still connect and read. Enlarge the disks or delete data, and writing resumes automatically.
      - alert: MoimDiskSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(moim_sync_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The disk of the moim node {{ $labels.instance }} takes {{ $value | humanizeDuration }} to sync
          description: Every message waits for a majority of the disks. Look for other processes writing to this disk.
      # An ack's time includes every queue on its way. Even a short wave of very slow acks fires this, and slightly slow ones do
      # after ten minutes. Commits count too, because workers and handlers have no such acks.
      - alert: MoimMessagesSlow
        expr: >-
          histogram_quantile(0.99, sum by (instance, le) (rate(moim_message_ack_seconds_bucket[5m]))) > 5
          or histogram_quantile(0.99, sum by (instance, le) (rate(moim_message_ack_seconds_bucket[5m]))) > 0.5
          and histogram_quantile(0.99, sum by (instance, le) (rate(moim_message_ack_seconds_bucket[5m] offset 7m))) > 0.5
          or histogram_quantile(0.99, sum by (instance, le) (rate(moim_commit_seconds_bucket[5m]))) > 0.5
          and histogram_quantile(0.99, sum by (instance, le) (rate(moim_commit_seconds_bucket[5m] offset 7m))) > 0.5
        for: 3m
        labels: { severity: warning }
        annotations:
          summary: Messages at the moim node {{ $labels.instance }} take {{ $value | humanizeDuration }}
          description: Check the queues (moim_queue_age_seconds), the disks (moim_sync_seconds), the network between the nodes, and their CPUs.
      - alert: MoimQueueSlow
        expr: moim_queue_age_seconds > 2
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The {{ $labels.queue }} queue of the moim node {{ $labels.instance }} is {{ $value | humanizeDuration }} behind
          description: Users wait at least that long. "moim status" says what to do.
      - alert: MoimSessionsLost
        expr: sum by (job) (rate(moim_replays_refused_total{cause=~"trimmed|too_long"}[10m])) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: moim clients are reconnecting too late to recover
          description: They get a new session and must reload the history. Raise replay.limit and any history limit to avoid this.
      - alert: MoimHistoryLimitFalls
        expr: max by (job, setting) (moim_history_limit_fall_timestamp_seconds) > 0
        labels: { severity: critical }
        annotations:
          summary: moim will lower {{ $labels.setting }} at {{ $value | humanizeTimestamp }}
          description: Messages beyond the new limit will be deleted. "moim status" shows the values. To cancel, restore the previous value.
      # The next two alerts ignore an outage of up to two minutes, because "for" is that much longer than the window of their rate.
      # Their part after "or" is for a chat with so few requests that this window is often empty. It needs failures in both
      # halves of 30 minutes, and no success. A short outage is in both halves only for as long as it lasted.
      - alert: MoimBackendFails
        expr: >-
          sum by (job) (rate(moim_hook_seconds_count{outcome="failed"}[3m]))
          > sum by (job) (rate(moim_hook_seconds_count[3m])) / 100
          or sum by (job) (increase(moim_hook_seconds_count{outcome="failed"}[15m])) > 0
          and sum by (job) (increase(moim_hook_seconds_count{outcome="failed"}[15m] offset 15m)) > 0
          unless sum by (job) (increase(moim_hook_seconds_count{outcome!="failed"}[30m])) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: The authentication hook (hook.url) is failing
          description: New clients wait until it responds. Clients that it already admitted stay connected.
      - alert: MoimChecksFail
        expr: >-
          sum by (job, kind) (rate(moim_backend_seconds_count{outcome="failed", kind=~"check|forward"}[3m]))
          > sum by (job, kind) (rate(moim_backend_seconds_count[3m])) / 100
          or sum by (job, kind) (increase(moim_backend_seconds_count{outcome="failed", kind=~"check|forward"}[15m])) > 0
          and sum by (job, kind) (increase(moim_backend_seconds_count{outcome="failed", kind=~"check|forward"}[15m] offset 15m)) > 0
          unless sum by (job, kind) (increase(moim_backend_seconds_count{outcome!="failed"}[30m])) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: The backend that checks or handles events (backend.url) is failing
          description: Clients get the "unavailable" error, and their messages are not stored. The nodes' logs give the cause.
      - alert: MoimWebhookBehind
        expr: >-
          max by (job) (moim_webhook_backlog_age_seconds) > 300
          or max by (job) (moim_webhook_backlog_bytes) > max by (job) (moim_webhook_backlog_limit_bytes) / 2
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The moim webhook is failing or too slow
          description: Its events are kept until webhook.backlog is full. "moim status" names the cause.
      - alert: MoimWebhookEventFails
        expr: moim_webhook_event_failures > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: The oldest moim webhook event has failed {{ $value }} times
          description: '"moim status" names the event and the cause. Fix the backend. Run "moim webhook skip" only if it would accept other events.'
      - alert: MoimWebhookDropsEvents
        expr: max by (job) (increase(moim_webhook_dropped_total[10m])) > 0
        labels: { severity: critical }
        annotations:
          summary: The moim webhook backlog is full
          description: The oldest events are dropped, and the backend gets a gap in their place.
      - alert: MoimNameResolutionFails
        expr: moim_name_lookups_failing > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: DNS lookups are slow or failing on the moim node {{ $labels.instance }}
          description: It uses the last good addresses, and cannot follow a host to a new one. "moim status" lists the names.
      - alert: MoimHasNoWorker
        expr: max_over_time(moim_worker_waiting_clients[1m]) > 0 and on (job, instance) moim_workers{phase="ready"} == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: Clients of the moim node {{ $labels.instance }} are waiting because no worker is ready
          description: Start your app. If it is running, check its log, MOIM_NODES and MOIM_TOKEN.
      - alert: MoimWorkerMissing
        expr: >-
          moim_workers{phase=~"ready|emit_only"} < on (job, phase) group_left () max by (job, phase) (moim_workers)
          and on (job, instance) moim_ready == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The moim node {{ $labels.instance }} has fewer workers than another node
          description: Its clients may miss broadcasts. "moim status" names the worker, which must reach this node's admin port.
      - alert: MoimWorkerSlow
        expr: moim_worker_event_age_seconds > 2
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: A worker of the moim node {{ $labels.instance }} is {{ $value | humanizeDuration }} behind its clients' events
          description: '"moim status" names the worker. Start more workers, or find the handler that blocks its event loop.'
      - alert: MoimWorkerClientsReconnect
        expr: sum by (job, cause) (increase(moim_worker_reconnects_total{cause=~"worker_lost|backlog_full"}[10m])) > 0
        labels: { severity: warning }
        annotations:
          summary: moim worker clients had to reconnect ({{ $labels.cause }})
          description: A worker has crashed, was killed without SIGTERM, or is too slow. Read its log.
      - alert: MoimFull
        expr: sum by (job, instance, limit) (increase(moim_limits_reached_total{limit=~"connections|files"}[5m])) > 0
        labels: { severity: critical }
        annotations:
          summary: The moim node {{ $labels.instance }} is refusing clients
          description: It has no capacity for more connections. Its log says whether it hit limits.connections or the open file limit.
      - alert: MoimNodeRestarts
        expr: increase(moim_starts_total[15m]) > 3
        labels: { severity: warning }
        annotations:
          summary: The moim node {{ $labels.instance }} keeps restarting
          description: The last lines of its log before each start say why it exited.
      - alert: MoimCertificateExpires
        expr: (moim_certificate_expiry_timestamp_seconds > 0) - time() < 7 * 86400
        labels: { severity: critical }
        annotations:
          summary: The {{ $labels.port }} port certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}
          description: Renew it. The node reloads the files automatically, and keeps a valid certificate until it has a usable replacement.
      # The metric is 0 before the first backup, which counts as overdue. "last_over_time" bridges restarts of all nodes, and
      # "abs" keeps a time from a clock that was far ahead from silencing the alert.
      - alert: MoimBackupOverdue
        expr: min by (job) (abs(time() - last_over_time(moim_last_backup_timestamp_seconds[6h]))) > 26 * 3600
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: No moim backup was stored in the last 26 hours
          description: Read the log of moim-backup.service or the moim-backup CronJob, or set up daily backups.
