# Alerting rules for chinwag. Add this file to `rule_files` in prometheus.yml. The rules assume one scrape job per cluster.
groups:
  - name: chinwag
    rules:
      - alert: ChinwagMemberDown
        expr: max by (job) (chinwag_ring_members_unreachable) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A chinwag node is down"
          description: "Run `chinwag cluster status` to identify the node. Restart the node, or remove it if it is permanently lost."
      # ChinwagMemberDown covers the replicas of a node that is down.
      - alert: ChinwagPartitionsLackReplicas
        expr: max by (job) (chinwag_cluster_partitions_under_replicated) > 0 unless on (job) chinwag_ring_members_unreachable > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} partitions lack a replica, although no node is down"
          description: "A node does not respond or is still copying its data, or the cluster has fewer than N nodes. Run `chinwag cluster status` for details."
      # This rule covers the warnings of `chinwag cluster status` that have no alert of their own.
      - alert: ChinwagClusterIsDegraded
        expr: max by (job) (chinwag_cluster_health{state="degraded"}) == 1 unless on (job) ALERTS{alertstate="firing",alertname=~"Chinwag(MemberDown|PartitionsLackReplicas|LinkIsFailing|StoreRejectsWrites|SecretsDiffer|ClockIsWrong|RecordsAreDamaged)"}
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The chinwag cluster is degraded"
          description: "Run `chinwag cluster status` for the reason."
      - alert: ChinwagHealthIsUnknown
        expr: count by (job) (chinwag_cluster_version_info) unless on (job) chinwag_cluster_partitions_under_replicated
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "No node reports the health of the chinwag cluster"
          description: "At most five members report the health. Check that Prometheus scrapes every node, and run `chinwag cluster status`."
      - alert: ChinwagLinkIsFailing
        expr: sum by (job) (chinwag_links{state=~"failing|lossy"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A link between two running chinwag nodes is failing or loses packets"
          description: "Run `chinwag cluster status` to identify the link. Check the network and the firewalls before you stop any node."
      # This rule applies to the jobs that have reported metrics of chinwag within the last day.
      - alert: ChinwagMetricsAreMissing
        expr: (up == 0 and on (job) count by (job) (count_over_time(chinwag_http_connections[1d]))) or (count by (job) (count_over_time(chinwag_http_connections[1d])) unless on (job) up)
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Prometheus cannot scrape {{ or $labels.instance $labels.job }}"
          description: "The other alerts cannot fire without metrics. Check that the nodes are running, and that the token of Prometheus is valid."
      - alert: ChinwagNodeIsNotReady
        expr: chinwag_ready == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          description: "Run `chinwag cluster status --ready` on the node for the reason."
      - alert: ChinwagStoreRejectsWrites
        expr: chinwag_storage_writable == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is rejecting writes"
          description: "Check the free space on the node's disk, and the node's log."
      - alert: ChinwagSyncsAreSlow
        expr: histogram_quantile(0.99, rate(chinwag_storage_sync_duration_seconds_bucket[5m])) > 0.5
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "More than 1% of the disk syncs of {{ $labels.instance }} take over 0.5 s"
          description: "Slow syncs delay writes. Check the node's disk, and the other programs that use the disk."
      - alert: ChinwagClientsAreRejected
        expr: rate(chinwag_http_connections_rejected_total[5m]) > 0 or rate(chinwag_resp_connections_rejected_total[5m]) > 0 or rate(chinwag_transport_requests_rejected_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is rejecting connections or requests"
          description: "Close idle connections, reduce the load, or raise --connections-max or --memory."
      - alert: ChinwagGatewayRequestsFail
        expr: sum by (job, instance) (rate(chinwag_http_requests_total{code=~"5.."}[5m])) / sum by (job, instance) (rate(chinwag_http_requests_total[5m])) > 0.01 or sum by (job, instance) (rate(chinwag_resp_errors_total{code=~"TRYAGAIN|UNKNOWN"}[5m])) / sum by (job, instance) (rate(chinwag_resp_commands_total[5m])) > 0.01
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "More than 1% of the HTTP or Redis requests to {{ $labels.instance }} are failing"
          description: "Check that the server can reach the cluster. Run `chinwag cluster status` for details."
      - alert: ChinwagSecretsDiffer
        expr: min by (job) (chinwag_secret_fingerprint) != max by (job) (chinwag_secret_fingerprint)
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The nodes have different cluster secrets"
          description: "Copy one secret file to all nodes before you restart a node. Run `chinwag cluster status` for details."
      - alert: ChinwagClockIsWrong
        expr: max by (job, member) (chinwag_clock_offset_seconds) > 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.member }} is off by more than a second"
          description: "Synchronize the node's clock."
      - alert: ChinwagRebalanceIsStalled
        expr: (chinwag_ring_partitions_incoming > 0 and changes(chinwag_ring_partitions_incoming[15m]) == 0) or (chinwag_ring_partitions_outgoing > 0 and changes(chinwag_ring_partitions_outgoing[15m]) == 0)
        for: 45m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is making no progress with moving partitions"
          description: "Run `chinwag cluster status` for details."
      - alert: ChinwagRequestsFail
        expr: sum by (job) (rate(chinwag_requests_total{outcome=~"unavailable|unknown|internal|dependency_not_met|dependency_lost"}[5m])) / sum by (job) (rate(chinwag_requests_total[5m])) > 0.01
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "More than 1% of requests are failing"
          description: "Replicas are unreachable, overloaded or failing. Run `chinwag cluster status` for details."
      - alert: ChinwagReadsAreStale
        expr: sum by (job, bucket, level) (rate(chinwag_reads_total{verdict="stale"}[5m])) / sum by (job, bucket, level) (rate(chinwag_reads_total[5m])) > 0.05
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "More than 5% of reads in bucket {{ $labels.bucket }} at consistency level {{ $labels.level }} are stale"
          description: "These reads missed acknowledged writes. Check for a slow node. To reduce stale reads, use a higher consistency level or session guarantees."
      - alert: ChinwagReadsAreUnverified
        expr: sum by (job) (rate(chinwag_reads_total{verdict="unverified",level!~"local_.*|bounded"}[5m])) / sum by (job) (rate(chinwag_reads_total{level!~"local_.*|bounded"}[5m])) > 0.05
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Staleness cannot be verified for more than 5% of reads"
          description: "Some replicas are not responding. During a network partition, these reads may be arbitrarily stale. Reads of a bucket with read-fanout nearest are unverified even without faults; exclude such buckets from this rule."
      - alert: ChinwagHintsAreOld
        expr: chinwag_hints_oldest_age_seconds > 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Hints for {{ $labels.target }} have been undelivered for more than an hour"
          description: "The node is missing writes. Restart the node, or remove it if it is permanently lost."
      - alert: ChinwagRegistersLackAVoter
        expr: chinwag_register_state_transfers_pending > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not voting on some registers"
          description: "The node has not finished copying register state from its peers. Run `chinwag cluster status` for details."
      - alert: ChinwagRecordsAreDamaged
        expr: increase(chinwag_storage_corrupt_records_total[1h]) > 0 or (chinwag_storage_corrupt_records_total > 0 unless chinwag_storage_corrupt_records_total offset 1h)
        for: 0m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has found corrupt records"
          description: "The records are repaired from other replicas automatically. Check the node's disk."
      - alert: ChinwagCertificateEnds
        expr: (chinwag_http_certificate_expiry_timestamp_seconds or chinwag_certificate_expiry_timestamp_seconds) - time() < 7 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires within a week"
          description: "Replace or remove the expiring certificate in --http-cert or, if the alert has the label channel, in --tls-cert or --tls-ca. Check the node's log for reload or renewal errors."
      - alert: ChinwagCredentialExpires
        expr: min by (job) (chinwag_credential_expiry_timestamp_seconds) - time() < 7 * 86400
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "A client credential expires within a week"
          description: "Run `chinwag auth credential list` to identify the credential. Replace the credential, and then revoke it."
