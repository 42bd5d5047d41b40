# Run with `promtool test rules`: checks which alerts fire for each failure, and which do not.
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: node 3 is down, and the others notice
    interval: 1m
    input_series:
      - { series: 'up{job="dunlin", instance="a"}', values: 1x20 }
      - { series: 'up{job="dunlin", instance="c"}', values: 1x4 0x15 }
      - { series: 'dunlin_node_info{job="dunlin", instance="a", node="1"}', values: 1x20 }
      - { series: 'dunlin_node_info{job="dunlin", instance="c", node="3"}', values: 1x4 stale }
      - { series: 'dunlin_peer_up{job="dunlin", instance="a", node="1", peer="3"}', values: 1x4 0x15 }
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="DunlinNodeDown", instance="c"}', value: 1 }

  - name: node 1 is overloaded for a moment, and node 2 for long
    interval: 1m
    input_series:
      - { series: 'dunlin_overloaded{job="dunlin", instance="a", node="1"}', values: 0x9 1 0x5 }
      - { series: 'dunlin_overloaded{job="dunlin", instance="b", node="2"}', values: 0x4 1x10 }
    promql_expr_test:
      - expr: count by (node) (ALERTS{alertname="DunlinOverloaded", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{node="2"}', value: 1 }

  - name: node 1 repairs a chunk, and node 2 cannot
    interval: 1m
    input_series:
      - { series: 'dunlin_missing_chunks{job="dunlin", instance="a", node="1"}', values: 0x9 1 0x5 }
      - { series: 'dunlin_missing_chunks{job="dunlin", instance="b", node="2"}', values: 0x4 3x10 }
    promql_expr_test:
      - expr: count by (node) (ALERTS{alertname="DunlinChunksMissing", alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{node="2"}', value: 1 }

  - name: node 3 has stopped, node 4 on the same machine goes on, and the machine of node 2 is down
    interval: 1m
    input_series:
      - { series: 'up{job="dunlin", instance="b"}', values: 1x4 0x15 }
      - { series: 'dunlin_node_info{job="dunlin", instance="b", node="2"}', values: 1x4 stale }
      - { series: 'dunlin_peer_up{job="dunlin", instance="a", node="1", peer="2"}', values: 1x4 0x15 }
      - { series: 'up{job="dunlin", instance="a"}', values: 1x20 }
      - { series: 'up{job="dunlin", instance="c"}', values: 1x20 }
      - { series: 'dunlin_node_info{job="dunlin", instance="a", node="1"}', values: 1x20 }
      - { series: 'dunlin_node_info{job="dunlin", instance="c", node="3"}', values: 1x4 stale }
      - { series: 'dunlin_node_info{job="dunlin", instance="c", node="4"}', values: 1x20 }
      - { series: 'dunlin_peer_up{job="dunlin", instance="a", node="1", peer="3"}', values: 1x4 0x15 }
      - { series: 'dunlin_peer_up{job="dunlin", instance="c", node="4", peer="3"}', values: 1x4 0x15 }
      - { series: 'dunlin_peer_up{job="dunlin", instance="a", node="1", peer="4"}', values: 1x20 }
    promql_expr_test:
      - expr: count by (alertname, peer) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="DunlinNodeStopped", peer="3"}', value: 1 }
          - { labels: '{alertname="DunlinNodeDown"}', value: 1 }

  - name: nodes 1 and 3 run and do not reach each other, and the clock of node 2 is wrong
    interval: 1m
    input_series:
      - { series: 'dunlin_node_info{job="dunlin", instance="a", node="1"}', values: 1x20 }
      - { series: 'dunlin_node_info{job="dunlin", instance="c", node="3"}', values: 1x20 }
      - { series: 'dunlin_peer_up{job="dunlin", instance="a", node="1", peer="3"}', values: 0x20 }
      - { series: 'dunlin_peer_clock_offset_seconds{job="dunlin", instance="a", node="1", peer="2"}', values: 3x20 }
      - { series: 'dunlin_peer_clock_offset_seconds{job="dunlin", instance="c", node="3", peer="2"}', values: 3x20 }
      - { series: 'dunlin_peer_clock_offset_seconds{job="dunlin", instance="b", node="2", peer="1"}', values: -3x20 }
      - { series: 'dunlin_peer_clock_offset_seconds{job="dunlin", instance="c", node="3", peer="1"}', values: 0x20 }
      - { series: 'dunlin_clock_deviation_seconds{job="dunlin", instance="a", node="1"}', values: -60x20 }
    promql_expr_test:
      - expr: count by (alertname, peer) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="DunlinNodesApart", peer="3"}', value: 1 }
          - { labels: '{alertname="DunlinClockWrong", peer="2"}', value: 1 }
          - { labels: '{alertname="DunlinClockStepped"}', value: 1 }

  - name: one request of fifty fails, the disk is slow and almost full, and the certificate ends
    interval: 1m
    input_series:
      - { series: 'dunlin_requests_total{job="dunlin", status="200"}', values: 0+49x120 }
      - { series: 'dunlin_requests_total{job="dunlin", status="503"}', values: 0+1x120 }
      - { series: 'dunlin_disk_free_bytes{job="dunlin"}', values: 9x120 }
      - { series: 'dunlin_disk_size_bytes{job="dunlin"}', values: 100x120 }
      - { series: 'dunlin_storage_sync_seconds_bucket{job="dunlin", le="0.1"}', values: 0+1x120 }
      - { series: 'dunlin_storage_sync_seconds_bucket{job="dunlin", le="0.25"}', values: 0+9x120 }
      - { series: 'dunlin_storage_sync_seconds_bucket{job="dunlin", le="+Inf"}', values: 0+9x120 }
      - { series: 'dunlin_certificate_end_timestamp_seconds{job="dunlin"}', values: 100000x120 }
      - { series: 'dunlin_health{job="dunlin", state="ready"}', values: 0x120 }
      - { series: 'dunlin_health{job="dunlin", state="full"}', values: 1x120 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 100m
        exp_samples:
          - { labels: '{alertname="DunlinRequestsFail"}', value: 1 }
          - { labels: '{alertname="DunlinDiskFillsUp"}', value: 1 }
          - { labels: '{alertname="DunlinDiskSlow"}', value: 1 }
          - { labels: '{alertname="DunlinCertificateEnds"}', value: 1 }
          - { labels: '{alertname="DunlinNodeNotReady"}', value: 1 }

  - name: node 2 holds a keyspace back, node 3 is down, and node 4 catches up for long
    interval: 1m
    input_series:
      - { series: 'dunlin_lag_complete_seconds{job="dunlin", node="1", keyspace="a"}', values: 0+60x400 }
      - { series: 'dunlin_lag_held_back{job="dunlin", node="1", keyspace="a", peer="2"}', values: 1x400 }
      - { series: 'dunlin_lag_complete_seconds{job="dunlin", node="1", keyspace="b"}', values: 0+60x400 }
      - { series: 'dunlin_lag_held_back{job="dunlin", node="1", keyspace="b", peer="3"}', values: 1x400 }
      - { series: 'dunlin_collection_held_back{job="dunlin", node="1", keyspace="b", peer="3"}', values: 1x400 }
      - { series: 'dunlin_peer_up{job="dunlin", node="1", peer="3"}', values: 0x400 }
      - { series: 'dunlin_lag_complete_seconds{job="dunlin", node="4", keyspace="a"}', values: 0+60x400 }
      - { series: 'dunlin_lag_held_back{job="dunlin", node="4", keyspace="a", peer="1"}', values: 1x400 }
      - { series: 'dunlin_catching_up{job="dunlin", node="4"}', values: 1x400 }
    promql_expr_test:
      - expr: count by (alertname, peer) (ALERTS{alertstate="firing"})
        eval_time: 390m
        exp_samples:
          - { labels: '{alertname="DunlinReplicasLag", peer="2"}', value: 1 }
          - { labels: '{alertname="DunlinCollectionHeldBack", peer="3"}', value: 1 }
          - { labels: '{alertname="DunlinNodeBehind"}', value: 1 }

  - name: runs skip a, which never had a backup, and b, which retries save, but not c
    interval: 1m
    input_series:
      - { series: 'dunlin_backup_failed{job="dunlin", node="1", keyspace="a"}', values: 1x20 }
      - { series: 'dunlin_backup_failed{job="dunlin", node="1", keyspace="b"}', values: 1x20 }
      - { series: 'dunlin_backup_age_seconds{job="dunlin", node="1", keyspace="b"}', values: 60x20 }
      - { series: 'dunlin_backup_failed{job="dunlin", node="1", keyspace="c"}', values: 0x20 }
    promql_expr_test:
      - expr: count by (alertname, keyspace) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="DunlinBackupFailed", keyspace="a"}', value: 1 }

  - name: a is never backed up, b is on its first day, and one replica lags for c
    interval: 1m
    input_series:
      - { series: 'dunlin_backup_missing{job="dunlin", node="1", keyspace="a"}', values: 1x1600 }
      - { series: 'dunlin_backup_missing{job="dunlin", node="1", keyspace="b"}', values: 1x1400 0x200 }
      - { series: 'dunlin_backup_missing{job="dunlin", node="1", keyspace="c"}', values: 1x1600 }
      - { series: 'dunlin_backup_missing{job="dunlin", node="2", keyspace="c"}', values: 0x1600 }
    promql_expr_test:
      - expr: count by (alertname, keyspace) (ALERTS{alertstate="firing"})
        eval_time: 23h
        exp_samples: []
      - expr: count by (alertname, keyspace) (ALERTS{alertstate="firing"})
        eval_time: 26h30m
        exp_samples:
          - { labels: '{alertname="DunlinBackupMissing", keyspace="a"}', value: 1 }

  - name: --follow has stopped for a, the daily backup of b is late, and one replica lags for c
    interval: 1m
    input_series:
      - { series: 'dunlin_backup_age_seconds{job="dunlin", node="1", keyspace="a"}', values: 0+60x20 }
      - { series: 'dunlin_backup_follows{job="dunlin", node="1", keyspace="a"}', values: 1x20 }
      - { series: 'dunlin_backup_age_seconds{job="dunlin", node="1", keyspace="b"}', values: 93600+60x20 }
      - { series: 'dunlin_backup_follows{job="dunlin", node="1", keyspace="b"}', values: 0x20 }
      - { series: 'dunlin_backup_age_seconds{job="dunlin", node="1", keyspace="c"}', values: 93600+60x20 }
      - { series: 'dunlin_backup_age_seconds{job="dunlin", node="2", keyspace="c"}', values: 7200+60x20 }
      - { series: 'dunlin_backup_follows{job="dunlin", node="2", keyspace="c"}', values: 0x20 }
    promql_expr_test:
      - expr: count by (alertname, keyspace) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="DunlinBackupOld", keyspace="a"}', value: 1 }
          - { labels: '{alertname="DunlinBackupOld", keyspace="b"}', value: 1 }

  - name: one schedule is late, a region is back but suspended, and the CA expires in 60 days
    interval: 1m
    input_series:
      - { series: 'dunlin_backup_schedule_age_seconds{job="dunlin", node="1", target="late"}', values: 7000+60x90 }
      - { series: 'dunlin_backup_schedule_period_seconds{job="dunlin", node="1", target="late"}', values: 3600x90 }
      - { series: 'dunlin_backup_schedule_problems{job="dunlin", node="1", target="late"}', values: 1x90 }
      - { series: 'dunlin_backup_schedule_age_seconds{job="dunlin", node="1", target="daily"}', values: 7000+60x90 }
      - { series: 'dunlin_backup_schedule_period_seconds{job="dunlin", node="1", target="daily"}', values: 86400x90 }
      - { series: 'dunlin_backup_schedule_problems{job="dunlin", node="1", target="daily"}', values: 0x90 }
      - { series: 'dunlin_suspended_nodes_up{job="dunlin", node="1"}', values: 0x9 3x80 }
      - { series: 'dunlin_suspended_nodes_up{job="dunlin-2", node="1"}', values: 0x90 }
      - { series: 'dunlin_ca_end_timestamp_seconds{job="dunlin", node="1"}', values: 5184000x90 }
      - { series: 'dunlin_ca_end_timestamp_seconds{job="dunlin-2", node="1"}', values: 51840000x90 }
    promql_expr_test:
      - expr: count by (alertname, job, target) (ALERTS{alertstate="firing"})
        eval_time: 80m
        exp_samples:
          - { labels: '{alertname="DunlinScheduledBackupLate", job="dunlin", target="late"}', value: 1 }
          - { labels: '{alertname="DunlinScheduledBackupAtRisk", job="dunlin", target="late"}', value: 1 }
          - { labels: '{alertname="DunlinRegionSuspended", job="dunlin"}', value: 1 }
          - { labels: '{alertname="DunlinCaEnds", job="dunlin"}', value: 1 }
