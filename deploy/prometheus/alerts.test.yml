# Tests of the alerting rules: `promtool test rules alerts.test.yml`. Each job is one case.
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'chinwag_ring_members_unreachable{job="a member was shut down"}', values: 1+0x70 }
      - { series: 'chinwag_links{job="a link is cut",state="failing"}', values: 1+0x70 }
      - { series: 'chinwag_http_connections{job="the only node is down"}', values: 1 stale }
      - { series: 'up{job="the only node is down"}', values: 1 0+0x70 }
      - { series: 'chinwag_http_connections{job="all targets have disappeared"}', values: 1 stale }
      - { series: 'up{job="all targets have disappeared"}', values: 1 stale }
      - { series: 'chinwag_ready{job="a node is not ready"}', values: 0+0x70 }
      - { series: 'chinwag_storage_writable{job="a disk is full"}', values: 0+0x70 }
      - { series: 'chinwag_http_connections_rejected_total{job="only Redis clients are rejected"}', values: 0+0x70 }
      - { series: 'chinwag_resp_connections_rejected_total{job="only Redis clients are rejected"}', values: 0+1x70 }
      - { series: 'chinwag_http_requests_total{job="a gateway cannot reach the cluster",code="503"}', values: 0+1x70 }
      - { series: 'chinwag_requests_total{job="session reads fail",outcome="dependency_lost"}', values: 0+1x70 }
      - { series: 'chinwag_secret_fingerprint{job="secrets differ",instance="a"}', values: 1+0x70 }
      - { series: 'chinwag_secret_fingerprint{job="secrets differ",instance="b"}', values: 2+0x70 }
      - { series: 'chinwag_clock_offset_seconds{job="a clock is wrong"}', values: 5+0x70 }
      - { series: 'chinwag_ring_partitions_outgoing{job="a handoff is stalled"}', values: 3+0x70 }
      - { series: 'chinwag_storage_corrupt_records_total{job="corruption is found before the first scrape"}', values: _x60 2+0x10 }
      - { series: 'chinwag_http_certificate_expiry_timestamp_seconds{job="only the QUIC certificate expires"}', values: 9000000+0x70 }
      - { series: 'chinwag_certificate_expiry_timestamp_seconds{job="only the QUIC certificate expires",channel="data"}', values: 9000+0x70 }
      - { series: 'chinwag_credential_expiry_timestamp_seconds{job="a credential expires"}', values: 9000+0x70 }
      - { series: 'up{job="a removed node is down"}', values: 1+0x70 }
      - { series: 'chinwag_http_connections{job="a removed node is down"}', values: 1+0x70 }
      - { series: 'chinwag_membership_members{job="a removed node is down",state="down"}', values: 1+0x70 }
      - { series: 'chinwag_secret_fingerprint{job="a removed node is down"}', values: 1+0x70 }
      - { series: 'up{job="another program is down"}', values: 0+0x70 }
      - { series: 'chinwag_reads_total{job="a replica is slow",level="one",verdict="fresh"}', values: 0+94x70 }
      - { series: 'chinwag_reads_total{job="a replica is slow",level="one",verdict="stale"}', values: 0+6x70 }
      - { series: 'chinwag_reads_total{job="a key is hot",level="one",verdict="undecided"}', values: 0+96x70 }
      - { series: 'chinwag_reads_total{job="a key is hot",level="one",verdict="stale"}', values: 0+4x70 }
      - { series: 'chinwag_reads_total{job="a replica is silent",level="one",verdict="unverified"}', values: 0+1x70 }
      - { series: 'chinwag_reads_total{job="reads are bounded",level="bounded",verdict="unverified"}', values: 0+1x70 }
    promql_expr_test:
      - expr: count by (job, alertname) (ALERTS{alertstate="firing"})
        eval_time: 65m
        exp_samples:
          - { labels: '{job="a replica is slow",alertname="ChinwagReadsAreStale"}', value: 1 }
          - { labels: '{job="a replica is silent",alertname="ChinwagReadsAreUnverified"}', value: 1 }
          - { labels: '{job="a member was shut down",alertname="ChinwagMemberDown"}', value: 1 }
          - { labels: '{job="a link is cut",alertname="ChinwagLinkIsFailing"}', value: 1 }
          - { labels: '{job="the only node is down",alertname="ChinwagMetricsAreMissing"}', value: 1 }
          - { labels: '{job="all targets have disappeared",alertname="ChinwagMetricsAreMissing"}', value: 1 }
          - { labels: '{job="a node is not ready",alertname="ChinwagNodeIsNotReady"}', value: 1 }
          - { labels: '{job="a disk is full",alertname="ChinwagStoreRejectsWrites"}', value: 1 }
          - { labels: '{job="only Redis clients are rejected",alertname="ChinwagClientsAreRejected"}', value: 1 }
          - { labels: '{job="a gateway cannot reach the cluster",alertname="ChinwagGatewayRequestsFail"}', value: 1 }
          - { labels: '{job="session reads fail",alertname="ChinwagRequestsFail"}', value: 1 }
          - { labels: '{job="secrets differ",alertname="ChinwagSecretsDiffer"}', value: 1 }
          - { labels: '{job="a clock is wrong",alertname="ChinwagClockIsWrong"}', value: 1 }
          - { labels: '{job="a handoff is stalled",alertname="ChinwagRebalanceIsStalled"}', value: 1 }
          - { labels: '{job="corruption is found before the first scrape",alertname="ChinwagRecordsAreDamaged"}', value: 1 }
          - { labels: '{job="only the QUIC certificate expires",alertname="ChinwagCertificateEnds"}', value: 1 }
          - { labels: '{job="a credential expires",alertname="ChinwagCredentialExpires"}', value: 1 }
