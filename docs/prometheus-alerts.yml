# Alerts for kvorum. The summary states the problem, and the description the remedy.
# severity: critical needs action now, warning needs action today, and info needs none.
groups:
  - name: kvorum
    rules:
      # Also fires when service discovery has dropped every node, so that no series is left.
      - alert: KvorumClusterDown
        expr: absent(up{job="kvorum"} == 1)
        for: 30s
        labels: { severity: critical, job: kvorum }
        annotations:
          summary: No node of the cluster can be scraped
          description: >-
            The last log line of each node names the cause and the remedy. If the nodes are running, check
            --http-listen and the network between them and Prometheus.

      # A node that is still starting is up, but has no kvorum_has_leader.
      # In a sharded store without machines, give the scrape targets of each group their own shard label.
      - alert: KvorumNoLeader
        expr: >-
          max by (job, shard, group) (kvorum_has_leader) == 0
          or (max by (job, shard, group) (kvorum_machine_member_up) unless on (job, shard, group) kvorum_has_leader)
          or (max by (job, shard) (up{job="kvorum"}) == 1 unless max by (job, shard) (kvorum_has_leader))
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: "{{ with $labels.group }}Group {{ . }}{{ else }}The cluster{{ end }} has no leader and cannot accept writes"
          description: >-
            A majority of the voters must be running and able to reach each other on their peer ports. Start the nodes
            that are down. kvorum status --servers with all addresses shows which nodes respond.

      - alert: KvorumNodeDown
        expr: up{job="kvorum"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: >-
            Its last log lines give the cause and the remedy. The cluster stays available while a majority of the voters
            is up.

      - alert: KvorumCondition
        expr: kvorum_condition == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has the condition {{ $labels.condition }}{{ with $labels.group }} (group {{ . }}){{ end }}"
          description: >-
            kvorum status and the node's log give the cause and the remedy.

      - alert: KvorumLoopStuck
        expr: kvorum_loop_silent_seconds > 5
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is running but not serving requests{{ with $labels.group }} (group {{ . }}){{ end }}"
          description: >-
            Its event loop has been stalled for {{ $value | humanizeDuration }}. Check whether the machine is swapping
            or its disk hangs (vmstat 1, dmesg), then restart the node.

      - alert: KvorumMemberAway
        expr: kvorum_member_connected == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.member }} is unreachable from the leader{{ with $labels.group }} (group {{ . }}){{ end }}"
          description: >-
            Restart the node, or check the network between the peer ports. If the node is permanently lost, replace it
            with kvorum member remove and kvorum member add, or its machine with kvorum machine replace.

      - alert: KvorumMemberLags
        expr: kvorum_member_lag_entries > 100000 and kvorum_member_connected == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.member }} lags by {{ $value | humanize }} entries{{ with $labels.group }} (group {{ . }}){{ end }}"
          description: >-
            It cannot become the leader until it catches up. Compare its disk (kvorum_log_sync_duration_seconds) and its
            network with the leader's.

      - alert: KvorumReplicaBehind
        expr: kvorum_data_age_seconds > 30
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is {{ $value | humanizeDuration }} behind{{ with $labels.group }} (group {{ . }}){{ end }}"
          description: >-
            If it is a standby, a disaster would lose the writes of that time. Check its disk, and its network to the
            leader. It catches up by itself.

      - alert: KvorumElections
        expr: max by (job, group) (increase(kvorum_term[15m])) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanize }} elections in 15 minutes{{ with $labels.group }} (group {{ . }}){{ end }}"
          description: >-
            The leader changes repeatedly. The usual causes are CPU starvation and packet loss; the node logs give the
            reason for each election. On slow links, raise --heartbeat-ms and --election-timeout-ms.

      - alert: KvorumWritesSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, shard_group, le)
          (rate(kvorum_request_duration_seconds_bucket{group="write"}[5m]))) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The p99 write latency is {{ $value | humanizeDuration }}{{ with $labels.shard_group }} (group {{ . }}){{ end }}"
          description: >-
            Check whether the disks are slow (kvorum_log_sync_duration_seconds) or the leader's event loop is saturated
            (rate of kvorum_turn_duration_seconds_sum near 1).

      - alert: KvorumRequestsRefused
        expr: >-
          sum by (instance, reason) (rate(kvorum_requests_refused_total{reason=~"memory_limit|disk_full|busy|quorum_timeout"}[5m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is rejecting requests: {{ $labels.reason }}"
          description: >-
            For memory_limit, delete keys, drop search indexes or raise --memory-max. For disk_full, free disk space.
            For busy and quorum_timeout, the disks or the network are too slow for the load.

      - alert: KvorumLoopBusy
        expr: rate(kvorum_turn_duration_seconds_sum[5m]) > 0.9
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The event loop of {{ $labels.instance }} is busy {{ $value | humanizePercentage }} of the time{{ with $labels.group }} (group {{ . }}){{ end }}"
          description: >-
            More load will raise latency. Spread reads over the followers, pipeline requests, and look for slow commands
            with SLOWLOG GET.

      - alert: KvorumDiskSlow
        expr: >-
          histogram_quantile(0.99, sum by (instance, le) (rate(kvorum_log_sync_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The p99 fsync latency of {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          description: >-
            With --fsync always, every write waits for an fsync on a majority. Move the data directory to a dedicated or
            faster disk. If only this node is slow, transfer leadership away from it (kvorum transfer).

      - alert: KvorumDiskStuck
        expr: kvorum_log_write_pending_seconds > 2
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: "A disk write on {{ $labels.instance }} has been pending for {{ $value | humanizeDuration }}{{ with $labels.group }} (group {{ . }}){{ end }}"
          description: >-
            Check dmesg for disk errors. Transfer leadership to another node (kvorum transfer), and replace the disk.

      - alert: KvorumDiskAlmostFull
        expr: min without (group) (kvorum_disk_free_bytes / kvorum_disk_size_bytes) < 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Only {{ $value | humanizePercentage }} of the disk of {{ $labels.instance }} is free"
          description: >-
            Free space or enlarge the disk. The node needs space for its log and two snapshots, and rejects writes
            before the disk is full.

      - alert: KvorumMemoryAlmostFull
        expr: >-
          max without (group) (sum by (job, instance, group) (kvorum_memory_bytes{kind=~"keys|sessions"})
          / on (job, instance, group) kvorum_memory_max_bytes) > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The data on {{ $labels.instance }} uses {{ $value | humanizePercentage }} of --memory-max"
          description: >-
            Without --evict, writes are rejected at the limit: delete keys, drop search indexes, set TTLs, or raise
            --memory-max. With --evict this is expected, and you can remove the alert.

      - alert: KvorumResidentMemoryAlmostFull
        expr: max without (group) (kvorum_resident_floor_bytes / kvorum_resident_max_bytes) > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Data that cannot be cold uses {{ $value | humanizePercentage }} of --resident-max on {{ $labels.instance }}"
          description: >-
            Keys, small values and large collections stay in memory. Writes are rejected at the limit: delete keys,
            drop search indexes, or raise --resident-max. With --evict this is expected, and you can remove the alert.

      - alert: KvorumDatabaseAlmostFull
        expr: kvorum_database_bytes / kvorum_database_limit_bytes > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Database {{ $labels.database }} uses {{ $value | humanizePercentage }} of its limit on {{ $labels.instance }}"
          description: >-
            Writes are rejected at the limit: delete keys, or raise --database-limits. For a database with an eviction
            policy this is expected, and you can exclude its number from the rule.

      - alert: KvorumDiskLimitAlmostReached
        expr: max without (group, resource) (kvorum_limit_used_bytes{resource="disk"} / kvorum_limit_bytes{resource="disk"}) > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The data uses {{ $value | humanizePercentage }} of the disk limit on {{ $labels.instance }}"
          description: >-
            The rest of the disk is needed for the next snapshot. Writes are rejected at the limit: delete keys, or
            enlarge the disk. With --evict this is expected, and you can remove the alert.

      - alert: KvorumValueFilesFailing
        expr: max without (group, state) (kvorum_resident_state{state="disk_full"}) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot write its value files"
          description: A leader rejects writes, and a follower stops applying them. Free disk space; the log has the cause.

      - alert: KvorumConnectionsAlmostAll
        expr: kvorum_connections / kvorum_connections_max > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is close to its connection limit{{ with $labels.group }} (group {{ . }}){{ end }}"
          description: >-
            Use connection pools in the clients, or raise --connections-max and the file descriptor limit (ulimit -n).

      - alert: KvorumSnapshotFails
        expr: increase(kvorum_snapshot_failures_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot write a snapshot, so its log keeps growing{{ with $labels.group }} (group {{ . }}){{ end }}"
          description: >-
            The node's log gives the cause, which is usually a full disk.

      - alert: KvorumArchiveFails
        expr: kvorum_archive_failing == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot write to its archive{{ with $labels.group }} (group {{ . }}){{ end }}"
          description: >-
            kvorum status gives the cause. Check the bucket of --archive-dir, or that its disk is mounted and has free
            space. Until then, new writes cannot be restored from this node's archive.

      - alert: KvorumArchiveLags
        expr: kvorum_archive_lag_seconds > 60 and kvorum_archive_failing == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The archive of {{ $labels.instance }} lags by {{ $value | humanizeDuration }}{{ with $labels.group }} (group {{ . }}){{ end }}"
          description: >-
            The disk or bucket of --archive-dir hangs or is slower than the write load, or the node is still copying its
            first snapshot. If the lag keeps growing, the archive will have a gap.

      - alert: KvorumArchiveGap
        expr: increase(kvorum_archive_gaps_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "The archive of {{ $labels.instance }} has a gap{{ with $labels.group }} (group {{ . }}){{ end }}"
          description: >-
            The node compacted entries before it could archive them, or received a snapshot from the leader. Run kvorum
            wal ranges on the archives of all members to see which points can be restored.

      - alert: KvorumCertificateEnds
        expr: min without (group) (kvorum_certificate_expiry_timestamp_seconds) - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: >-
            Replace the files; the node reloads them by itself. If they have been replaced already, the node's log says
            why it could not load them.

      - alert: KvorumClocksApart
        expr: max without (group) (abs(kvorum_member_clock_ahead_seconds)) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The clocks of {{ $labels.instance }} and node {{ $labels.member }} differ by {{ $value | humanizeDuration }}"
          description: >-
            Keys may expire too early or too late after a leader change. Synchronise both clocks with NTP.

      - alert: KvorumMoveStuck
        expr: kvorum_shard_move_waiting == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A move of slots from the group of {{ $labels.instance }} makes no progress{{ with $labels.group }} (group {{ . }}){{ end }}"
          description: >-
            Run kvorum shard list to see what the move waits for, usually a target group without a majority or clocks
            that differ. The move continues by itself once the cause is gone; kvorum shard cancel aborts it.

      - alert: KvorumMemberFails
        expr: kvorum_machine_member_up == 0 or increase(kvorum_machine_member_restarts_total[15m]) > 2
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The member of group {{ $labels.group }} on {{ $labels.instance }} is down or keeps restarting"
          description: >-
            The machine's log gives the cause and the remedy.

      - alert: KvorumMachineLost
        expr: max by (job, machine) (kvorum_machine_state{state="lost"})
        labels: { severity: warning }
        annotations:
          summary: "Self-repair replaces the members of machine {{ $labels.machine }}"
          description: >-
            The machine has been unreachable for --repair-after. Start it, or run kvorum machine replace or remove.

      - alert: KvorumMachineWaits
        expr: kvorum_machine_waiting == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is waiting for the operator"
          description: >-
            Its /readyz and its log give the cause and the remedy.

      - alert: KvorumPlacementBlocked
        expr: max by (job) (kvorum_machine_placement_blocked) == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The store cannot place its members or slots
          description: >-
            kvorum machine list gives the cause and the remedy. This is expected during a rolling restart that changes
            --groups or another setting that the machines must agree on.

      - alert: KvorumConsulChecksCritical
        expr: max by (job) (kvorum_consul_checks{status="critical"}) > 0
        for: 15m
        labels: { severity: info }
        annotations:
          summary: "{{ $value }} health checks of Consul services are critical"
          description: >-
            DNS omits their instances. /v1/health/state/critical lists the checks with their output. This is expected
            during consul maint.

      - alert: KvorumDnsFailing
        expr: sum by (job, instance) (rate(kvorum_dns_queries_total{code="SERVFAIL"}[1m])) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} answers DNS queries with SERVFAIL"
          description: The node has not reached a leader since its start. Check kvorum status and the node's log.

      - alert: KvorumPromiseRelaxed
        expr: max without (group) (kvorum_relaxed) == 1
        for: 10m
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.instance }} runs with a relaxed guarantee: {{ $labels.promise }}"
          description: >-
            With w or fsync, acknowledged writes can be lost. With r, reads may be stale. If that is not intended, start
            the node without --write-quorum, --fsync or --read-quorum. Otherwise silence this alert.
