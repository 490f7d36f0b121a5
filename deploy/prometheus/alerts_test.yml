# promtool test rules deploy/prometheus/alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 15s
tests:
  - name: a cluster that is well says nothing
    interval: 15s
    input_series:
      - { series: 'up{job="semel", instance="a"}', values: "1x240" }
      - { series: 'semel_is_leader{job="semel", instance="a"}', values: "1x240" }
      - { series: 'semel_is_leader{job="semel", instance="b"}', values: "0x240" }
      - { series: 'semel_member_reachable{job="semel", instance="a", node="2"}', values: "1x240" }
      - { series: 'semel_member_reachable{job="semel", instance="b", node="1"}', values: "0x240" }
      - { series: 'semel_member_lag_entries{job="semel", instance="a", node="2"}', values: "3x240" }
      - { series: 'semel_leader_changes_total{job="semel", instance="a"}', values: "1x240" }
      - { series: 'semel_clock_offset_seconds{job="semel", instance="a"}', values: "-0.2x240" }
      - { series: 'semel_cluster_time_rate{job="semel", instance="a"}', values: "1x240" }
      - { series: 'semel_cluster_time_rate{job="semel", instance="b"}', values: "0x240" }
      - { series: 'semel_requests_total{job="semel", instance="a", method="Claim", answer="new"}', values: "0+10x240" }
      - { series: 'semel_requests_total{job="semel", instance="a", method="Claim", answer="unavailable"}', values: "7x240" }
      - { series: 'semel_requests_total{job="semel", instance="a", method="Complete", answer="stale_fence"}', values: "1x240" }
      - { series: 'semel_oldest_held_request_age_seconds{job="semel", instance="a"}', values: "0+15x59 0x180" }
      - { series: 'semel_held_requests{job="semel", instance="a"}', values: "5x240" }
      - { series: 'semel_disk_is_full{job="semel", instance="a"}', values: "0x240" }
      - { series: 'semel_disk_free_bytes{job="semel", instance="a"}', values: "9000000000x240" }
      - { series: 'semel_disk_reserve_bytes{job="semel", instance="a"}', values: "268435456x240" }
      - { series: 'semel_tls_reload_failures_total{job="semel", instance="a"}', values: "2x240" }
      - { series: 'semel_refused_connections_total{job="semel", instance="a", reason="connections_max"}', values: "4x240" }
      - { series: 'semel_refused_connections_total{job="semel", instance="a", reason="idle_timeout"}', values: "0+1x240" }
    promql_expr_test:
      # The old stale fence is in the first quarter of an hour new to whoever has just begun to look.
      - expr: 'count(ALERTS{alertstate="firing"}) or vector(0)'
        eval_time: 40m
        exp_samples: [{ value: 0 }]

  - name: one disk is rolled back and another stalls
    interval: 1m
    input_series:
      - { series: 'semel_diverged_members{job="semel", instance="a"}', values: "0x9 1x10" }
      - { series: 'semel_in_doubt{job="semel", instance="a"}', values: "0x9 1x10" }
      - { series: 'semel_wal_stall_seconds{job="semel", instance="b"}', values: "0.5x9 40x10" }
    promql_expr_test:
      - { expr: "count(ALERTS)", eval_time: 9m, exp_samples: [] }
      - expr: 'sum by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 18m
        exp_samples:
          - { labels: '{alertname="SemelDiskRolledBack"}', value: 1 }
          - { labels: '{alertname="SemelInDoubt"}', value: 1 }
          - { labels: '{alertname="SemelDiskStalled"}', value: 1 }

  - name: the leader dies and nobody follows
    interval: 15s
    input_series:
      - { series: 'up{job="semel", instance="a"}', values: "1x4 0x40" }
      - { series: 'up{job="semel", instance="b"}', values: "1x44" }
      - { series: 'semel_is_leader{job="semel", instance="a"}', values: "1x4 stale" }
      - { series: 'semel_is_leader{job="semel", instance="b"}', values: "0x44" }
    alert_rule_test:
      - { eval_time: 1m, alertname: SemelNoLeader, exp_alerts: [] }
      - eval_time: 3m
        alertname: SemelNoLeader
        exp_alerts:
          - exp_labels: { job: semel, severity: critical }
            exp_annotations:
              summary: "semel has no leader: all requests fail"
              runbook: "docs/operations/runbook.md#semelnoleader: restore a majority of the nodes, or the network between them."
      - eval_time: 3m
        alertname: SemelNodeDown
        exp_alerts:
          - exp_labels: { job: semel, instance: a, severity: warning }
            exp_annotations:
              summary: "a is not responding"
              runbook: "docs/operations/runbook.md#semelnodedown: check the supervisor and the last log line."

  - name: the leader of an idle cluster loses one follower, then the other, and gets one back
    interval: 15s
    input_series:
      - { series: 'up{job="semel", instance="a"}', values: "1x60" }
      - { series: 'semel_is_leader{job="semel", instance="a"}', values: "1x60" }
      - { series: 'semel_member_reachable{job="semel", instance="a", node="2"}', values: "0x39 1x20" }
      - { series: 'semel_member_reachable{job="semel", instance="a", node="3"}', values: "1x19 0x40" }
      - { series: 'up{job="semel-single", instance="s"}', values: "1x60" }
      - { series: 'semel_is_leader{job="semel-single", instance="s"}', values: "1x60" }
    alert_rule_test:
      - { eval_time: 4m, alertname: SemelNoLeader, exp_alerts: [] }
      - eval_time: 7m
        alertname: SemelNoLeader
        exp_alerts:
          - exp_labels: { job: semel, severity: critical }
            exp_annotations:
              summary: "semel has no leader: all requests fail"
              runbook: "docs/operations/runbook.md#semelnoleader: restore a majority of the nodes, or the network between them."
      - { eval_time: 12m, alertname: SemelNoLeader, exp_alerts: [] }

  - name: a learner neither makes a majority nor breaks one
    interval: 15s
    input_series:
      - { series: 'up{job="semel-learner-down", instance="a"}', values: "1x20" }
      - { series: 'semel_is_leader{job="semel-learner-down", instance="a"}', values: "1x20" }
      - { series: 'semel_member_reachable{job="semel-learner-down", instance="a", node="2"}', values: "0x20" }
      - { series: 'semel_member_is_learner{job="semel-learner-down", instance="a", node="2"}', values: "1x20" }
      - { series: 'up{job="semel-voter-down", instance="a"}', values: "1x20" }
      - { series: 'semel_is_leader{job="semel-voter-down", instance="a"}', values: "1x20" }
      - { series: 'semel_member_reachable{job="semel-voter-down", instance="a", node="2"}', values: "0x20" }
      - { series: 'semel_member_is_learner{job="semel-voter-down", instance="a", node="2"}', values: "0x20" }
      - { series: 'semel_member_reachable{job="semel-voter-down", instance="a", node="3"}', values: "1x20" }
      - { series: 'semel_member_is_learner{job="semel-voter-down", instance="a", node="3"}', values: "1x20" }
    promql_expr_test:
      - expr: 'count by (job) (ALERTS{alertname="SemelNoLeader", alertstate="firing"})'
        eval_time: 3m
        exp_samples: [{ labels: '{job="semel-voter-down"}', value: 1 }]

  - name: new secrets reach every node within ten minutes, and the next ones don't
    interval: 1m
    input_series:
      - { series: 'semel_members_with_other_secrets{job="semel", instance="a"}', values: "2x9 0x9 1x20" }
    promql_expr_test:
      - { expr: &differ 'count(ALERTS{alertname="SemelSecretsDiffer", alertstate="firing"})', eval_time: 9m, exp_samples: [] }
      - { expr: *differ, eval_time: 36m, exp_samples: [{ value: 1 }] }

  - name: a door has no leader, and answers that it can't record
    interval: 15s
    input_series:
      - { series: 'up{job="semel-door", instance="d"}', values: "1x44" }
      - { series: 'semel_door_answers_late{job="semel-door", instance="d"}', values: "0x4 2x40" }
    alert_rule_test:
      - { eval_time: 10m, alertname: SemelNoLeader, exp_alerts: [] }
      - { eval_time: 1m, alertname: SemelDoorAnswersLate, exp_alerts: [] }
      - eval_time: 3m
        alertname: SemelDoorAnswersLate
        exp_alerts:
          - exp_labels: { job: semel-door, instance: d, severity: critical }
            exp_annotations:
              summary: "d: 2 upstream responses can't be recorded"
              runbook: "docs/operations/runbook.md#semeldooranswerslate: bring the cluster back, and don't restart the proxy."

  - name: nobody answers at all
    interval: 15s
    input_series:
      - { series: 'up{job="semel-eu", instance="a"}', values: "0x40" }
    alert_rule_test:
      - eval_time: 3m
        alertname: SemelNoLeader
        exp_alerts:
          - exp_labels: { job: semel-eu, severity: critical }
            exp_annotations:
              summary: "semel-eu has no leader: all requests fail"
              runbook: "docs/operations/runbook.md#semelnoleader: restore a majority of the nodes, or the network between them."

  - name: what the leader sees of the others
    interval: 15s
    input_series:
      - { series: 'semel_is_leader{job="semel", instance="a"}', values: "1x80" }
      - { series: 'semel_is_leader{job="semel", instance="b"}', values: "0x80" }
      - { series: 'semel_member_reachable{job="semel", instance="a", node="2"}', values: "1x80" }
      - { series: 'semel_member_reachable{job="semel", instance="a", node="3"}', values: "0x80" }
      - { series: 'semel_member_reachable{job="semel", instance="b", node="1"}', values: "0x80" }
      - { series: 'semel_member_lag_entries{job="semel", instance="a", node="3"}', values: "0+1000x80" }
      - { series: 'semel_leader_changes_total{job="semel", instance="a"}', values: "0+1x80" }
      - { series: 'semel_clock_offset_seconds{job="semel", instance="a"}', values: "-1.5x80" }
      - { series: 'semel_clock_steps_total{job="semel", instance="a"}', values: "0x60 1x20" }
      - { series: 'semel_cluster_time_rate{job="semel", instance="a"}', values: "0.5x80" }
      - { series: 'semel_cluster_time_rate{job="semel", instance="b"}', values: "0x80" }
    promql_expr_test:
      - expr: 'sum by (alertname, node) (ALERTS{alertstate="firing"})'
        eval_time: 18m
        exp_samples:
          - { labels: '{alertname="SemelMemberUnreachable", node="3"}', value: 1 }
          - { labels: '{alertname="SemelMemberLags", node="3"}', value: 1 }
          - { labels: '{alertname="SemelLeaderChanges"}', value: 1 }
          - { labels: '{alertname="SemelClockOffset"}', value: 1 }
          - { labels: '{alertname="SemelClockStep"}', value: 1 }
          - { labels: '{alertname="SemelClusterTimeSlow"}', value: 1 }

  - name: calls
    interval: 15s
    input_series:
      - { series: 'semel_requests_total{job="semel", instance="a", method="Claim", answer="new"}', values: "0+10x80" }
      - { series: 'semel_requests_total{job="semel", instance="a", method="Claim", answer="unavailable"}', values: "0+1x80" }
      - { series: 'semel_requests_total{job="semel", instance="a", method="Claim", answer="quota_exceeded"}', values: "0+1x80" }
      - { series: 'semel_requests_total{job="semel", instance="a", method="Claim", answer="rate_limited"}', values: "0+60x80" }
      # The first of their kind: a series that wasn't there before.
      - { series: 'semel_requests_total{job="semel", instance="a", method="Complete", answer="stale_fence"}', values: "_x59 1x20" }
      - { series: 'semel_requests_total{job="semel", instance="a", method="Get", answer="internal"}', values: "_x59 1x20" }
      - { series: 'semel_refused_connections_total{job="semel", instance="a", reason="connections_max"}', values: "0+1x80" }
      - { series: 'semel_authentication_failures_total{job="semel", instance="a"}', values: "0+60x80" }
      - { series: 'semel_tls_reload_failures_total{job="semel", instance="a"}', values: "0x60 1x20" }
      - { series: 'semel_token_file_reload_failures_total{job="semel", instance="a"}', values: "0x60 1x20" }
      - { series: 'semel_request_seconds_bucket{job="semel", instance="a", method="Complete", le="0.8192"}', values: "0+1x80" }
      - { series: 'semel_request_seconds_bucket{job="semel", instance="a", method="Complete", le="1.6384"}', values: "0+2x80" }
      - { series: 'semel_request_seconds_bucket{job="semel", instance="a", method="Complete", le="+Inf"}', values: "0+2x80" }
    promql_expr_test:
      - expr: 'sum by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 18m
        exp_samples:
          - { labels: '{alertname="SemelUnavailable"}', value: 1 }
          - { labels: '{alertname="SemelQuotaExceeded"}', value: 1 }
          - { labels: '{alertname="SemelRateLimited"}', value: 1 }
          - { labels: '{alertname="SemelSecondEffect"}', value: 1 }
          - { labels: '{alertname="SemelInternalError"}', value: 1 }
          - { labels: '{alertname="SemelConnectionsRefused"}', value: 1 }
          - { labels: '{alertname="SemelRequestsFail"}', value: 1 }
          - { labels: '{alertname="SemelAuthenticationFailures"}', value: 1 }
          - { labels: '{alertname="SemelTlsReloadFailed"}', value: 1 }
          - { labels: '{alertname="SemelTokenFileReloadFailed"}', value: 1 }
          - { labels: '{alertname="SemelSlowReports"}', value: 1 }

  - name: a certificate with 14 days and 10 minutes left
    interval: 1m
    input_series:
      - { series: 'semel_tls_expiry_timestamp_seconds{job="semel", instance="a", port="peer", file="cert"}', values: "1210200x20" }
    promql_expr_test:
      - { expr: "count(ALERTS)", eval_time: 5m, exp_samples: [] }
      - { expr: 'count(ALERTS{alertname="SemelCertificateExpires"})', eval_time: 15m, exp_samples: [{ labels: "{}", value: 1 }] }

  - name: a token nears its expiry and is revoked
    interval: 1m
    input_series:
      - { series: 'semel_token_expiry_timestamp_seconds{job="semel", instance="a"}', values: "1210200x15 0x5" }
      - { series: 'semel_token_expiry_timestamp_seconds{job="semel", instance="b"}', values: "1210200x15 0x5" }
    promql_expr_test:
      - { expr: "count(ALERTS)", eval_time: 5m, exp_samples: [] }
      - { expr: 'count(ALERTS{alertname="SemelTokenExpires"})', eval_time: 15m, exp_samples: [{ labels: "{}", value: 1 }] }
      - { expr: "count(ALERTS)", eval_time: 20m, exp_samples: [] }

  - name: identity providers
    interval: 1m
    input_series:
      - { series: 'semel_jwks_keys{job="semel", instance="a", issuer="empty"}', values: "0x10" }
      - { series: 'semel_jwks_keys{job="semel", instance="a", issuer="brief"}', values: "2x10" }
      - { series: 'semel_jwks_fetch_failures_total{job="semel", instance="a", issuer="brief"}', values: "0x5 3x5" }
      - { series: 'semel_jwks_fetch_failures_total{job="semel", instance="a", issuer="down"}', values: "0+12x10" }
    promql_expr_test:
      - expr: 'sum by (issuer) (ALERTS{alertname="SemelIssuerKeysUnavailable", alertstate="firing"})'
        eval_time: 7m
        exp_samples:
          - { labels: '{issuer="empty"}', value: 1 }
          - { labels: '{issuer="down"}', value: 1 }

  - name: records and disks
    interval: 1m
    input_series:
      - { series: 'semel_oldest_held_request_age_seconds{job="semel", instance="a"}', values: "0+60x120" }
      - { series: 'semel_oldest_due_age_seconds{job="semel", instance="a"}', values: "0+60x120" }
      - { series: 'semel_held_requests{job="semel", instance="a"}', values: "0+1x120" }
      - { series: 'semel_oldest_call_progress_age_seconds{job="semel", instance="a"}', values: "0+60x120" }
      - { series: 'semel_disk_free_bytes{job="semel", instance="a"}', values: "1500000000-10000000x120" }
      - { series: 'semel_disk_reserve_bytes{job="semel", instance="a"}', values: "268435456x120" }
      - { series: 'semel_disk_is_full{job="semel", instance="b"}', values: "1x120" }
      - { series: 'semel_snapshot_failures_total{job="semel", instance="a"}', values: "0x60 1x60" }
      - { series: 'semel_wal_fsync_seconds_bucket{job="semel", instance="a", le="0.1024"}', values: "0+1x120" }
      - { series: 'semel_wal_fsync_seconds_bucket{job="semel", instance="a", le="0.2048"}', values: "0+2x120" }
      - { series: 'semel_wal_fsync_seconds_bucket{job="semel", instance="a", le="+Inf"}', values: "0+2x120" }
    alert_rule_test:
      - { eval_time: 5m, alertname: SemelDueWorkWaits, exp_alerts: [] }
      - { eval_time: 14m, alertname: SemelIndeterminateOld, exp_alerts: [] }
      - { eval_time: 15m, alertname: SemelCallsHang, exp_alerts: [] }
    promql_expr_test:
      - expr: 'sum by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 110m
        exp_samples:
          - { labels: '{alertname="SemelIndeterminateOld"}', value: 1 }
          - { labels: '{alertname="SemelIndeterminateGrows"}', value: 1 }
          - { labels: '{alertname="SemelDueWorkWaits"}', value: 1 }
          - { labels: '{alertname="SemelCallsHang"}', value: 1 }
          - { labels: '{alertname="SemelDiskShort"}', value: 1 }
          - { labels: '{alertname="SemelDiskFillsUp"}', value: 1 }
          - { labels: '{alertname="SemelDiskFull"}', value: 1 }
          - { labels: '{alertname="SemelSnapshotFails"}', value: 1 }
          - { labels: '{alertname="SemelSlowLog"}', value: 1 }

  - name: a backup outage alerts, and an idle cluster or a single failure does not
    interval: 1m
    input_series:
      - { series: 'semel_backup_age_seconds{job="down", instance="a"}', values: "0+60x100" }
      - { series: 'semel_backup_age_seconds{job="down", instance="b"}', values: "0x100" }
      - { series: 'semel_backup_failures_total{job="down", instance="a"}', values: "0+1x100" }
      - { series: 'semel_backup_age_seconds{job="idle", instance="a"}', values: "1x100" }
      - { series: 'semel_backup_failures_total{job="idle", instance="a"}', values: "0 1x99" }
    promql_expr_test:
      - expr: 'sum by (alertname, job) (ALERTS{alertstate="firing"})'
        eval_time: 10m
        exp_samples: [{ labels: '{alertname="SemelBackupStale", job="down"}', value: 1 }]
      - expr: 'sum by (job) (ALERTS{alertstate="firing", alertname="SemelBackupFails"})'
        eval_time: 95m
        exp_samples: [{ labels: '{job="down"}', value: 1 }]

  - name: what the nodes find in the backup alerts
    interval: 1m
    input_series:
      - { series: 'semel_backup_damaged{job="damaged", instance="a"}', values: "1x10" }
      - { series: 'semel_backup_corrupt_objects_total{job="repaired", instance="a"}', values: "0 1x9" }
      - { series: 'semel_backup_check_age_seconds{job="cut-off", instance="a"}', values: "0+60x10" }
      - { series: 'semel_backup_check_age_seconds{job="healthy", instance="a"}', values: "1x10" }
      - { series: 'semel_backup_diverged{job="reverted", instance="a"}', values: "1x10" }
      - { series: 'semel_cluster_inactive{job="old", instance="a"}', values: "1x10" }
    promql_expr_test:
      - expr: 'sum by (alertname, job) (ALERTS{alertstate="firing"})'
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="SemelBackupDamaged", job="damaged"}', value: 1 }
          - { labels: '{alertname="SemelBackupDamaged", job="repaired"}', value: 1 }
          - { labels: '{alertname="SemelBackupUnchecked", job="cut-off"}', value: 1 }
          - { labels: '{alertname="SemelBackupDiverged", job="reverted"}', value: 1 }
          - { labels: '{alertname="SemelClusterInactive", job="old"}', value: 1 }

  - name: a leader that waits for a confirmation of the time
    interval: 1m
    input_series:
      - { series: 'semel_time_unconfirmed{job="semel", instance="a"}', values: "1 1 0" }
      - { series: 'semel_time_unconfirmed{job="semel", instance="b"}', values: "0 0 0" }
    promql_expr_test:
      - expr: 'sum by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 1m
        exp_samples:
          - { labels: '{alertname="SemelTimeUnconfirmed"}', value: 1 }
      - { expr: "count(ALERTS)", eval_time: 2m, exp_samples: [] }

  - name: what a node counted once is not forgotten when it dies
    interval: 1m
    input_series:
      - { series: 'semel_requests_total{job="semel", instance="a", answer="internal"}', values: "_x20 1 1 stale" }
      - { series: 'semel_requests_total{job="semel", instance="a", answer="stale_fence"}', values: "_x20 1 1 stale" }
    promql_expr_test:
      - { expr: "count(ALERTS)", eval_time: 25m, exp_samples: [{ labels: "{}", value: 2 }] }
      - { expr: "count(ALERTS)", eval_time: 40m, exp_samples: [] }

  - name: only requests that need a person raise an alert
    interval: 1m
    input_series:
      - { series: 'semel_indeterminate{job="semel"}', values: "0+10x45" }
      - { series: 'semel_oldest_indeterminate_age_seconds{job="semel"}', values: "0+60x45" }
      - { series: 'semel_held_requests{job="semel"}', values: "0x20 0+5x25" }
      - { series: 'semel_oldest_held_request_age_seconds{job="semel"}', values: "0x20 0+60x25" }
    promql_expr_test:
      - { expr: 'count(ALERTS{alertname=~"SemelIndeterminate.*"})', eval_time: 20m, exp_samples: [] }
      - expr: count(ALERTS{alertname=~"SemelIndeterminate.*", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{ labels: "{}", value: 2 }]
