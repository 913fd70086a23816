# Like minutes.yml, for the alerts that take hours. To evaluate the rules for each minute of those would be slow.
rule_files:
  - ../../../../xtask/dist/monitoring/alerts.yml
evaluation_interval: 30m

tests:
  - name: a node is not compared
    interval: 1m
    input_series:
      - {series: 'raft_digest_uncompared_peers{job="raft", instance="a"}', values: 1x360}
      - {series: 'raft_digest_uncompared_peers{job="raft", instance="b"}', values: 1x300 0x60}
    promql_expr_test:
      - expr: &firing 'sum without (alertstate) (ALERTS{alertstate="firing"})'
        eval_time: 5h
        exp_samples: []
      - expr: *firing
        eval_time: 6h
        exp_samples:
          - {labels: '{alertname="RaftReplicasNotCompared", severity="warning", job="raft", instance="a"}', value: 1}

  - name: a scrub never reads, and one rests for a day
    interval: 1h
    input_series:
      - {series: 'raft_scrub_read_bytes_total{job="raft", instance="a"}', values: 0x50}
      - {series: 'raft_scrub_read_bytes_total{job="raft", instance="b"}', values: 5x24 9x25}
    promql_expr_test:
      - {expr: *firing, eval_time: 47h, exp_samples: []}
      - expr: *firing
        eval_time: 48h
        exp_samples:
          - {labels: '{alertname="RaftScrubStalled", severity="warning", job="raft", instance="a"}', value: 1}

  - name: a repair is slow, and is pointed out for a day
    interval: 5m
    input_series:
      - {series: 'raft_repair_running{job="raft", instance="a"}', values: 1x8 0x300}
      - {series: 'raft_repair_finished_timestamp_seconds{job="raft", instance="a"}', values: 0x8 2700x300}
    promql_expr_test:
      - {expr: *firing, eval_time: 29m, exp_samples: []}
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="RaftRepairSlow", severity="warning", job="raft", instance="a"}', value: 1}
      - expr: *firing
        eval_time: 1h
        exp_samples:
          - {labels: '{alertname="RaftNodeRepaired", severity="warning", job="raft", instance="a"}', value: 1}
      - expr: *firing
        eval_time: 24h
        exp_samples:
          - {labels: '{alertname="RaftNodeRepaired", severity="warning", job="raft", instance="a"}', value: 1}
      - {expr: *firing, eval_time: 25h, exp_samples: []}

  - name: one cluster never has a backup, and another has one from a node that is then restarted
    interval: 1h
    input_series:
      - {series: 'raft_backup_timestamp_seconds{job="raft", instance="a"}', values: 0x40}
      - {series: 'raft_backup_timestamp_seconds{job="raft-b", instance="b"}', values: 0x9 36000 0x30}
      - {series: 'raft_backup_timestamp_seconds{job="raft-b", instance="c"}', values: 0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 25h, exp_samples: []}
      - expr: *firing
        eval_time: 35h
        exp_samples:
          - {labels: '{alertname="RaftBackupOld", severity="warning", job="raft"}', value: 1}
      - expr: *firing
        eval_time: 37h
        exp_samples:
          - {labels: '{alertname="RaftBackupOld", severity="warning", job="raft"}', value: 1}
          - {labels: '{alertname="RaftBackupOld", severity="warning", job="raft-b"}', value: 1}
