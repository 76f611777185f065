# Prometheus alert rules for Basalt. See docs/operating/monitoring.md.
#
# Scrape each cluster as one job whose name starts with "basalt". A critical alert means that clients
# are affected now, and a warning that they may be soon.
groups:
  - name: basalt-availability
    rules:
      - alert: BasaltInstanceDown
        expr: up{job=~"basalt.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: Its replica set has one replica fewer. Check its log and run basalt status.
      - alert: BasaltNoLeader
        expr: max by (job, group) (basalt_raft_is_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Raft group {{ $labels.group }} has no leader"
          description: Restart its unavailable instances. Group 0 is the ring.
      - alert: BasaltReplicaSetDown
        # A group whose instances are all down has no samples, so compare with the last hour. This
        # also fires for up to an hour after a replica set is expelled.
        expr: >-
          count by (job, group) (last_over_time(basalt_raft_is_leader[1h]))
          unless count by (job, group) (basalt_raft_is_leader)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No instance of Raft group {{ $labels.group }} answers"
          description: Its buckets are unavailable, unless the replica set was just expelled.
      - alert: BasaltFrequentElections
        # Leader balancing causes a few elections.
        expr: sum by (job, group) (increase(basalt_raft_elections_won_total[15m])) > 10
        labels: {severity: warning}
        annotations:
          summary: "Raft group {{ $labels.group }} keeps changing its leader"
          description: Look for an unreliable network, a stalling disk or an overloaded core.
      - alert: BasaltReplicaSetDegraded
        expr: basalt_raft_is_degraded == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Raft group {{ $labels.group }} depends on its witness"
          description: New writes are stored only once, or are rejected. Restart the other replica.
      - alert: BasaltReplicaLag
        expr: >-
          max by (job, group) (basalt_raft_committed_index)
          - on (job, group) group_right basalt_raft_applied_index > 100000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} lags behind Raft group {{ $labels.group }}"
          description: Check its disk, its network and its CPU.
      - alert: BasaltTransactionInDoubt
        expr: basalt_in_doubt_age_seconds > 30
        labels: {severity: critical}
        annotations:
          summary: "A transaction on {{ $labels.instance }} is in doubt, so its rows are unavailable"
          description: Restart the replica set that basalt_stat_in_doubt names in waits_for.
      - alert: BasaltDuplicateInstance
        expr: max by (job) (max_over_time(basalt_duplicate_instances[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: A second process has claimed the identity of a running instance
          description: It was started from a copied data directory. Stop it, or run basalt detach.
      - alert: BasaltClockWrong
        expr: abs(basalt_clock_offset_seconds) > 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} disagrees with the cluster"
          description: It uses the cluster's time meanwhile. Check its time synchronization.
      - alert: BasaltCertificateExpiring
        expr: (basalt_tls_certificate_expiry_seconds > 0) - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The TLS certificate of {{ $labels.instance }} expires within 14 days"
          description: Replace its files. The instance reloads them without a restart.

  - name: basalt-resources
    rules:
      - alert: BasaltMemoryHigh
        expr: basalt_memory_allocated_bytes / (basalt_memory_limit_bytes > 0) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is near its memory limit"
          description: Add a replica set, raise --memory, or move tables to disk.
      - alert: BasaltOutOfResources
        expr: rate(basalt_errors_total{sqlstate=~"53100|53200"}[5m]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Statements on {{ $labels.instance }} fail with {{ $labels.sqlstate }}"
          description: 53100 means that a disk is full, and 53200 that a memory limit is reached.
      - alert: BasaltConnectionsRefused
        expr: >-
          rate(basalt_connections_refused_total[5m])
          + rate(basalt_net_connections_refused_total[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses connections"
          description: It has reached its limit on connections or on memory.
      - alert: BasaltDiskLow
        expr: basalt_disk_available_bytes < basalt_disk_reserve_bytes
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is running out of disk space"
          description: Free or add disk space. New rows fail when only the reserve is left.
      - alert: BasaltDamagedFiles
        expr: basalt_cold_damaged_files > 0 or increase(basalt_snapshots_unreadable_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found a damaged file"
          description: Check its disk, which may need to be replaced.
      - alert: BasaltDamagedWal
        expr: basalt_wal_damaged == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a damaged WAL segment"
          description: Restart it if other replicas are online, and otherwise take a backup.
      - alert: BasaltScrubFoundDamage
        expr: basalt_damaged_relations > 0 or increase(basalt_scrub_problems_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A verification on {{ $labels.instance }} has found damaged data"
          description: Run basalt verify for the repair, and again afterward.
      - alert: BasaltDrainStalled
        expr: basalt_drains_stalled > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The removal of a replica set has stalled
          description: Run basalt status for the cause. basalt set-weight cancels the removal.
      - alert: BasaltReplicaFull
        expr: basalt_replica_full == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has stopped replicating for lack of memory"
          description: Its replica set has one replica fewer. Restart it with a higher --memory.
      - alert: BasaltHomeNearSpread
        expr: basalt_homes_near_spread > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A database is about to spread over several replica sets
          description: Its transactions will be slower. Run basalt status, and raise --memory.
      - alert: BasaltHomeSpread
        expr: basalt_homes_spread > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A database has spread over several replica sets
          description: Raise --memory, or accept it by setting basalt.replicasets.
      - alert: BasaltMoveBlocked
        expr: basalt_migration_blocked_seconds > 10
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "An open transaction keeps buckets from leaving {{ $labels.instance }}"
          description: basalt status names the session, and pg_terminate_backend ends it.

  - name: basalt-performance
    rules:
      - alert: BasaltSlowWalSync
        expr: histogram_quantile(0.99, rate(basalt_wal_sync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} syncs slowly"
          description: Commits wait for these syncs. Check the disk and its other users.
      - alert: BasaltInstanceSaturated
        expr: rate(basalt_net_turn_seconds_sum[5m]) > 0.9
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses all of its core"
          description: See pg_stat_statements and basalt_stat_hot_buckets, or add a replica set.
      - alert: BasaltLockContention
        expr: sum by (job) (basalt_lock_waiters) > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Many statements are waiting for locks
          description: Find the blocking sessions in basalt_stat_lock_waits.
      - alert: BasaltFrequentConflicts
        expr: >-
          sum by (job) (rate(basalt_errors_total{sqlstate=~"40001|40P01"}[5m]))
          / (sum by (job) (rate(basalt_statements_total[5m])) > 1) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Many statements fail with a serialization failure or a deadlock
          description: Look for contended rows in basalt_stat_hot_buckets.

  - name: basalt-backups
    rules:
      - alert: BasaltBackupOld
        # The value is 0 until the first backup.
        expr: time() - max by (job) (basalt_last_backup_timestamp_seconds > 0) > 26 * 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The last backup is more than a day old
          description: Check the job that runs basalt backup.
      - alert: BasaltBackupDamaged
        expr: max by (job) (basalt_backup_damaged) > 0
        labels: {severity: warning}
        annotations:
          summary: A backup is damaged or has lost its newest objects
          description: Take a new backup, and run basalt backup verify --connect again.
      - alert: BasaltCommitTimesAhead
        expr: max by (job) (basalt_commit_time_lead_seconds) > 60
        labels: {severity: warning}
        annotations:
          summary: Commit times are in the future, because the clock was ahead
          description: A restore cannot stop at a time in this period. Take full backups more often.
      - alert: BasaltReplicationSlotLag
        expr: max by (job) (basalt_replication_slot_lag_seconds) > 26 * 3600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A replication slot is more than a day behind
          description: It retains changes on disk. Restart its consumer, or drop the slot.
      - alert: BasaltReplicationSlotLost
        expr: max by (job) (basalt_replication_slots_lost) > 0
        labels: {severity: critical}
        annotations:
          summary: A replication slot was invalidated
          description: Its backup or subscription has stopped, and must start again from a copy.
      - alert: BasaltExpiryFailing
        expr: max by (job) (basalt_expiry_failing_tables) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Expired rows cannot be deleted, or expiry is paused
          description: See last_error in basalt_stat_expiry.
      - alert: BasaltSubscriptionFailing
        # The value is briefly 0 during each retry.
        expr: sum by (job) (avg_over_time(basalt_subscriptions_failing[5m])) > 0.5
        labels: {severity: critical}
        annotations:
          summary: A subscription or live copy is not receiving changes
          description: See last_error in pg_stat_subscription_stats.
