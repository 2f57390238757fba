# For `rule_files` in prometheus.yml. One job is taken for one cluster.
groups:
  - name: chinwag
    rules:
      - alert: ChinwagMemberDown
        expr: max by (job) (chinwag_membership_members{state="down"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A member is down"
          description: "`chinwag status` names it. Start it, or remove it if it will not come back."
      - alert: ChinwagRequestsFail
        expr: sum by (job) (rate(chinwag_requests_total{outcome=~"unavailable|unknown|internal"}[5m])) / sum by (job) (rate(chinwag_requests_total[5m])) > 0.01
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "More than 1 % of requests fail"
          description: "Too few replicas answer: see `chinwag status`."
      - alert: ChinwagReadsAreStale
        expr: sum by (job, bucket, level) (rate(chinwag_reads_total{verdict="stale"}[5m])) / sum by (job, bucket, level) (rate(chinwag_reads_total[5m])) > 0.05
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "More than 5 % of reads of {{ $labels.bucket }} at {{ $labels.level }} are stale"
          description: "Look for a slow member, or read at a higher level or in sessions."
      - alert: ChinwagReadsAreUnverified
        expr: sum by (job) (rate(chinwag_reads_total{verdict="unverified",level!~"local_.*"}[5m])) / sum by (job) (rate(chinwag_reads_total{level!~"local_.*"}[5m])) > 0.05
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Nobody can tell how stale reads are"
          description: "Owners do not reply. Behind a cut these reads may be stale by any amount."
      - alert: ChinwagHintsAreOld
        expr: chinwag_hints_oldest_age_seconds > 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.target }} has missed writes for an hour"
          description: "Start it, or remove it."
      - alert: ChinwagRegistersLackAVoter
        expr: chinwag_register_partitions_to_refill > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not vote on registers"
          description: "`chinwag status` says what it waits for."
      - alert: ChinwagRecordsAreDamaged
        expr: increase(chinwag_storage_bad_records_total[1h]) > 0
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has found damaged records"
          description: "Other replicas fill them in. Check its disk."
      - alert: ChinwagCertificateEnds
        expr: (chinwag_http_certificate_expiry_timestamp_seconds or chinwag_certificate_expiry_timestamp_seconds) - time() < 7 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "A certificate of {{ $labels.instance }} ends within a week"
          description: "Replace the files of --http-cert and --http-key; the member's log says if it cannot use them."
