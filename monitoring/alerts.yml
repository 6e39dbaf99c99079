# Prometheus alerts for ringkeeper's metrics, which docs/monitoring.md describes. In the first alert, set the job to the
# name of your scrape job.
#
#   promtool check rules monitoring/alerts.yml && promtool test rules monitoring/alerts_test.yml
groups:
  - name: ringkeeper
    rules:
      - alert: RingkeeperDown
        # A server that has left service discovery, such as a pending pod, has no `up`.
        expr: up{job="ringkeeper"} == 0 or absent(up{job="ringkeeper"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ with $labels.instance }}{{ . }} is down or unreachable{{ else }}All servers are gone{{ end }}"
      - alert: RingkeeperServesNobody
        expr: ringkeeper_serving == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} accepts no writes"
          description: It is loading its data, or its ensemble has no leader. Its log says which.
      - alert: RingkeeperNoServerToSpare
        # Only a leader has synced_followers. The last line is for servers without ringkeeper_failures_tolerated.
        expr: >-
          (ringkeeper_failures_tolerated <= 0 and synced_followers and quorum_size > 2)
          or (synced_followers - synced_non_voting_followers + 1 <= floor(quorum_size / 2) + 1 and quorum_size > 2)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: One more server failure loses the quorum
          description: The leader, {{ $labels.instance }}, has a minimal quorum.
      - alert: RingkeeperMemberMissing
        expr: >-
          (ringkeeper_voters_in_sync < quorum_size and synced_followers)
          or synced_followers - synced_non_voting_followers + 1 < quorum_size
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A voter is not in sync with the leader, {{ $labels.instance }}
      - alert: RingkeeperUrgentProblem
        # The label `key` has the kind. The second line is for servers without ringkeeper_problems_of_kind.
        expr: >-
          ringkeeper_problems_of_kind > 0
          or (ringkeeper_problems_urgent > 0 unless ignoring (key) ringkeeper_problems_of_kind)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} reports a problem{{ with $labels.key }}: {{ . }}{{ end }}"
          description: Run ringkeeper-cli status, which names it and its remedy.
      - alert: RingkeeperBehind
        expr: ringkeeper_behind_ms > 10000
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lags behind its leader, and serves stale reads"
      - alert: RingkeeperElections
        expr: increase(looking_count[1h]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has frequent leader elections"
      - alert: RingkeeperDiskSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le) (rate(ringkeeper_log_flush_seconds_bucket[5m]))) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The disk of {{ $labels.instance }} is slow
          description: The p99 flush latency is {{ $value | humanizeDuration }}.
      - alert: RingkeeperWritesSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(ringkeeper_write_seconds_bucket[5m]))) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Writes on {{ $labels.instance }} are slow
          description: The p99 write latency is {{ $value | humanizeDuration }}.
      - alert: RingkeeperDiskFull
        # Space for two log segments (64 MiB each by default) and one snapshot. In a snapshot, each znode has 76 bytes
        # in addition to its path and data.
        expr: >-
          ringkeeper_log_dir_free_bytes < 2 * 64 * 2^20 + approximate_data_size + 76 * znode_count
          or ringkeeper_snapshot_dir_free_bytes < 2 * 64 * 2^20 + approximate_data_size + 76 * znode_count
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of disk space left"
          description: Writes stall when the disk of the log is full.
      - alert: RingkeeperSnapshotFails
        expr: increase(snapshot_error_count[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot write snapshots, and its log grows"
      - alert: RingkeeperDigestMismatch
        # It ends with the repair. The second line is for servers without ringkeeper_digest_mismatch.
        expr: >-
          ringkeeper_digest_mismatch > 0
          or (digest_mismatches_count > 0 unless ringkeeper_digest_mismatch)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has a digest mismatch with its leader"
      - alert: RingkeeperCertificateEnds
        # A short-lived certificate counts only in the last sixth of its lifetime.
        expr: >-
          ringkeeper_certificate_seconds_left < 14 * 86400
          unless ringkeeper_certificate_seconds_left >= ringkeeper_certificate_lifetime_seconds / 6
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: Replace its file. The server reloads it without a restart.
      - alert: RingkeeperMemoryShort
        expr: rate(ringkeeper_log_major_faults[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has major page faults, and may be swapping"
      - alert: RingkeeperConnectionsRefused
        expr: increase(connection_rejected[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses clients: maxClientCnxns, maxCnxns, or open files"
