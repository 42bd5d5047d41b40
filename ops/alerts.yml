# Each alert needs somebody to act. Its description says how to begin.
# One Prometheus job is one cluster, and is named dunlin or dunlin-SOMETHING.
groups:
  - name: dunlin
    rules:
      - alert: DunlinNodeDown
        expr: up{job=~"dunlin.*"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Dunlin on {{ $labels.instance }} is not responding.
          description: Check whether the process is running, and restart it if not. The end of its log says why it stopped.

      - alert: DunlinNodeStopped
        # Fires only if the process that ran the node in the last week still answers. Otherwise,
        # DunlinNodeDown fires.
        expr: |
          max by (job, peer) (dunlin_peer_up) == 0
            unless on (job, peer) label_replace(dunlin_node_info, "peer", "$1", "node", "(.*)")
            and on (job, peer) label_replace(
              last_over_time(dunlin_node_info[7d]) and on (job, instance) up == 1,
              "peer", "$1", "node", "(.*)")
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Node {{ $labels.peer }} has stopped, but the other nodes in its process are running.
          description: The log says why. Restart the whole process to start it again. If its disk is lost, replace the node with `dunlin node replace`.

      - alert: DunlinNodeNotReady
        expr: dunlin_health{state!="ready"} == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Node {{ $labels.node }} on {{ $labels.instance }} is {{ $labels.state }}.
          description: Run `dunlin status`. It says why, and what to do.

      - alert: DunlinOverloaded
        expr: dunlin_overloaded == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.node }} is overloaded, so it or its clients refuse requests.
          description: Run `dunlin top` to see where the load comes from. Lower it, set a quota, or add nodes.

      - alert: DunlinNodeRemoved
        expr: max by (job) (dunlin_auto_removed_nodes) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: Auto-remove has removed {{ $value }} of the cluster's nodes.
          description: Restore the capacity with `dunlin node invite`, or accept the smaller cluster by repeating `dunlin node auto-remove --after`.

      - alert: DunlinChunksMissing
        expr: dunlin_missing_chunks > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Node {{ $labels.node }} cannot repair {{ $value }} damaged or missing chunks of large values.
          description: Start the replicas that are down. If all are up, the node's log names the keys. Store them again, or delete them.

      - alert: DunlinNodesApart
        # The peer is running, because it exports dunlin_node_info.
        expr: |
          dunlin_peer_up == 0
            and on (job, peer) label_replace(dunlin_node_info, "peer", "$1", "node", "(.*)")
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Node {{ $labels.node }} cannot reach node {{ $labels.peer }}, although both are running.
          description: Check UDP connectivity between the nodes, and both certificates.

      - alert: DunlinRequestsFail
        expr: |
          sum by (job) (rate(dunlin_requests_total{status=~"5.."}[5m]))
            / sum by (job) (rate(dunlin_requests_total[5m])) > 0.01
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of requests are failing."
          description: The panel "Failed requests" shows the error codes, and docs/reference/errors.md explains them.

      - alert: DunlinNodeBehind
        expr: dunlin_catching_up == 1
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.node }} on {{ $labels.instance }} is still catching up.
          description: The panel "Catch-up" shows its progress. If it has stalled, check the disk, the network and the log of the node.

      - alert: DunlinReplicasLag
        # A node that is down holds the others back, too. Other alerts name that one.
        expr: |
          max by (job, keyspace, peer) (
            dunlin_lag_held_back == 1
              and on (job, node, keyspace) dunlin_lag_complete_seconds > 300
              unless on (job, node, peer) dunlin_peer_up == 0
              unless on (job, node) dunlin_catching_up == 1)
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.peer }} is causing replication lag in {{ $labels.keyspace }}.
          description: Run `dunlin status`, and read the log of that node. Reads below a quorum may return stale values.

      - alert: DunlinCollectionHeldBack
        expr: max by (job, keyspace, peer) (dunlin_collection_held_back) == 1
        for: 6h
        labels: { severity: warning }
        annotations:
          summary: Node {{ $labels.peer }} is blocking tombstone collection in {{ $labels.keyspace }}.
          description: Tombstones use disk space until the node responds. Start the node, or replace it with `dunlin node replace`.

      - alert: DunlinBackupFailed
        # Retries may save a slow keyspace that the runs of `--follow` skip.
        expr: |
          min by (job, keyspace) (dunlin_backup_failed) == 1
            unless min by (job, keyspace) (dunlin_backup_age_seconds) < 120
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The last backup could not save {{ $labels.keyspace }}.
          description: A restore would use its last good run, if there is one. `dunlin status` names the error.

      - alert: DunlinBackupMissing
        expr: min by (job, keyspace) (dunlin_backup_missing) == 1
        for: 26h
        labels: { severity: warning }
        annotations:
          summary: The keyspace {{ $labels.keyspace }} has never been backed up.
          description: Run `dunlin backup create` with a cluster admin's certificate. If the keyspace needs no backup, silence this alert for it.

      - alert: DunlinBackupOld
        expr: |
          min by (job, keyspace) (dunlin_backup_age_seconds) > 26 * 3600
            or min by (job, keyspace) (dunlin_backup_age_seconds) > 300
              and min by (job, keyspace) (dunlin_backup_follows) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The last backup of {{ $labels.keyspace }} is {{ $value | humanizeDuration }} old.
          description: Check that `dunlin backup create` is still running, and read its output.

      - alert: DunlinScheduledBackupLate
        expr: |
          min by (job, target) (dunlin_backup_schedule_age_seconds)
            > 2 * max by (job, target) (dunlin_backup_schedule_period_seconds) + 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The last complete backup to {{ $labels.target }} is {{ $value | humanizeDuration }} old.
          description: Run `dunlin backup schedule`. It shows whether a run is in progress, and why the last one failed.

      - alert: DunlinScheduledBackupAtRisk
        expr: min by (job, target) (dunlin_backup_schedule_problems) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: The backups to {{ $labels.target }} fail, or some nodes cannot make them.
          description: Run `dunlin backup schedule`. It names the nodes and the errors.

      - alert: DunlinRegionSuspended
        expr: max by (job) (dunlin_suspended_nodes_up) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: A region is back after a failover, but is still suspended.
          description: Run `dunlin region restore`. Until then its lost writes wait, replicas are missing, and no other region can fail over.

      - alert: DunlinDiskFillsUp
        expr: dunlin_disk_free_bytes / dunlin_disk_size_bytes < 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The disk of node {{ $labels.node }} on {{ $labels.instance }} has {{ $value | humanizePercentage }} free space.
          description: Delete data, or enlarge the disk. A node whose disk is full refuses writes.

      - alert: DunlinDiskSlow
        expr: |
          histogram_quantile(0.9, sum by (job, instance, node, le)
            (rate(dunlin_storage_sync_seconds_bucket[10m]))) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The disk of node {{ $labels.node }} on {{ $labels.instance }} takes {{ $value | humanizeDuration }} to sync.
          description: Every write waits for a sync. Check the health of the disk, and whether another process is using it.

      - alert: DunlinClockWrong
        # A clock is wrong if all other nodes say so. Above 5 s, the node may refuse to work.
        expr: min by (job, peer) (abs(dunlin_peer_clock_offset_seconds)) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The clock of node {{ $labels.peer }} is off by {{ $value | humanizeDuration }}.
          description: Check that the host synchronizes its clock (NTP).

      - alert: DunlinClockStepped
        expr: abs(dunlin_clock_deviation_seconds) > 5
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The clock of {{ $labels.instance }} differs from the cluster's time by {{ $value | humanizeDuration }}.
          description: Check the host's clock (NTP), and run `dunlin status`. If a forward step persists, the cluster adopts it and values expire early.

      - alert: DunlinCertificateEnds
        expr: dunlin_certificate_end_timestamp_seconds - time() < 14 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: The certificate of node {{ $labels.node }} on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}.
          description: Run `dunlin certificate node`, and replace the files. A restart is not needed.

      - alert: DunlinCaEnds
        expr: min by (job) (dunlin_ca_end_timestamp_seconds) - time() < 90 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: The cluster's CA expires in {{ $value | humanizeDuration }}.
          description: No certificate outlives it. Replace it as docs/security.md describes.
