# Alert rules for raft-node. docs/monitoring.md has a paragraph for each.
#
# Give each cluster a scrape job of its own, with a name that begins with "raft".
groups:
  - name: raft-node
    rules:
      - alert: RaftNoLeader
        expr: count by (job) (up{job=~"raft.*"}) unless count by (job) (raft_is_leader == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No node of {{ $labels.job }} leads, so the cluster takes no writes."

      - alert: RaftSeveralLeaders
        expr: sum by (job) (raft_is_leader) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} nodes of {{ $labels.job }} lead: they are separate clusters."

      - alert: RaftReplicasDiffer
        expr: raft_digest_differing_peers > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has applied other entries than another node. Delete nothing."

      - alert: RaftDiskHangs
        expr: raft_last_index > raft_durable_index and changes(raft_durable_index[1m]) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} does not finish a write."

      - alert: RaftDiskFull
        expr: raft_disk_free_bytes <= raft_disk_reserved_bytes or raft_space_left_bytes == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no room for puts."

      - alert: RaftDiskNearlyFull
        expr: raft_disk_free_bytes < 2 * raft_disk_reserved_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has only {{ $value | humanize1024 }}B of free space."

      - alert: RaftDiskFillsUp
        expr: >-
          raft_space_left_bytes > 0 and raft_space_left_bytes offset 30m
          and predict_linear(raft_space_left_bytes[1h], 12 * 3600) < 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "At the rate of the last hour, {{ $labels.instance }} has no room for puts within 12 hours."

      - alert: RaftNoFailureTolerated
        expr: max by (job) (raft_tolerated_failures and raft_voters > 1) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "If one more voter of {{ $labels.job }} fails, writes stop."

      - alert: RaftBackupOld
        expr: >-
          max by (job) (max_over_time(raft_backup_timestamp_seconds[26h])) < time() - 26 * 3600
          and max by (job) (max_over_time(raft_backup_timestamp_seconds[7d] offset 26h))
          and max by (job) (raft_backup_timestamp_seconds)
        labels: {severity: warning}
        annotations:
          summary: "No node of {{ $labels.job }} has sent a backup for 26 hours."

      - alert: RaftNodeDown
        expr: up{job=~"raft.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is down, out of reach, or still starting."

      - alert: RaftNodeNotReady
        expr: raft_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot serve clients. Its status page says why."

      - alert: RaftFrequentElections
        expr: max by (job) (changes(raft_term[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has had {{ $value }} elections or more in 15 minutes."

      - alert: RaftFollowerBehind
        expr: raft_follower_missing_entries > 10000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} of {{ $labels.job }} lacks {{ $value | humanize }} entries."

      - alert: RaftDiskSlow
        expr: histogram_quantile(0.99, rate(raft_log_sync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "1 % of the syncs of {{ $labels.instance }} take {{ $value | humanizeDuration }} or more."

      - alert: RaftWritesSlow
        expr: histogram_quantile(0.99, sum by (job, le) (rate(raft_commit_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "1 % of the commits of {{ $labels.job }} take {{ $value | humanizeDuration }} or more."

      - alert: RaftCertificateExpires
        expr: >-
          raft_certificate_expiry_timestamp_seconds - time() < 14 * 86400
          or raft_etcd_certificate_expiry_timestamp_seconds - time() < 14 * 86400
          or raft_authority_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }}, or its authority, has {{ $value | humanizeDuration }} left."

      - alert: RaftClockDiffers
        expr: abs(raft_agreed_time_offset_seconds) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from the agreed time by {{ $value | humanizeDuration }}."

      - alert: RaftReplicasNotCompared
        expr: raft_digest_uncompared_peers > 0
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not compared with all other nodes."

      - alert: RaftScrubStalled
        expr: increase(raft_scrub_read_bytes_total[2d]) == 0 and raft_scrub_read_bytes_total offset 2d
        labels: {severity: warning}
        annotations:
          summary: "The scrub of {{ $labels.instance }} has read nothing for two days."

      - alert: RaftRepairSlow
        expr: raft_repair_running == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has been under repair for half an hour."

      - alert: RaftNodeRepaired
        expr: time() - (raft_repair_finished_timestamp_seconds > 0) < 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} found damage, and was rebuilt. Check its disk."
