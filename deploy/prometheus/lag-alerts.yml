# Alerting rules for `chinwag lag --listen`. Add this file to `rule_files` in prometheus.yml.
groups:
  - name: chinwag-lag
    rules:
      # Set the limit to the time for which your application reads from the primary after a write.
      - alert: ReplicaIsBehind
        expr: chinwag_lag_behind_seconds > 5
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.replica }} is {{ humanizeDuration $value }} behind its primary"
          description: "Reads from this replica miss acknowledged writes. Send the reads elsewhere, and check the replication link."
      - alert: ReplicaIsNotMeasured
        expr: chinwag_lag_measured == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The lag of {{ $labels.replica }} is unknown"
          description: "The replica cannot be read, or the primary accepts no writes. The log of `chinwag lag` has the reason."
      # This rule applies to the targets that have reported metrics of `chinwag lag` within the last day.
      - alert: NoReplicaIsMeasured
        expr: count by (job, instance) (count_over_time(chinwag_lag_writes_total[1d])) unless on (job, instance) chinwag_lag_measured
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reports no replica"
          description: "Either `chinwag lag` is not running, or the store has no replica left."
