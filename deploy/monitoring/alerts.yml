# Alerts for Prometheus. They expect the nodes to be scraped as the job `latitude`: docs/operating/monitoring.md.
groups:
  - name: latitude
    rules:
      - alert: LatitudeNodeDown
        expr: up{job="latitude"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "The process is gone, or cannot be reached. Its ranges go on while a majority of their replicas is there."
      - alert: LatitudeNodeNotReady
        expr: latitude_ready == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          description: "Ask it for /readyz: the body says why."
      - alert: LatitudeRangesWithoutQuorum
        expr: latitude_ranges_without_quorum > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} reaches no quorum of {{ $value }} ranges"
          description: "They serve no strict requests. `latitude admin status` names the nodes to start or reconnect."
      - alert: LatitudeRangesUnderReplicated
        expr: max by (job) (latitude_under_replicated_ranges) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} ranges lack replicas"
          description: "Do not stop another node. `latitude admin status` gives the cause."
      - alert: LatitudeLinkWithoutDetour
        expr: max by (job) (latitude_links_without_detour) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} broken links have no detour"
          description: "Their ends may serve no strict requests. `latitude admin status` names the links and the reason."
      - alert: LatitudeLinkDetoured
        # A flapping link keeps its detour, although some scrapes find it working.
        expr: max by (job) (latitude_detours) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "A link is broken or unstable, and a third node carries its traffic"
          description: "Repair the network, and keep the relay running. `latitude admin status` names the link and the relay."
      - alert: LatitudeNotHealthy
        expr: min by (job) (latitude_healthy) == 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The cluster has not been healthy for 30 minutes"
          description: "`latitude admin status` lists the problems."
      - alert: LatitudeReplicasWithoutLeader
        expr: latitude_leaderless_replicas > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} have no leader with a quorum"
          description: "Strict and sequential writes to their ranges wait. `latitude admin ranges` names the ranges, `admin nodes` who is silent."
      - alert: LatitudeReplicasQuarantined
        expr: latitude_quarantined_replicas > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} neither vote nor serve"
          description: "Their store is damaged, or lost what it had acknowledged. `latitude admin status` says what was found."
      - alert: LatitudeTablesDamaged
        expr: max_over_time(latitude_damaged_tables[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "The scrub has found {{ $value }} damaged tables on {{ $labels.instance }}"
          description: "Check the disk. If a table outlasts the rebuild of its replicas, its compaction restarts the node and causes more rebuilds."
      - alert: LatitudeScrubIsLate
        expr: latitude_scrub_delay_seconds > 86400
        for: 6h
        labels: { severity: warning }
        annotations:
          summary: "The scrub of {{ $labels.instance }} is {{ $value | humanizeDuration }} behind"
          description: "Look for its errors in the log, or raise --background-bytes-per-second."
      - alert: LatitudeWritesRefused
        expr: latitude_writes_refused == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} refuses writes: its disk is nearly full"
          description: "Reads go on. Make room on the disk. If latitude_store_short_of_inodes is 1, it lacks inodes, not bytes."
      - alert: LatitudeKeyspaceNearlyFull
        expr: max by (job, keyspace) (latitude_keyspace_size_bytes / latitude_keyspace_max_size_bytes) >= 0.8
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The keyspace {{ $labels.keyspace }} is at {{ $value | humanizePercentage }} of its size limit"
          description: "Above the limit, it rejects writes that make it larger. Delete keys, or raise its --max-size."
      - alert: LatitudeKeyspaceFull
        expr: max by (job, keyspace) (latitude_keyspace_size_bytes / latitude_keyspace_max_size_bytes) > 1
        labels: { severity: critical }
        annotations:
          summary: "The keyspace {{ $labels.keyspace }} rejects writes: it is above its size limit"
          description: "Reads and deletes work. Delete keys, or raise its --max-size."
      - alert: LatitudeDiskFillsUp
        expr: predict_linear(latitude_store_free_bytes[6h], 24 * 3600) < 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} is full within a day, if it goes on like this"
      - alert: LatitudeInodesRunOut
        expr: predict_linear(latitude_store_free_inodes[6h], 24 * 3600) < 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} has no inodes within a day, if it goes on like this"
          description: "Find the program that creates files there, with `du --inodes`."
      - alert: LatitudeDataExceedsFreeSpace
        expr: latitude_store_bytes > 4 * latitude_store_free_bytes
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "The store of {{ $labels.instance }} takes over 80 % of its space"
          description: "Compactions and snapshots need room. Add a node, or enlarge the disk."
      - alert: LatitudeCompactionBacklog
        expr: latitude_compaction_pending_bytes > 32 * 2^30
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B to compact"
          description: "The disk does not keep up, so the node limits writes. Reduce the load, or add a node."
      - alert: LatitudeWritesSlowed
        expr: rate(latitude_write_delay_seconds_total[5m]) > 0.5
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Writes at {{ $labels.instance }} wait for compactions"
          description: "`latitude admin status` names the node that is behind. Check its disk and CPU, write less, or add a node."
      - alert: LatitudeWritesStall
        expr: increase(latitude_write_stalls_total[2m]) > 0 or latitude_write_stalled == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The store of {{ $labels.instance }} keeps stalling all writes"
          description: "Raft and locks wait too. Check the disk: slowing the clients has not helped."
      - alert: LatitudeMemoryHigh
        expr: process_resident_memory_bytes > 0.9 * latitude_memory_budget_bytes
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses over 90 % of --memory"
          description: "Each replica and connection needs memory beside the caches. Raise --memory, or add a node."
      - alert: LatitudeOpenFilesHigh
        expr: process_open_fds{job="latitude"} > 0.8 * process_max_fds
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses over 80 % of its file descriptors"
          description: "Raise the limit on open files, and restart the node."
      - alert: LatitudeCertificateExpires
        expr: latitude_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.role }} certificate {{ $labels.subject }} on {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Renew it: see docs/operating/security.md."
      - alert: LatitudeClockUnsynced
        expr: latitude_clock_unsynced == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from those of most nodes"
          description: "The node takes no writes and leads nothing until its clock is right. Look after its NTP."
      - alert: LatitudeClocksDrift
        expr: max by (instance) (abs(latitude_clock_offset_seconds)) > 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} and a peer have clocks {{ $value | humanizeDuration }} apart"
          description: "Messages are refused from 250 ms on, unless --max-clock-offset says otherwise."
      - alert: LatitudeLocalWritesStay
        expr: latitude_unfolded_age_seconds > 60
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Local writes on {{ $labels.instance }} have not entered their log for {{ $value | humanizeDuration }}"
          description: "Strict readers do not see them yet. `latitude admin deltas` says what holds them back."
      - alert: LatitudeTransactionIsStuck
        expr: latitude_transaction_age_seconds > 10
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "A transaction on {{ $labels.instance }} has been open for {{ $value | humanizeDuration }}"
          description: "`latitude admin transactions` shows its locked keys, and the range that it waits for."
      - alert: LatitudeExpiryIsLate
        expr: latitude_expiry_delay_seconds > 60
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Due keys on {{ $labels.instance }} have waited for {{ $value | humanizeDuration }}"
          description: "Sequential reads and watches still show them. Check the node's load, and that all nodes are reachable."
      - alert: LatitudeBackupIsLate
        expr: min by (job, place) (latitude_backup_overdue) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The backup in {{ $labels.place }} has missed its next save"
          description: "Check that its job runs, and that `latitude backup list` names no incomplete save. If it will not run again, use `latitude backup forget`."
      - alert: LatitudeConsumerFails
        expr: min by (job, consumer) (latitude_consumer_failing) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The consumer {{ $labels.consumer }} fails"
          description: "`latitude consumer list` shows the error."
      - alert: LatitudeConsumerLags
        expr: min by (job, consumer) (latitude_consumer_lag_seconds) > 600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The consumer {{ $labels.consumer }} is {{ $value | humanizeDuration }} behind"
          description: "Its runner has stopped or is too slow. Exclude periodic consumers from this rule."
      - alert: LatitudeHoldEnds
        expr: max by (job, place, consumer) (latitude_backup_hold_left_seconds or latitude_consumer_hold_left_seconds) < 86400
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.place }}{{ $labels.consumer }} loses its deletions or changes in {{ $value | humanizeDuration }}"
          description: "It must then read all keys again. Run it, remove it, or raise --keep-deletes or --keep-changes."
      - alert: LatitudeFailures
        expr: |
          sum by (instance) (rate(latitude_operations_total{result=~"INTERNAL|NO_QUORUM|NO_LEADER|DEADLINE_EXCEEDED|TOO_MANY_REQUESTS|UNFOLDED_QUOTA"}[5m]))
            / sum by (instance) (rate(latitude_operations_total[5m])) > 0.01
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the operations at {{ $labels.instance }} fail"
          description: "latitude_operations_total has the reasons, docs/reference/errors.md what they mean."
      - alert: LatitudeSlowRequests
        expr: |
          sum by (instance) (rate(latitude_slow_requests_total[5m]))
            / sum by (instance) (rate(latitude_operations_total[5m])) > 0.01
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the operations at {{ $labels.instance }} take longer than --slow-request"
          description: "`latitude admin events --kind slow` shows where they wait. See docs/operating/incidents.md."
      - alert: LatitudeSlowDisk
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(latitude_sync_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The 99th percentile of the syncs at {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          description: "Check the disk and its other users, or lower --compaction-bytes-per-second."
      - alert: LatitudeShedsLoad
        expr: sum by (instance, cause) (rate(latitude_requests_shed_total[2m])) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} sheds {{ $value | humanize }} requests a second: {{ $labels.cause }}"
          description: "`latitude top` shows the busy ranges. docs/operating/overload.md has the remedy for each cause."
      - alert: LatitudeManyElections
        expr: sum(increase(latitude_elections_total[10m])) > 5 * sum(latitude_leaders)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Leaders change all the time"
          description: "Compare latitude_round_trip_seconds with --round-trip-max, and look for nodes that stall."
