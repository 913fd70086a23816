# Alert rules for raft-node. docs/reference/alerts.md is generated from this file.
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
          description: >-
            No node that Prometheus reaches is the leader, so there are no writes and no linearizable reads. Usually a
            majority of the voters is down or cut off, and the status page of a running node names them. Start them, or
            fix the network. Only if their disks are lost for good, follow docs/server/disaster-recovery.md.

      - alert: RaftSeveralLeaders
        expr: sum by (job) (raft_is_leader) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} nodes of {{ $labels.job }} lead: they are separate clusters."
          description: >-
            Either the job lists nodes of two clusters, or there is a split brain, as when a backup was restored on each
            node. In a split brain, `raft-node status` fails too. Keep one cluster. Stop the nodes of the other, move
            their data directories aside, and add them again as in docs/server/members.md. Writes that only those nodes
            had are lost.

      - alert: RaftReplicasDiffer
        expr: raft_digest_differing_peers > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has diverged from another node. Delete nothing."
          description: >-
            Two nodes have applied different entries up to the same index. Delete nothing, and follow
            docs/server/corruption.md.

      - alert: RaftDiskHangs
        expr: raft_last_index > raft_durable_index and changes(raft_durable_index[1m]) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} does not finish a write."
          description: >-
            Entries are waiting for a node's disk, and none has reached it for two minutes. Check the kernel's log and
            the volume. If the node leads, stop it, so that another node takes over.

      - alert: RaftDiskFull
        expr: raft_disk_free_bytes <= raft_disk_reserved_bytes or raft_space_left_bytes == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no space for puts."
          description: >-
            A node's free space is down to its reserve, or its store is at the quota. Puts are refused at the leader's
            quota, or unless a majority still has twice its reserve. With history, run `raft-node history compact`
            first, because replaced and deleted values stay until a compaction. Then delete keys and compact again, add
            space, or raise the quota. See docs/server/space.md.

      - alert: RaftDiskNearlyFull
        expr: raft_disk_free_bytes < 2 * raft_disk_reserved_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has only {{ $value | humanize1024 }}B of free space."
          description: >-
            A node has less than twice its reserve, and compacts its log every second to gain space. The log also grows
            while a member is down. Free space as in docs/server/space.md, before puts are refused.

      - alert: RaftDiskFillsUp
        expr: >-
          raft_space_left_bytes > 0 and raft_space_left_bytes offset 30m
          and predict_linear(raft_space_left_bytes[1h], 12 * 3600) < 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "At the rate of the last hour, {{ $labels.instance }} has no space for puts within 12 hours."
          description: >-
            At the rate of the last hour, a node reaches its reserve or its quota within 12 hours. With history, run
            `raft-node history compact`, and set `storage.history_retention_ms`. Otherwise find out who writes, or what
            else fills the disk.

      - alert: RaftNoFailureTolerated
        expr: max by (job) (raft_tolerated_failures and raft_voters > 1) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "If one more voter of {{ $labels.job }} fails, writes stop."
          description: >-
            Only a bare quorum answers the leader, so the next failure stops all writes. The status page names the
            missing voters. Stop no node until they are back, or replaced as in docs/server/replace-disk.md. A cluster
            of two voters is always in this state, so add a third.

      - alert: RaftBackupOld
        expr: >-
          max by (job) (max_over_time(raft_backup_timestamp_seconds[26h])) < time() - 26 * 3600
          and max by (job) (max_over_time(raft_backup_timestamp_seconds[7d] offset 26h))
          and max by (job) (raft_backup_timestamp_seconds)
        labels: {severity: warning}
        annotations:
          summary: "No node of {{ $labels.job }} has sent a backup for 26 hours."
          description: >-
            For 26 hours, no node has sent a complete backup to `raft-node backup` or `etcdctl snapshot save`. Check the
            job that makes your backups. The nodes cannot tell whether the file was stored. If you back up by copying
            data directories, remove this rule. A `Replica` does not cause this alert.

      - alert: RaftNodeDown
        expr: up{job=~"raft.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is down, out of reach, or still starting."
          description: >-
            Prometheus gets no metrics from a node, which is down, out of reach, or still starting with much data. If
            the node has exited by itself, the last line of its log says why. See docs/server/troubleshooting.md.

      - alert: RaftNodeNotReady
        expr: raft_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot serve clients. Its status page says why."
          description: >-
            A node cannot serve clients. Its status page and `raft-node status` give the reason. A node that is
            receiving a large snapshot only needs time. A restart seldom helps.

      - alert: RaftFrequentElections
        expr: max by (job) (changes(raft_term[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has had {{ $value }} elections or more in 15 minutes."
          description: >-
            Writes wait during each election. Unless a rolling restart or a leadership transfer is the cause, look for
            packet loss and for machines that stall. Between distant nodes, raise the election timeout as in
            docs/server/networks.md.

      - alert: RaftFollowerBehind
        expr: raft_follower_missing_entries > 10000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Node {{ $labels.node }} of {{ $labels.job }} is behind by {{ $value | humanize }} entries."
          description: >-
            The follower in the label `node` is down, or its disk, its link or `raft.catch_up_bytes_per_second` is too
            slow for the writes. If another node fails now, writes may have to wait until this follower has caught up.

      - alert: RaftDiskSlow
        expr: histogram_quantile(0.99, rate(raft_log_sync_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "1 % of the syncs of {{ $labels.instance }} take {{ $value | humanizeDuration }} or more."
          description: >-
            More than 1 % of a node's syncs take over 100 ms. Look for other users of the disk, a limit of the volume,
            and the mount option `discard`.

      - alert: RaftWritesSlow
        expr: histogram_quantile(0.99, sum by (job, le) (rate(raft_commit_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "1 % of the commits of {{ $labels.job }} take {{ $value | humanizeDuration }} or more."
          description: >-
            More than 1 % of the writes take the leader over 250 ms. If RaftDiskSlow does not fire too, a link is slow
            or the load is too high. If the log often says `compactions are behind`, the store is throttling writes for
            RocksDB, which also slows reads and a shutdown: raise `storage.write_buffer_bytes`.

      - alert: RaftCertificateExpires
        expr: >-
          raft_certificate_expiry_timestamp_seconds - time() < 14 * 86400
          or raft_etcd_certificate_expiry_timestamp_seconds - time() < 14 * 86400
          or raft_authority_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }}, or its CA, has {{ $value | humanizeDuration }} left."
          description: >-
            A node's certificate, that of its etcd port, or the CA of either expires within 14 days, or has expired. The
            status page says which. Renew it as in docs/server/tls.md.

      - alert: RaftClockDiffers
        expr: abs(raft_agreed_time_offset_seconds) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from the agreed time by {{ $value | humanizeDuration }}."
          description: >-
            The clock of a `Replica` is more than a second off the agreed time. If the alert names a minority of the
            nodes, correct their clocks: they have not moved the time, but one more wrong clock might. If it names all
            nodes and their clocks are right, the agreed time is ahead, and timeouts take 1 % longer until the clocks
            have caught up. See docs/library/time.md.

      - alert: RaftReplicasNotCompared
        expr: raft_digest_uncompared_peers > 0
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not compared with all other nodes."
          description: >-
            A node cannot compare its digest with that of a connected member, so a divergence would go unnoticed.
            Usually one of the two has lost its digest, and has not yet adopted that of another node. A follower adopts
            its leader's. A leader adopts a follower's only while all voters are connected.

      - alert: RaftScrubStalled
        expr: increase(raft_scrub_read_bytes_total[2d]) == 0 and raft_scrub_read_bytes_total offset 2d
        labels: {severity: warning}
        annotations:
          summary: "The scrub of {{ $labels.instance }} has read nothing for two days."
          description: >-
            A node's scrub has read nothing for two days, so corruption in data that nobody reads would go unnoticed.
            Check whether `storage.scrub_bytes_per_second` is 0, or `storage.scrub_pause_ms` is two days or more. If
            that is on purpose, remove this rule.

      - alert: RaftRepairSlow
        expr: raft_repair_running == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has been under repair for half an hour."
          description: >-
            A node is being rebuilt, and does not vote meanwhile. With much data that takes long: the status page shows
            how much of the snapshot has arrived. If that amount does not grow, check that the other nodes have a
            leader, and that the disk has space for the snapshot.

      - alert: RaftNodeRepaired
        expr: time() - (raft_repair_finished_timestamp_seconds > 0) < 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} found corruption, and was rebuilt. Check its disk."
          description: >-
            Within the last day, a node found corruption and was rebuilt from the others. Its log says what was corrupt.
            Check its disk, since corruption tends to return. Once `raft-node verify` passes, delete the directory
            `set-aside-N` in the node's data directory.
