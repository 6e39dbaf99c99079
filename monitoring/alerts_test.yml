# Tests of alerts.yml. Run them with: promtool test rules monitoring/alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: an ensemble of three loses one follower, then its leader
    interval: 1m
    input_series:
      - {series: 'up{job="ringkeeper", instance="a"}', values: "1x20 0x10"}
      - {series: 'ringkeeper_serving{job="ringkeeper", instance="a"}', values: "1x20 _x10"}
      - {series: 'ringkeeper_serving{job="ringkeeper", instance="b"}', values: "1x20 0x10"}
      - {series: 'quorum_size{job="ringkeeper", instance="a"}', values: "3x20 _x10"}
      - {series: 'synced_followers{job="ringkeeper", instance="a"}', values: "2x5 1x15 _x10"}
      - {series: 'synced_non_voting_followers{job="ringkeeper", instance="a"}', values: "0x20 _x10"}
    alert_rule_test:
      - {eval_time: 5m, alertname: RingkeeperNoServerToSpare}
      - eval_time: 9m
        alertname: RingkeeperNoServerToSpare
        exp_alerts:
          - exp_labels: {severity: critical, job: ringkeeper, instance: a}
            exp_annotations:
              summary: One more server failure loses the quorum
              description: The leader, a, has a minimal quorum.
      - eval_time: 18m
        alertname: RingkeeperMemberMissing
        exp_alerts:
          - exp_labels: {severity: warning, job: ringkeeper, instance: a}
            exp_annotations: {summary: "A voter is not in sync with the leader, a"}
      - {eval_time: 20m, alertname: RingkeeperDown}
      - eval_time: 23m
        alertname: RingkeeperDown
        exp_alerts:
          - exp_labels: {severity: critical, job: ringkeeper, instance: a}
            exp_annotations: {summary: a is down or unreachable}
      - eval_time: 23m
        alertname: RingkeeperServesNobody
        exp_alerts:
          - exp_labels: {severity: critical, job: ringkeeper, instance: b}
            exp_annotations:
              summary: b accepts no writes
              description: It is loading its data, or its ensemble has no leader. Its log says which.

  - name: the last server leaves service discovery
    interval: 1m
    input_series:
      - {series: 'up{job="ringkeeper", instance="a"}', values: "1x10 stale"}
      - {series: 'up{job="other", instance="b"}', values: "1x20"}
    alert_rule_test:
      - {eval_time: 10m, alertname: RingkeeperDown}
      - eval_time: 13m
        alertname: RingkeeperDown
        exp_alerts:
          - exp_labels: {severity: critical, job: ringkeeper}
            exp_annotations: {summary: All servers are gone}

  - name: a follower is connected, but its disk is full
    interval: 1m
    input_series:
      - {series: 'quorum_size{instance="a"}', values: "3x20"}
      - {series: 'synced_followers{instance="a"}', values: "2x20"}
      - {series: 'synced_non_voting_followers{instance="a"}', values: "0x20"}
      - {series: 'ringkeeper_failures_tolerated{instance="a"}', values: "1x5 0x15"}
      - {series: 'ringkeeper_problems_urgent{instance="a"}', values: "0x5 1x15"}
    alert_rule_test:
      - {eval_time: 5m, alertname: RingkeeperNoServerToSpare}
      - eval_time: 9m
        alertname: RingkeeperNoServerToSpare
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: One more server failure loses the quorum
              description: The leader, a, has a minimal quorum.
      - eval_time: 9m
        alertname: RingkeeperUrgentProblem
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: a reports a problem
              description: Run ringkeeper-cli status, which names it and its remedy.

  - name: a crash loop pages once, under its kind, until it is over
    interval: 1m
    input_series:
      - {series: 'ringkeeper_problems_urgent{instance="a"}', values: "0x5 1x5 0x5"}
      - {series: 'ringkeeper_problems_of_kind{instance="a", key="crash_loop"}', values: "0x5 1x5 0x5"}
      - {series: 'ringkeeper_problems_of_kind{instance="a", key="clock_skew"}', values: "0x17"}
    alert_rule_test:
      - {eval_time: 5m, alertname: RingkeeperUrgentProblem}
      - eval_time: 7m
        alertname: RingkeeperUrgentProblem
        exp_alerts:
          - exp_labels: {severity: critical, instance: a, key: crash_loop}
            exp_annotations:
              summary: "a reports a problem: crash_loop"
              description: Run ringkeeper-cli status, which names it and its remedy.
      - {eval_time: 12m, alertname: RingkeeperUrgentProblem}

  - name: a digest mismatch pages until it is repaired
    interval: 1m
    input_series:
      - {series: 'digest_mismatches_count{instance="a"}', values: "40x10"}
      - {series: 'ringkeeper_digest_mismatch{instance="a"}', values: "1x4 0x5"}
    alert_rule_test:
      - eval_time: 3m
        alertname: RingkeeperDigestMismatch
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations: {summary: a has a digest mismatch with its leader}
      - {eval_time: 6m, alertname: RingkeeperDigestMismatch}

  - name: a certificate for one day counts only in its last hours
    interval: 1m
    input_series:
      - {series: 'ringkeeper_certificate_seconds_left{instance="a"}', values: "86400x4 28800x4 10800x4"}
      - {series: 'ringkeeper_certificate_lifetime_seconds{instance="a"}', values: "86400x14"}
    alert_rule_test:
      - {eval_time: 2m, alertname: RingkeeperCertificateEnds}
      - {eval_time: 7m, alertname: RingkeeperCertificateEnds}
      - eval_time: 12m
        alertname: RingkeeperCertificateEnds
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: A certificate of a expires in 3h 0m 0s
              description: Replace its file. The server reloads it without a restart.

  - name: after a month of fast flushes the disk gets slow
    interval: 1m
    input_series:
      - {series: 'ringkeeper_log_flush_seconds_bucket{instance="a", le="0.005"}', values: "100000000+6000x10 100060000x20"}
      - {series: 'ringkeeper_log_flush_seconds_bucket{instance="a", le="0.05"}', values: "100000000+6000x10 100060000x20"}
      - {series: 'ringkeeper_log_flush_seconds_bucket{instance="a", le="0.2"}', values: "100000000+6000x10 100060000+600x20"}
      - {series: 'ringkeeper_log_flush_seconds_bucket{instance="a", le="+Inf"}', values: "100000000+6000x10 100060000+600x20"}
    alert_rule_test:
      - {eval_time: 10m, alertname: RingkeeperDiskSlow}
      - eval_time: 25m
        alertname: RingkeeperDiskSlow
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: The disk of a is slow
              description: The p99 flush latency is 198.5ms.

  - name: clients wait
    interval: 1m
    input_series:
      - {series: 'ringkeeper_write_seconds_bucket{instance="a", le="0.5"}', values: "0x20"}
      - {series: 'ringkeeper_write_seconds_bucket{instance="a", le="1"}', values: "0+60x20"}
      - {series: 'ringkeeper_write_seconds_bucket{instance="a", le="+Inf"}', values: "0+60x20"}
      - {series: 'connection_rejected{instance="a"}', values: "0x10 5x10"}
    alert_rule_test:
      - eval_time: 12m
        alertname: RingkeeperWritesSlow
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: Writes on a are slow
              description: The p99 write latency is 995ms.
      - {eval_time: 9m, alertname: RingkeeperConnectionsRefused}
      - eval_time: 12m
        alertname: RingkeeperConnectionsRefused
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a refuses clients: maxClientCnxns, maxCnxns, or open files"}

  - name: figures that should stay as they are
    interval: 1m
    input_series:
      - {series: 'ringkeeper_log_dir_free_bytes{instance="a"}', values: "5e9x10 5e8x20"}
      - {series: 'ringkeeper_snapshot_dir_free_bytes{instance="a"}', values: "5e9x30"}
      - {series: 'approximate_data_size{instance="a"}', values: "3e8x30"}
      - {series: 'znode_count{instance="a"}', values: "1e6x30"}
      - {series: 'ringkeeper_log_dir_free_bytes{instance="small"}', values: "5e8x30"}
      - {series: 'ringkeeper_snapshot_dir_free_bytes{instance="small"}', values: "5e8x30"}
      - {series: 'approximate_data_size{instance="small"}', values: "3e6x30"}
      - {series: 'znode_count{instance="small"}', values: "1e4x30"}
      - {series: 'ringkeeper_certificate_seconds_left{instance="a"}', values: "2592000x10 86400x20"}
      - {series: 'ringkeeper_behind_ms{instance="a"}', values: "400x10 60000x20"}
      - {series: 'snapshot_error_count{instance="a"}', values: "0x10 1x20"}
      - {series: 'digest_mismatches_count{instance="a"}', values: "0x10 1x20"}
      - {series: 'ringkeeper_log_major_faults{instance="a"}', values: "0x10 0+9x20"}
      - {series: 'looking_count{instance="a"}', values: "1x10 2+1x20"}
    alert_rule_test:
      - {eval_time: 10m, alertname: RingkeeperDiskFull}
      - {eval_time: 10m, alertname: RingkeeperSnapshotFails}
      - {eval_time: 10m, alertname: RingkeeperDigestMismatch}
      - {eval_time: 10m, alertname: RingkeeperMemoryShort}
      - {eval_time: 10m, alertname: RingkeeperElections}
      - eval_time: 30m
        alertname: RingkeeperDiskFull
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: a has 476.8MiB of disk space left
              description: Writes stall when the disk of the log is full.
      - eval_time: 30m
        alertname: RingkeeperSnapshotFails
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a cannot write snapshots, and its log grows"}
      - eval_time: 30m
        alertname: RingkeeperDigestMismatch
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations: {summary: a has a digest mismatch with its leader}
      - eval_time: 30m
        alertname: RingkeeperMemoryShort
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a has major page faults, and may be swapping"}
      - {eval_time: 10m, alertname: RingkeeperBehind}
      - {eval_time: 10m, alertname: RingkeeperCertificateEnds}
      - eval_time: 30m
        alertname: RingkeeperCertificateEnds
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: A certificate of a expires in 1d 0h 0m 0s
              description: Replace its file. The server reloads it without a restart.
      - eval_time: 30m
        alertname: RingkeeperBehind
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: "a lags behind its leader, and serves stale reads"}
      - eval_time: 30m
        alertname: RingkeeperElections
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations: {summary: a has frequent leader elections}
