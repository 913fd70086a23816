# Cases for `promtool test rules`. Each asks for all alerts that fire, so one that fires wrongly fails it, too.
# Node a is in trouble. Node b is close to it, and must cause no alert.
rule_files:
  - ../../../../xtask/dist/monitoring/alerts.yml
evaluation_interval: 1m

tests:
  - name: a short election is no alert, and a long one is
    interval: 1m
    input_series:
      - {series: 'up{job="raft", instance="a"}', values: 1x10}
      - {series: 'raft_is_leader{job="raft", instance="a"}', values: 1 0 1 1 0x6}
      - {series: 'up{job="raft-b", instance="b"}', values: 1x10}
      - {series: 'raft_is_leader{job="raft-b", instance="b"}', values: 1x10}
    promql_expr_test:
      - expr: &firing 'sum without (alertstate) (ALERTS{alertstate="firing"})'
        eval_time: 2m
        exp_samples: []
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="RaftNoLeader", severity="critical", job="raft"}', value: 1}

  - name: all nodes are down, and so is another job
    interval: 1m
    input_series:
      - {series: 'up{job="raft", instance="a"}', values: 0x5}
      - {series: 'up{job="web", instance="b"}', values: 0x5}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="RaftNoLeader", severity="critical", job="raft"}', value: 1}
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="RaftNoLeader", severity="critical", job="raft"}', value: 1}
          - {labels: '{alertname="RaftNodeDown", severity="warning", job="raft", instance="a"}', value: 1}

  - name: two leaders in one job
    interval: 1m
    input_series:
      - {series: 'raft_is_leader{job="raft", instance="a"}', values: 1x5}
      - {series: 'raft_is_leader{job="raft", instance="b"}', values: 1 0 1x3}
      - {series: 'raft_is_leader{job="raft-c", instance="c"}', values: 1x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 1m, exp_samples: []}
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="RaftSeveralLeaders", severity="critical", job="raft"}', value: 1}

  - name: digests differ
    interval: 1m
    input_series:
      - {series: 'raft_digest_differing_peers{job="raft", instance="a"}', values: 0 2}
    promql_expr_test:
      - {expr: *firing, eval_time: 0m, exp_samples: []}
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="RaftReplicasDiffer", severity="critical", job="raft", instance="a"}', value: 1}

  - name: a disk hangs, one is busy and one is idle
    interval: 1m
    input_series:
      - {series: 'raft_last_index{job="raft", instance="a"}', values: 9x5}
      - {series: 'raft_durable_index{job="raft", instance="a"}', values: 8x5}
      - {series: 'raft_last_index{job="raft", instance="b"}', values: 9+9x5}
      - {series: 'raft_durable_index{job="raft", instance="b"}', values: 8+9x5}
      - {series: 'raft_last_index{job="raft", instance="c"}', values: 9x5}
      - {series: 'raft_durable_index{job="raft", instance="c"}', values: 9x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 0m, exp_samples: []}
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="RaftDiskHangs", severity="critical", job="raft", instance="a"}', value: 1}

  - name: a disk fills up
    interval: 1m
    input_series:
      - {series: 'raft_disk_free_bytes{job="raft", instance="a"}', values: 2048x5 1500x5}
      - {series: 'raft_disk_reserved_bytes{job="raft", instance="a"}', values: 1500x11}
      - {series: 'raft_disk_free_bytes{job="raft", instance="b"}', values: 3000x11}
      - {series: 'raft_disk_reserved_bytes{job="raft", instance="b"}', values: 1500x11}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="RaftDiskNearlyFull", severity="warning", job="raft", instance="a"}', value: 1}
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="RaftDiskNearlyFull", severity="warning", job="raft", instance="a"}', value: 1}
          - {labels: '{alertname="RaftDiskFull", severity="critical", job="raft", instance="a"}', value: 1}
    alert_rule_test:
      - alertname: RaftDiskNearlyFull
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: warning, job: raft, instance: a}
            exp_annotations:
              summary: a has only 2kiB of free space.
              description: >-
                A node has less than twice its reserve, and compacts its log every second to gain space. The log also
                grows while a member is down. Free space as in docs/server/space.md, before puts are refused.

  - name: a node is not ready
    interval: 1m
    input_series:
      - {series: 'raft_ready{job="raft", instance="a"}', values: 0x5}
      - {series: 'raft_ready{job="raft", instance="b"}', values: 0 0 0 1 0 0}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="RaftNodeNotReady", severity="warning", job="raft", instance="a"}', value: 1}

  - name: elections follow each other
    interval: 1m
    input_series:
      - {series: 'raft_term{job="raft", instance="a"}', values: 1+1x6 7x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 5m, exp_samples: []}
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="RaftFrequentElections", severity="warning", job="raft"}', value: 1}
      - {expr: *firing, eval_time: 20m, exp_samples: []}

  - name: a follower stays behind
    interval: 1m
    input_series:
      - {series: 'raft_follower_missing_entries{job="raft", instance="a", node="2"}', values: 10001x10}
      - {series: 'raft_follower_missing_entries{job="raft", instance="a", node="3"}', values: 10000x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="RaftFollowerBehind", severity="warning", job="raft", instance="a", node="2"}', value: 1}

  - name: 2 % of the syncs are slow, or 0.5 %
    interval: 1m
    input_series:
      - {series: 'raft_log_sync_seconds_bucket{job="raft", instance="a", le="0.1"}', values: 0+980x15}
      - {series: 'raft_log_sync_seconds_bucket{job="raft", instance="a", le="1.0"}', values: 0+1000x15}
      - {series: 'raft_log_sync_seconds_bucket{job="raft", instance="a", le="+Inf"}', values: 0+1000x15}
      - {series: 'raft_log_sync_seconds_bucket{job="raft", instance="b", le="0.1"}', values: 0+995x15}
      - {series: 'raft_log_sync_seconds_bucket{job="raft", instance="b", le="1.0"}', values: 0+1000x15}
      - {series: 'raft_log_sync_seconds_bucket{job="raft", instance="b", le="+Inf"}', values: 0+1000x15}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="RaftDiskSlow", severity="warning", job="raft", instance="a"}', value: 1}

  - name: 2 % of the commits are slow, or 0.5 %
    interval: 1m
    input_series:
      - {series: 'raft_commit_seconds_bucket{job="raft", instance="a", le="0.25"}', values: 0+980x15}
      - {series: 'raft_commit_seconds_bucket{job="raft", instance="a", le="1.0"}', values: 0+1000x15}
      - {series: 'raft_commit_seconds_bucket{job="raft", instance="a", le="+Inf"}', values: 0+1000x15}
      - {series: 'raft_commit_seconds_bucket{job="raft-b", instance="b", le="0.25"}', values: 0+995x15}
      - {series: 'raft_commit_seconds_bucket{job="raft-b", instance="b", le="1.0"}', values: 0+1000x15}
      - {series: 'raft_commit_seconds_bucket{job="raft-b", instance="b", le="+Inf"}', values: 0+1000x15}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="RaftWritesSlow", severity="warning", job="raft"}', value: 1}

  - name: a certificate has 14 days and 90 seconds left
    interval: 1m
    input_series:
      - {series: 'raft_certificate_expiry_timestamp_seconds{job="raft", instance="a"}', values: 1209690x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 1m, exp_samples: []}
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="RaftCertificateExpires", severity="warning", job="raft", instance="a"}', value: 1}

  - name: only the certificate of the etcd port expires
    interval: 1m
    input_series:
      - {series: 'raft_certificate_expiry_timestamp_seconds{job="raft", instance="a"}', values: 99999999x5}
      - {series: 'raft_etcd_certificate_expiry_timestamp_seconds{job="raft", instance="a"}', values: 1209690x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 1m, exp_samples: []}
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="RaftCertificateExpires", severity="warning", job="raft", instance="a"}', value: 1}

  - name: only the authority expires
    interval: 1m
    input_series:
      - {series: 'raft_certificate_expiry_timestamp_seconds{job="raft", instance="a"}', values: 99999999x5}
      - {series: 'raft_authority_expiry_timestamp_seconds{job="raft", instance="a"}', values: 1209690x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 1m, exp_samples: []}
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="RaftCertificateExpires", severity="warning", job="raft", instance="a"}', value: 1}

  - name: one clock is ahead, one is behind, one is nearly right, and one is set right in time
    interval: 1m
    input_series:
      - {series: 'raft_agreed_time_offset_seconds{job="raft", instance="a"}', values: -86400x8}
      - {series: 'raft_agreed_time_offset_seconds{job="raft", instance="b"}', values: 0.9x8}
      - {series: 'raft_agreed_time_offset_seconds{job="raft", instance="c"}', values: 1.5x8}
      - {series: 'raft_agreed_time_offset_seconds{job="raft", instance="d"}', values: 60x3 0x4}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="RaftClockDiffers", severity="warning", job="raft", instance="a"}', value: 1}
          - {labels: '{alertname="RaftClockDiffers", severity="warning", job="raft", instance="c"}', value: 1}

  - name: space runs out in five hours, and elsewhere in two days
    interval: 1m
    input_series:
      - {series: 'raft_space_left_bytes{job="raft", instance="a"}', values: 3000-10x50}
      - {series: 'raft_space_left_bytes{job="raft", instance="b"}', values: 3000-1x50}
    promql_expr_test:
      - {expr: *firing, eval_time: 44m, exp_samples: []}
      - expr: *firing
        eval_time: 45m
        exp_samples:
          - {labels: '{alertname="RaftDiskFillsUp", severity="warning", job="raft", instance="a"}', value: 1}

  - name: the quota is reached on a disk with free space
    interval: 1m
    input_series:
      - {series: 'raft_space_left_bytes{job="raft", instance="a"}', values: 0x2}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="RaftDiskFull", severity="critical", job="raft", instance="a"}', value: 1}

  - name: one of three voters is away, in another cluster only for a restart, and a third has one voter
    interval: 1m
    input_series:
      - {series: 'raft_tolerated_failures{job="raft", instance="a"}', values: 1 0x7}
      - {series: 'raft_voters{job="raft", instance="a"}', values: 3x8}
      - {series: 'raft_tolerated_failures{job="raft-b", instance="b"}', values: 1 0 0 1x5}
      - {series: 'raft_voters{job="raft-b", instance="b"}', values: 3x8}
      - {series: 'raft_tolerated_failures{job="raft-c", instance="c"}', values: 0x8}
      - {series: 'raft_voters{job="raft-c", instance="c"}', values: 1x8}
    promql_expr_test:
      - {expr: *firing, eval_time: 5m, exp_samples: []}
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="RaftNoFailureTolerated", severity="warning", job="raft"}', value: 1}
