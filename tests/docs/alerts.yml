# Cases for `promtool test rules`. Each lists all alerts that are firing at one moment.
rule_files: [../../docs/prometheus-alerts.yml]
evaluation_interval: 15s
tests:
  - name: a healthy cluster
    interval: 15s
    input_series:
      - { series: 'up{job="kvorum", instance="a"}', values: 1x80 }
      - { series: 'kvorum_has_leader{job="kvorum", instance="a"}', values: 1x80 }
    promql_expr_test:
      - expr: &firing group by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []

  - name: one node is down
    interval: 15s
    input_series:
      - { series: 'up{job="kvorum", instance="a"}', values: 1x80 }
      - { series: 'kvorum_has_leader{job="kvorum", instance="a"}', values: 1x80 }
      - { series: 'up{job="kvorum", instance="b"}', values: 1x3 0x76 }
      - { series: 'kvorum_has_leader{job="kvorum", instance="b"}', values: 1x3 stale }
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="KvorumNodeDown", severity="warning"}', value: 1 }

  - name: a standby is behind
    interval: 15s
    input_series:
      - { series: 'up{job="kvorum", instance="a"}', values: 1x80 }
      - { series: 'kvorum_has_leader{job="kvorum", instance="a"}', values: 1x80 }
      - { series: 'kvorum_data_age_seconds{job="kvorum", instance="a"}', values: 0+15x80 }
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="KvorumReplicaBehind", severity="warning"}', value: 1 }

  - name: one node has a full disk
    interval: 15s
    input_series:
      - { series: 'up{job="kvorum", instance="a"}', values: 1x80 }
      - { series: 'kvorum_has_leader{job="kvorum", instance="a"}', values: 1x80 }
      - { series: 'kvorum_condition{job="kvorum", instance="a", condition="log_disk_full"}', values: 0x3 1x76 }
      - { series: 'kvorum_condition{job="kvorum", instance="a", condition="behind"}', values: 0x80 }
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="KvorumCondition", severity="warning"}', value: 1 }

  - name: all nodes are down
    interval: 15s
    input_series:
      - { series: 'up{job="kvorum", instance="a"}', values: 1x3 0x76 }
      - { series: 'kvorum_has_leader{job="kvorum", instance="a"}', values: 1x3 stale }
      - { series: 'up{job="kvorum", instance="b"}', values: 1x3 0x76 }
      - { series: 'kvorum_has_leader{job="kvorum", instance="b"}', values: 1x3 stale }
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="KvorumClusterDown", severity="critical"}', value: 1 }
          - { labels: '{alertname="KvorumNodeDown", severity="warning"}', value: 1 }

  - name: service discovery has dropped all nodes
    interval: 15s
    input_series:
      - { series: 'up{job="kvorum", instance="a"}', values: 1x3 stale }
      - { series: 'kvorum_has_leader{job="kvorum", instance="a"}', values: 1x3 stale }
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="KvorumClusterDown", severity="critical"}', value: 1 }

  - name: one scrape fails
    interval: 15s
    input_series:
      - { series: 'up{job="kvorum", instance="a"}', values: 1x3 0 1x75 }
      - { series: 'kvorum_has_leader{job="kvorum", instance="a"}', values: 1x3 stale 1x75 }
    promql_expr_test:
      - expr: *firing
        eval_time: 75s
        exp_samples: []

  - name: the majority is down
    interval: 15s
    input_series:
      - { series: 'up{job="kvorum", instance="a"}', values: 1x80 }
      - { series: 'kvorum_has_leader{job="kvorum", instance="a"}', values: 1x3 0x76 }
      - { series: 'up{job="kvorum", instance="b"}', values: 1x3 0x76 }
      - { series: 'kvorum_has_leader{job="kvorum", instance="b"}', values: 1x3 stale }
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="KvorumNoLeader", severity="critical"}', value: 1 }
          - { labels: '{alertname="KvorumNodeDown", severity="warning"}', value: 1 }

  - name: no node finishes starting
    interval: 15s
    input_series:
      - { series: 'up{job="kvorum", instance="a"}', values: 1x80 }
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="KvorumNoLeader", severity="critical"}', value: 1 }

  - name: an event loop and a disk hang
    interval: 15s
    input_series:
      - { series: 'up{job="kvorum", instance="a"}', values: 1x80 }
      - { series: 'kvorum_has_leader{job="kvorum", instance="a"}', values: 1x80 }
      - { series: 'kvorum_loop_silent_seconds{job="kvorum", instance="b"}', values: 0+15x80 }
      - { series: 'kvorum_log_write_pending_seconds{job="kvorum", instance="a"}', values: 0+15x80 }
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="KvorumLoopStuck", severity="critical"}', value: 1 }
          - { labels: '{alertname="KvorumDiskStuck", severity="critical"}', value: 1 }

  - name: memory and disk are almost full
    interval: 15s
    input_series:
      - { series: 'up{job="kvorum", instance="a"}', values: 1x80 }
      - { series: 'kvorum_has_leader{job="kvorum", instance="a"}', values: 1x80 }
      - { series: 'kvorum_memory_bytes{job="kvorum", instance="a", kind="keys"}', values: 95x80 }
      - { series: 'kvorum_memory_max_bytes{job="kvorum", instance="a"}', values: 100x80 }
      - { series: 'kvorum_disk_free_bytes{job="kvorum", instance="a"}', values: 5x80 }
      - { series: 'kvorum_disk_size_bytes{job="kvorum", instance="a"}', values: 100x80 }
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="KvorumMemoryAlmostFull", severity="warning"}', value: 1 }
          - { labels: '{alertname="KvorumDiskAlmostFull", severity="warning"}', value: 1 }

  - name: the certificate expires tomorrow
    interval: 15s
    input_series:
      - { series: 'up{job="kvorum", instance="a"}', values: 1x80 }
      - { series: 'kvorum_has_leader{job="kvorum", instance="a"}', values: 1x80 }
      - { series: 'kvorum_certificate_expiry_timestamp_seconds{job="kvorum", instance="a"}', values: 86400x80 }
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="KvorumCertificateEnds", severity="warning"}', value: 1 }

  - name: one archive fails, one hangs and one has a gap
    interval: 15s
    input_series:
      - { series: 'up{job="kvorum", instance="a"}', values: 1x80 }
      - { series: 'kvorum_has_leader{job="kvorum", instance="a"}', values: 1x80 }
      - { series: 'kvorum_archive_failing{job="kvorum", instance="a"}', values: 1x80 }
      - { series: 'kvorum_archive_lag_seconds{job="kvorum", instance="a"}', values: 0+15x80 }
      - { series: 'kvorum_archive_failing{job="kvorum", instance="b"}', values: 0x80 }
      - { series: 'kvorum_archive_lag_seconds{job="kvorum", instance="b"}', values: 0x39 0+15x40 }
      - { series: 'kvorum_archive_gaps_total{job="kvorum", instance="c"}', values: 0x59 1x20 }
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="KvorumArchiveFails", severity="warning"}', value: 1 }
      - expr: *firing
        eval_time: 19m
        exp_samples:
          - { labels: '{alertname="KvorumArchiveFails", severity="warning"}', value: 1 }
          - { labels: '{alertname="KvorumArchiveLags", severity="warning"}', value: 1 }
          - { labels: '{alertname="KvorumArchiveGap", severity="warning"}', value: 1 }

  - name: one move waits briefly, and one is stuck
    interval: 15s
    input_series:
      - { series: 'up{job="kvorum", instance="a"}', values: 1x80 }
      - { series: 'kvorum_has_leader{job="kvorum", instance="a"}', values: 1x80 }
      - { series: 'kvorum_shard_move_waiting{job="kvorum", instance="a"}', values: 1x8 0x31 1x40 }
    promql_expr_test:
      - expr: *firing
        eval_time: 7m
        exp_samples: []
      - expr: *firing
        eval_time: 17m
        exp_samples:
          - { labels: '{alertname="KvorumMoveStuck", severity="warning"}', value: 1 }

  - name: one of two groups has no leader
    interval: 15s
    input_series:
      - { series: 'up{job="kvorum", instance="a", shard="1"}', values: 1x80 }
      - { series: 'up{job="kvorum", instance="b", shard="2"}', values: 1x80 }
      - { series: 'kvorum_has_leader{job="kvorum", instance="a", shard="1"}', values: 1x80 }
      - { series: 'kvorum_has_leader{job="kvorum", instance="b", shard="2"}', values: 0x80 }
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="KvorumNoLeader", severity="critical"}', value: 1 }

  - name: a machine with a healthy group, one without a leader, and one that is down
    interval: 15s
    input_series:
      - { series: 'up{job="kvorum", instance="a"}', values: 1x80 }
      - { series: 'kvorum_machine_member_up{job="kvorum", instance="a", group="1"}', values: 1x80 }
      - { series: 'kvorum_machine_member_up{job="kvorum", instance="a", group="2"}', values: 1x80 }
      - { series: 'kvorum_machine_member_up{job="kvorum", instance="a", group="3"}', values: 0x80 }
      - { series: 'kvorum_has_leader{job="kvorum", instance="a", group="1"}', values: 1x80 }
      - { series: 'kvorum_memory_bytes{job="kvorum", instance="a", group="1", kind="keys"}', values: 95x80 }
      - { series: 'kvorum_memory_max_bytes{job="kvorum", instance="a", group="1"}', values: 100x80 }
      - { series: 'kvorum_has_leader{job="kvorum", instance="a", group="2"}', values: 0x80 }
      - { series: 'kvorum_memory_bytes{job="kvorum", instance="a", group="2", kind="keys"}', values: 95x80 }
      - { series: 'kvorum_memory_max_bytes{job="kvorum", instance="a", group="2"}', values: 100x80 }
      - { series: 'kvorum_machine_state{job="kvorum", instance="a", machine="2", state="lost"}', values: 1x80 }
      - { series: 'kvorum_machine_placement_blocked{job="kvorum", instance="a"}', values: 1x80 }
      - { series: 'kvorum_machine_waiting{job="kvorum", instance="a"}', values: 1x80 }
    promql_expr_test:
      - expr: count by (alertname, group) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - { labels: '{alertname="KvorumNoLeader", group="2"}', value: 1 }
          - { labels: '{alertname="KvorumNoLeader", group="3"}', value: 1 }
          - { labels: '{alertname="KvorumMemberFails", group="3"}', value: 1 }
          - { labels: '{alertname="KvorumMemoryAlmostFull"}', value: 1 }
          - { labels: '{alertname="KvorumMachineLost"}', value: 1 }
          - { labels: '{alertname="KvorumMachineWaits"}', value: 1 }
          - { labels: '{alertname="KvorumPlacementBlocked"}', value: 1 }

  - name: failing Consul checks and DNS queries
    interval: 15s
    input_series:
      - { series: 'kvorum_consul_checks{job="kvorum", instance="a", status="critical"}', values: 2x80 }
      - { series: 'kvorum_consul_checks{job="kvorum", instance="b", status="critical"}', values: 2x80 }
      - { series: 'kvorum_dns_queries_total{job="kvorum", instance="a", code="SERVFAIL"}', values: 0+1x80 }
      - { series: 'kvorum_dns_queries_total{job="kvorum", instance="b", code="NXDOMAIN"}', values: 0+1x80 }
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing", alertname=~"Kvorum(Consul|Dns).*"})
        eval_time: 16m
        exp_samples:
          - { labels: '{alertname="KvorumConsulChecksCritical"}', value: 1 }
          - { labels: '{alertname="KvorumDnsFailing"}', value: 1 }

  - name: a database near its limit
    interval: 15s
    input_series:
      - { series: 'kvorum_database_bytes{job="kvorum", instance="a", database="0"}', values: 98x80 }
      - { series: 'kvorum_database_bytes{job="kvorum", instance="a", database="1"}', values: 98x80 }
      - { series: 'kvorum_database_limit_bytes{job="kvorum", instance="a", database="1"}', values: 100x80 }
    promql_expr_test:
      - expr: count by (database) (ALERTS{alertstate="firing", alertname="KvorumDatabaseAlmostFull"})
        eval_time: 6m
        exp_samples:
          - { labels: '{database="1"}', value: 1 }
