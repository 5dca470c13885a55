# Alerts for kvorum. Each says what is wrong (summary) and what to do (description).
# severity: critical, somebody has to look now; warning, today; info, know about it.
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
      - alert: KvorumNoLeader
        expr: >-
          max by (job) (kvorum_has_leader) == 0
          or (max by (job) (up{job="kvorum"}) == 1 unless max by (job) (kvorum_has_leader))
        for: 15s
        labels: { severity: critical }
        annotations:
          summary: No node of the cluster knows a leader; nothing can be written
          description: >-
            A majority of the voters has to run and reach each other at their peer ports. Start those that are
            down; kvorum status --servers with all of them shows who answers.

      - alert: KvorumNodeDown
        expr: up{job="kvorum"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: >-
            Look at its last log lines: one says why it has stopped and what to do. The cluster goes on as long as a
            majority is left.

      - alert: KvorumLoopStuck
        expr: kvorum_loop_silent_seconds > 5
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} runs and serves nobody"
          description: >-
            Its loop has not turned for {{ $value | humanizeDuration }}. Look whether the machine swaps or its disk
            hangs (vmstat 1, dmesg), then start the process again.

      - alert: KvorumMemberAway
        expr: kvorum_member_connected == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.member }} does not answer its leader"
          description: >-
            Start it again, or look at the network between the peer ports. If it will not come back: kvorum member
            remove, then kvorum member add.

      - alert: KvorumMemberLags
        expr: kvorum_member_lag_entries > 100000 and kvorum_member_connected == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.member }} lacks {{ $value | humanize }} entries"
          description: >-
            It does not keep up, and could not take over. Compare its disk (kvorum_log_sync_duration_seconds) and
            its network with those of the leader.

      - alert: KvorumElections
        expr: max by (job) (increase(kvorum_term[15m])) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanize }} elections in 15 minutes"
          description: >-
            Leaders are lost again and again. Most often a machine has too little CPU, or the network loses packets; on
            slow links raise --heartbeat-ms and --election-timeout-ms.

      - alert: KvorumWritesSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, le)
          (rate(kvorum_request_duration_seconds_bucket{group="write"}[5m]))) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "1 % of writes take longer than {{ $value | humanizeDuration }}"
          description: >-
            See whether the disks are slow (kvorum_log_sync_duration_seconds) or the loop of the leader is busy
            (rate of kvorum_turn_duration_seconds_sum near 1).

      - alert: KvorumRequestsRefused
        expr: >-
          sum by (instance, reason) (rate(kvorum_requests_refused_total{reason=~"memory_limit|disk_full|busy|quorum_timeout"}[5m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses requests: {{ $labels.reason }}"
          description: >-
            memory_limit: delete keys or raise --memory-max. disk_full: free some space. busy, quorum_timeout: the
            disks or the network do not keep up.

      - alert: KvorumLoopBusy
        expr: rate(kvorum_turn_duration_seconds_sum[5m]) > 0.9
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The serving thread of {{ $labels.instance }} is busy for {{ $value | humanizePercentage }} of the time"
          description: >-
            More load will make requests wait. Read from followers, too, send more requests at once, and look for
            slow commands with SLOWLOG GET.

      - alert: KvorumDiskSlow
        expr: >-
          histogram_quantile(0.99, sum by (instance, le) (rate(kvorum_log_sync_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} takes up to {{ $value | humanizeDuration }} for a sync"
          description: >-
            Every write waits for a sync on a majority. Give the data directory a disk of its own, or a faster one; if
            only one node has it, let another lead (kvorum transfer).

      - alert: KvorumDiskStuck
        expr: kvorum_log_write_pending_seconds > 2
        for: 10s
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} has not taken a write for {{ $value | humanizeDuration }}"
          description: >-
            dmesg says whether it has failed. Let another node lead (kvorum transfer), and replace the disk.

      - alert: KvorumDiskAlmostFull
        expr: kvorum_disk_free_bytes / kvorum_disk_size_bytes < 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the disk of {{ $labels.instance }} are free"
          description: >-
            Free some space or enlarge the disk. The node needs room for its log and two snapshots; before the disk is
            full, writes are refused.

      - alert: KvorumMemoryAlmostFull
        expr: >-
          sum by (job, instance) (kvorum_memory_bytes{kind=~"keys|sessions"})
          / on (job, instance) kvorum_memory_max_bytes > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Keys and values of {{ $labels.instance }} fill {{ $value | humanizePercentage }} of --memory-max"
          description: >-
            Without --evict writes are refused when it is full: delete keys, let them end by time, or start the nodes
            with a larger --memory-max. With --evict this is as it should be, and the alert can go.

      - alert: KvorumConnectionsAlmostAll
        expr: kvorum_connections / kvorum_connections_max > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has few connections left"
          description: >-
            Let programs share connections, or raise --connections-max and the limit of descriptors (ulimit -n).

      - alert: KvorumSnapshotFails
        expr: increase(kvorum_snapshot_failures_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} could not write a snapshot; its log grows"
          description: The log lines of the node say why. Most often the disk is full.

      - alert: KvorumCertificateEnds
        expr: kvorum_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: >-
            Replace the files; the node reloads them by itself. If they have been replaced already, the node's log says
            why it could not load them.

      - alert: KvorumClocksApart
        expr: abs(kvorum_member_clock_ahead_seconds) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The clocks of {{ $labels.instance }} and node {{ $labels.member }} differ by {{ $value | humanizeDuration }}"
          description: >-
            Keys may end too early or too late when leaders change. Have both machines set their clocks by NTP.

      - alert: KvorumPromiseRelaxed
        expr: kvorum_relaxed == 1
        for: 10m
        labels: { severity: info }
        annotations:
          summary: "{{ $labels.instance }} gives up a promise: {{ $labels.promise }}"
          description: >-
            w and fsync: acknowledged writes can be lost. r: reads may be stale. If that is not meant, start the node
            without --write-quorum, --fsync or --read-quorum; else silence this alert.
