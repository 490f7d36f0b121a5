# promtool test rules deploy/prometheus/alerts_callers_test.yml
# The timing of the alerts on what callers see, at the longest supported scrape interval.
# tests/operations/test_alerts.py provokes each cause with real processes.
rule_files: [alerts.yml]
evaluation_interval: 15s
group_eval_order: [semel-callers, semel]
tests:
  - name: from minute 10, everything fails, under heavy traffic that collapses and under one request in three minutes
    interval: 30s
    input_series:
      - { series: 'semel_claims_total{job="semel-busy"}', values: "0+30000x20 600001+1x40" }
      - { series: 'semel_claim_failures_total{job="semel-busy", cause="token_revoked"}', values: "0x20 1+1x40" }
      - { series: 'semel_door_claims_total{job="semel-calm-door"}', values: "0x20 1x5 2x5 3x5 4x5 5x20" }
      - { series: 'semel_door_claim_failures_total{job="semel-calm-door", cause="quarantine"}', values: "0x20 1x5 2x5 3x5 4x5 5x20" }
      - { series: 'semel_claims_total{job="semel-typo"}', values: "0+9x20 180x40" }
      - { series: 'semel_claim_rejections_total{job="semel-typo", cause="unknown_credential"}', values: "0x20 9+9x40" }
      - { series: 'semel_claims_total{job="semel-full"}', values: "0+9x20 180x40" }
      - { series: 'semel_refused_connections_total{job="semel-full", reason="connections_max"}', values: "_x20 9+9x40" }
      - { series: 'semel_claims_total{job="semel-crash"}', values: "0+9x60" }
      - { series: 'semel_claim_failures_total{job="semel-crash", cause="handler_failed"}', values: "0x60" }
      - { series: 'semel_indeterminate{job="semel-crash"}', values: "0x20 9+9x40" }
    promql_expr_test:
      - { expr: "count(ALERTS)", eval_time: 10m, exp_samples: [] }
      - expr: &causes 'count by (job, cause) (ALERTS{alertname="SemelRequestsFail", alertstate="firing", severity="critical"})'
        eval_time: 15m
        exp_samples: &failing
          - { labels: '{job="semel-busy", cause="token_revoked"}', value: 1 }
          - { labels: '{job="semel-calm-door", cause="quarantine"}', value: 1 }
          - { labels: '{job="semel-typo", cause="unknown_credential"}', value: 1 }
          - { labels: '{job="semel-full", cause="connection_limit"}', value: 1 }
          - { labels: '{job="semel-crash", cause="lease_lapsed"}', value: 1 }
      # Between two requests of the calm proxy.
      - { expr: *causes, eval_time: 16m15s, exp_samples: *failing }

  - name: the retries of one request during an election, a minute's outage, a failing minority and a scanner
    interval: 30s
    input_series:
      - { series: 'semel_claims_total{job="semel-election"}', values: "0x20 6 13x40" }
      - { series: 'semel_claim_failures_total{job="semel-election", cause="no_quorum"}', values: "0x20 6 12x40" }
      - { series: 'semel_claims_total{job="semel-minute"}', values: "0+100x20 3000 4000+100x40" }
      - { series: 'semel_claim_failures_total{job="semel-minute", cause="no_quorum"}', values: "0x20 1000 2000x40" }
      - { series: 'semel_claims_total{job="semel-minority"}', values: "0+10x60" }
      - { series: 'semel_claim_failures_total{job="semel-minority", cause="rate_limited"}', values: "0+4x60" }
      - { series: 'semel_claims_total{job="semel-scanned"}', values: "0x1 1x5 2x5 3x5 4x5 5x5 6x5 7x5 8x5 9x5 10x5" }
      - { series: 'semel_claim_rejections_total{job="semel-scanned", cause="unknown_credential"}', values: "0+5000x60" }
    promql_expr_test:
      - { expr: 'count_over_time(ALERTS{alertstate="firing"}[30m])', eval_time: 30m, exp_samples: [] }

  - name: traffic stops after a steady hour, and after a short burst
    interval: 30s
    input_series:
      - { series: 'semel_claims_total{job="semel-steady"}', values: "0+5x140 700x59 701x10" }
      - { series: 'semel_claims_total{job="semel-burst"}', values: "0x100 500+500x39 20000x70" }
    promql_expr_test:
      - { expr: &stopped 'count by (job) (ALERTS{alertname="SemelRequestsStopped", alertstate="firing"})', eval_time: 72m, exp_samples: [] }
      - { expr: *stopped, eval_time: 74m30s, exp_samples: [{ labels: '{job="semel-steady"}', value: 1 }] }
      - { expr: *stopped, eval_time: 99m, exp_samples: [{ labels: '{job="semel-steady"}', value: 1 }] }
      - { expr: *stopped, eval_time: 102m, exp_samples: [] }

  - name: targets vanish from service discovery, and a proxy's certificate expires
    interval: 30s
    input_series:
      - { series: 'up{job="semel", instance="a"}', values: "1x20 stale" }
      - { series: 'semel_is_leader{job="semel", instance="a"}', values: "1x20 stale" }
      - { series: 'up{job="semel-door", instance="b"}', values: "1x20 stale" }
      - { series: 'up{job="semel-tls-door", instance="c"}', values: "1x40" }
      - { series: 'up{job="semel-tls-door", instance="d"}', values: "0x40" }
      - { series: 'semel_door_tls_expiry_timestamp_seconds{job="semel-tls-door", instance="c"}', values: "660x40" }
      - { series: 'semel_door_tls_expiry_timestamp_seconds{job="semel-plain-door", instance="e"}', values: "0x40" }
    promql_expr_test:
      - { expr: &critical 'count by (alertname, job) (ALERTS{alertstate="firing", severity="critical"})', eval_time: 10m, exp_samples: [] }
      - expr: 'count by (job) (ALERTS{alertname="SemelCertificateExpires"})'
        eval_time: 10m
        exp_samples: [{ labels: '{job="semel-tls-door"}', value: 1 }]
      - expr: *critical
        eval_time: 13m
        exp_samples:
          - { labels: '{alertname="SemelNoLeader", job="semel"}', value: 1 }
          - { labels: '{alertname="SemelProxiesDown", job="semel-door"}', value: 1 }
          - { labels: '{alertname="SemelCertificateExpired", job="semel-tls-door"}', value: 1 }
