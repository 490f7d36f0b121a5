# Alerts for a Semel cluster. docs/operations/runbook.md has an entry for each.
# Scrape every node's admin port in one job per cluster, with a name that starts with `semel`.
# Scrape proxies (`semel proxy --metrics-listen`) in a job with the same name plus `-door`.
# Needs Prometheus 2.42 or later, and a scrape_interval of 30s or less.
groups:
  # What callers see. These rules hold for a cluster's job and a proxy's job alike.
  - name: semel-callers
    interval: 15s
    rules:
      - record: job:semel_claims:increase2m
        expr: sum by (job) (increase(semel_claims_total[2m]) or increase(semel_door_claims_total[2m]))

      # An owner that crashes reports nothing, so it shows as unknown outcomes that no counted failure explains.
      - record: job_cause:semel_claim_failures:increase2m
        expr: >
          sum by (job, cause) (increase(semel_claim_failures_total[2m]) or increase(semel_door_claim_failures_total[2m])) > 0
          or label_replace(
            min by (job) (delta(semel_indeterminate[2m]))
            - sum by (job) (increase(semel_claim_failures_total{cause=~"handler_failed|quarantine"}[2m])) > 0,
            "cause", "lease_lapsed", "", "")

      - record: job:semel_claim_failures:ratio2m
        expr: sum by (job) (job_cause:semel_claim_failures:increase2m) / (job:semel_claims:increase2m > 0)

      - record: job_cause:semel_claim_rejections:increase2m
        expr: >
          sum by (job, cause) (increase(semel_claim_rejections_total[2m]) or increase(semel_door_claim_rejections_total[2m])) > 0
          or label_replace(
            sum by (job) (increase(semel_refused_connections_total{reason=~"connections_.*max|handshakes_max"}[2m])) > 0,
            "cause", "connection_limit", "", "")

      # There is no minimum rate. Instead, requests must fail in two windows that don't overlap, which one election or one
      # request with all its retries can't do. Rejections, which a scanner can cause, count only while there is nothing else.
      - alert: SemelRequestsFail
        expr: >
          (
            job_cause:semel_claim_failures:increase2m
              >= on (job) group_left () max by (job) (job_cause:semel_claim_failures:increase2m) / 2
            and on (job) job:semel_claim_failures:ratio2m > 0.5
            and on (job) max_over_time(job:semel_claim_failures:ratio2m[10m] offset 2m) > 0.5
          ) or (
            job_cause:semel_claim_rejections:increase2m
            and max_over_time(job_cause:semel_claim_rejections:increase2m[10m] offset 2m)
            unless on (job) (increase(semel_claims_total[4m]) or increase(semel_door_claims_total[4m])) > 0
          )
        for: 30s
        keep_firing_for: 3m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: most requests with a key fail ({{ $labels.cause }})"
          runbook: "docs/operations/runbook.md#semelrequestsfail: run semel doctor, and look up the cause."

      # Requests that never arrive can't be counted. Once it fires, it goes on until one does.
      - alert: SemelRequestsStopped
        expr: >
          sum by (job) (increase(semel_claims_total[4m]) or increase(semel_door_claims_total[4m])) == 0
          and on (job) (
            (min_over_time(job:semel_claims:increase2m[1h] offset 4m) >= 10 and job:semel_claims:increase2m offset 1h)
            or ALERTS{alertname="SemelRequestsStopped"}
          )
          unless on (job) job_cause:semel_claim_rejections:increase2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: steady traffic has stopped"
          runbook: "docs/operations/runbook.md#semelrequestsstopped: check the callers, DNS, firewalls and load balancers."

      - alert: SemelProxiesDown
        expr: max by (job) (max_over_time(up{job=~"semel.*-door"}[1h])) unless max by (job) (up) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: no proxy is responding"
          runbook: "docs/operations/runbook.md#semelproxiesdown: check their supervisor and last log lines."

      - alert: SemelCertificateExpired
        expr: (semel_tls_expiry_timestamp_seconds{port!="admin"} or semel_door_tls_expiry_timestamp_seconds > 0) < time()
        labels: { severity: critical }
        annotations:
          summary: "A certificate of {{ $labels.instance }} has expired: new connections fail"
          runbook: "docs/operations/runbook.md#semelcertificateexpired: replace the file; no restart is needed."

  - name: semel
    rules:
      - alert: SemelNodeDown
        expr: up{job=~"semel.*"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not responding"
          runbook: "docs/operations/runbook.md#semelnodedown: check the supervisor and the last log line."

      - record: node:semel_voter_reachable
        expr: semel_member_reachable unless semel_member_is_learner == 1

      # A leader that has lost its followers keeps its role, so it counts only while it reaches a majority of the voters,
      # itself included.
      - alert: SemelNoLeader
        expr: >
          (
            sum by (job) (
              semel_is_leader unless on (job, instance)
              2 * (sum by (job, instance) (node:semel_voter_reachable) + 1) <= count by (job, instance) (node:semel_voter_reachable) + 1
            )
            or sum by (job) (max_over_time(up{job=~"semel.*", job!~".*door.*"}[1h])) * 0
          ) < 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} has no leader: all requests fail"
          runbook: "docs/operations/runbook.md#semelnoleader: restore a majority of the nodes, or the network between them."

      - alert: SemelMemberUnreachable
        expr: max by (job, node) (semel_member_reachable and on (job, instance) semel_is_leader == 1) == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: the leader can't reach node {{ $labels.node }}"
          runbook: "docs/operations/runbook.md#semelmemberunreachable: check the node, its peer port and its certificates."

      - alert: SemelLeaderChanges
        expr: max by (job) (increase(semel_leader_changes_total[15m])) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} changes its leader frequently"
          runbook: "docs/operations/runbook.md#semelleaderchanges: look for slow disks, CPU starvation or packet loss."

      - alert: SemelMemberLags
        expr: max by (job, node) (semel_member_lag_entries) > 10000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: node {{ $labels.node }} is {{ $value }} entries behind"
          runbook: "docs/operations/runbook.md#semelmemberlags: check its disk, network and CPU."

      - alert: SemelClockOffset
        expr: max by (job, instance) (abs(semel_clock_offset_seconds)) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the clock is {{ $value }} s off cluster time"
          runbook: "docs/operations/runbook.md#semelclockoffset: fix NTP on this machine."

      - alert: SemelDiskRolledBack
        expr: max by (job) (semel_diverged_members) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: a disk was rolled back and acknowledged writes were lost"
          runbook: "docs/operations/runbook.md#semeldiskrolledback: keep every data directory."

      - alert: SemelInDoubt
        expr: max by (job) (semel_in_doubt) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: keys without a record are held, because a restore may have lost them"
          runbook: "docs/operations/runbook.md#semelindoubt: record the lost requests, then end the quarantine."

      - alert: SemelDiskStalled
        expr: semel_wal_stall_seconds > 10
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: a log write has hung for more than 10 s"
          runbook: "docs/operations/runbook.md#semeldiskstalled: move leadership away and check the disk."

      - alert: SemelClockStep
        expr: max by (job) (increase(semel_clock_steps_total[1h])) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: the wall clock jumped"
          runbook: "docs/operations/runbook.md#semelclockstep: check the clock before you restart any node."

      - alert: SemelTimeUnconfirmed
        expr: max by (job) (semel_time_unconfirmed) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: the cluster refuses all calls because its clocks show a long stop"
          runbook: "docs/operations/runbook.md#semeltimeunconfirmed: correct the clocks, or confirm the time."

      - alert: SemelClusterTimeSlow
        expr: max by (job) (semel_cluster_time_rate) > 0 and max by (job) (semel_cluster_time_rate) < 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: cluster time runs at {{ $value }} of normal speed"
          runbook: "docs/operations/runbook.md#semelclustertimeslow: fix NTP; leases and windows last longer meanwhile."

      - alert: SemelUnavailable
        expr: >
          sum by (job) (rate(semel_requests_total{answer=~"unavailable|result_unknown|internal"}[5m]))
          / sum by (job) (rate(semel_requests_total[5m])) > 0.01
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: {{ $value | humanizePercentage }} of requests fail or have an unknown result"
          runbook: "docs/operations/runbook.md#semelunavailable: break down semel_requests_total by answer."

      - alert: SemelInternalError
        expr: >
          sum by (job, instance) (increase(semel_requests_total{answer="internal"}[15m]) > 0
          or (last_over_time(semel_requests_total{answer="internal"}[15m]) unless semel_requests_total{answer="internal"} offset 15m)) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} returned an internal error"
          runbook: "docs/operations/runbook.md#semelinternalerror: read its log, and treat the results as unknown."

      - alert: SemelIndeterminateOld
        expr: max by (job) (semel_oldest_held_request_age_seconds) > 900
        keep_firing_for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: a request has needed a person for {{ $value | humanizeDuration }}"
          runbook: "docs/operations/runbook.md#semelindeterminateold: open the console's queue, ask the provider, and settle it."

      - alert: SemelDueWorkWaits
        expr: max by (job) (semel_oldest_due_age_seconds) > 300
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: a call of a durable function has waited {{ $value | humanizeDuration }} for a worker"
          runbook: "docs/operations/runbook.md#semeldueworkwaits: start a worker that knows the function, or add workers."

      - alert: SemelCallsHang
        expr: max by (job) (semel_oldest_call_progress_age_seconds) > 900
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: a running call of a durable function has made no progress for {{ $value | humanizeDuration }}"
          runbook: "docs/operations/runbook.md#semelcallshang: semel doctor names the function; restart its worker."

      - alert: SemelIndeterminateGrows
        expr: max by (job) (delta(semel_held_requests[30m])) > 20
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: {{ $value | humanize }} more requests need a person than 30 minutes ago"
          runbook: "docs/operations/runbook.md#semelindeterminategrows: look for crashing owners or provider time-outs."

      - alert: SemelSecondEffect
        expr: >
          sum by (job, answer) (increase(semel_requests_total{answer=~"stale_fence|outcome_immutable"}[15m]) > 0
          or (last_over_time(semel_requests_total{answer=~"stale_fence|outcome_immutable"}[15m])
          unless semel_requests_total{answer=~"stale_fence|outcome_immutable"} offset 15m)) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.answer }}, an effect may have happened twice"
          runbook: "docs/operations/runbook.md#semelsecondeffect: find the record, and check the provider for a duplicate."

      - alert: SemelQuotaExceeded
        expr: sum by (job) (rate(semel_requests_total{answer="quota_exceeded"}[10m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} rejects new keys: a quota is exceeded"
          runbook: "docs/operations/runbook.md#semelquotaexceeded: settle held requests, or raise the quota."

      - alert: SemelRateLimited
        expr: sum by (job) (rate(semel_requests_total{answer="rate_limited"}[10m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} is rate limiting requests"
          runbook: "docs/operations/runbook.md#semelratelimited: look for a retry loop, a low limit or overload."

      - alert: SemelConnectionsRefused
        expr: sum by (job, instance, reason) (rate(semel_refused_connections_total{reason=~".+_max"}[5m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is closing connections: {{ $labels.reason }}"
          runbook: "docs/operations/runbook.md#semelconnectionsrefused: make clients reuse connections, or raise the limit."

      - alert: SemelAuthenticationFailures
        expr: sum by (job, instance) (rate(semel_authentication_failures_total[10m])) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: requests are failing authentication"
          runbook: "docs/operations/runbook.md#semelauthenticationfailures: look for an expired or revoked token."

      - alert: SemelCertificateExpires
        expr: >
          (semel_tls_expiry_timestamp_seconds
          or label_replace(label_replace(semel_door_tls_expiry_timestamp_seconds > 0, "port", "proxy", "", ""), "file", "cert", "", ""))
          - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "tls.{{ $labels.port }}.{{ $labels.file }} of {{ $labels.instance }} expires within 14 days"
          runbook: "docs/operations/runbook.md#semelcertificateexpires: replace the file; no restart is needed."

      - alert: SemelTokenExpires
        expr: min by (job) (semel_token_expiry_timestamp_seconds > 0) - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "An access token of {{ $labels.job }} expires in {{ $value | humanizeDuration }}"
          runbook: "docs/operations/runbook.md#semeltokenexpires: semel doctor names it; replace it, then revoke it."

      - alert: SemelTlsReloadFailed
        expr: max by (job, instance) (increase(semel_tls_reload_failures_total[1h])) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} could not reload its certificates"
          runbook: "docs/operations/runbook.md#semeltlsreloadfailed: fix the file named in the log before the old certificates expire."

      - alert: SemelTokenFileReloadFailed
        expr: max by (job, instance) (increase(semel_token_file_reload_failures_total[1h])) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} could not reload its token file"
          runbook: "docs/operations/runbook.md#semeltokenfilereloadfailed: fix the line named in the log; the previous tokens still work."

      # The wait leaves time to hand a change out to every node.
      - alert: SemelSecretsDiffer
        expr: max by (job) (semel_members_with_other_secrets) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: the nodes have different static tokens or encryption keys"
          runbook: "docs/operations/runbook.md#semelsecretsdiffer: semel doctor names the nodes; give them all the same files."

      - alert: SemelIssuerKeysUnavailable
        expr: semel_jwks_keys == 0 or increase(semel_jwks_fetch_failures_total[3m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} can't get the signing keys of {{ $labels.issuer }}"
          runbook: "docs/operations/runbook.md#semelissuerkeysunavailable: fix the cause in the log before the cached keys expire."

      - alert: SemelDiskFull
        expr: semel_disk_is_full == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} rejects writes: its disk is full"
          runbook: "docs/operations/runbook.md#semeldiskfull: free some space; the node resumes automatically."

      - alert: SemelDiskShort
        expr: semel_disk_free_bytes < 3 * semel_disk_reserve_bytes
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of disk space left"
          runbook: "docs/operations/runbook.md#semeldiskshort: grow the disk, or move other files off it."

      - alert: SemelDiskFillsUp
        expr: predict_linear(semel_disk_free_bytes[6h], 86400) < semel_disk_reserve_bytes
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the disk will be full within a day"
          runbook: "docs/operations/runbook.md#semeldiskfillsup: find what is growing, and grow the disk."

      - alert: SemelDoorAnswersLate
        expr: semel_door_answers_late > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }}: {{ $value }} upstream responses can't be recorded"
          runbook: "docs/operations/runbook.md#semeldooranswerslate: bring the cluster back, and don't restart the proxy."

      - alert: SemelSlowLog
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(semel_wal_fsync_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: p99 fsync time is {{ $value }} s"
          runbook: "docs/operations/runbook.md#semelslowlog: check the disk's limits and what else writes to it."

      - alert: SemelSlowReports
        expr: histogram_quantile(0.99, sum by (job, le) (rate(semel_request_seconds_bucket{method="Complete"}[5m]))) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: p99 completion latency is {{ $value }} s"
          runbook: "docs/operations/runbook.md#semelslowreports: check fsync time, the peer network and the write queue."

      - alert: SemelBackupStale
        expr: max by (job) (semel_backup_age_seconds) > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: the backup is {{ $value }} s behind"
          runbook: "docs/operations/runbook.md#semelbackupstale: read the leader's log, and check the backup storage."

      - alert: SemelBackupFails
        expr: sum by (job) (increase(semel_backup_failures_total[1h])) > 0
        for: 90m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: continuous backup keeps failing"
          runbook: "docs/operations/runbook.md#semelbackupfails: read the leader's log, and check its permissions."

      - alert: SemelBackupDamaged
        expr: max by (job) (semel_backup_damaged) > 0 or sum by (job) (increase(semel_backup_corrupt_objects_total[1h])) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }}: objects in the backup were damaged or lost"
          runbook: "docs/operations/runbook.md#semelbackupdamaged: run semel verify, and check the storage."

      - alert: SemelBackupUnchecked
        expr: max by (job, instance) (semel_backup_check_age_seconds) > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: a rollback or a successor would go unnoticed"
          runbook: "docs/operations/runbook.md#semelbackupunchecked: fix this node's access to the backup."

      - alert: SemelBackupDiverged
        expr: max by (job) (semel_backup_diverged) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: the disks were rolled back, and the backup has stopped"
          runbook: "docs/operations/runbook.md#semelbackupdiverged: restore from the backup, or set a new backup.url."

      - alert: SemelClusterInactive
        expr: max by (job) (semel_cluster_inactive) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }}: the cluster refuses claims because another one is active"
          runbook: "docs/operations/runbook.md#semelclusterinactive: point the clients at the active cluster."

      - alert: SemelSnapshotFails
        expr: max by (job, instance) (increase(semel_snapshot_failures_total[3h])) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: a snapshot failed"
          runbook: "docs/operations/runbook.md#semelsnapshotfails: check disk space and health; the log grows until a snapshot succeeds."

      - alert: SemelScrubStands
        expr: increase(semel_scrubbed_bytes_total[2d]) == 0 and semel_scrubbed_bytes_total offset 2d
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has not checked its files for two days"
          runbook: "docs/operations/runbook.md#semelscrubstands: read the node's log, and restart it."
