# Tests of the alerting rules: `promtool test rules lag-alerts.test.yml`. Each job is one case.
rule_files: [lag-alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'chinwag_lag_writes_total{job="a replica is current"}', values: 0+300x20 }
      - { series: 'chinwag_lag_measured{job="a replica is current"}', values: 1+0x20 }
      - { series: 'chinwag_lag_behind_seconds{job="a replica is current"}', values: 0.1+0x20 }
      - { series: 'chinwag_lag_behind_seconds{job="a link is stalled"}', values: 0+60x20 }
      - { series: 'chinwag_lag_measured{job="a replica is down"}', values: 0+0x20 }
      - { series: 'chinwag_lag_writes_total{job="no replica is left"}', values: 0+300x20 }
      - { series: 'chinwag_lag_writes_total{job="the command has stopped"}', values: 1 stale }
      - { series: 'chinwag_lag_measured{job="the command has stopped"}', values: 1 stale }
    promql_expr_test:
      - expr: count by (job, alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{job="a link is stalled",alertname="ReplicaIsBehind"}', value: 1 }
          - { labels: '{job="a replica is down",alertname="ReplicaIsNotMeasured"}', value: 1 }
          - { labels: '{job="no replica is left",alertname="NoReplicaIsMeasured"}', value: 1 }
          - { labels: '{job="the command has stopped",alertname="NoReplicaIsMeasured"}', value: 1 }
