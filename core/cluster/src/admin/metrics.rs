//! Renders metrics in the Prometheus text exposition format, version 0.0.4.
//!
//! The instance fills in [`Metrics`]; this module defines only the metric names, help texts and
//! formatting. Names start with `basalt_` and include their unit, and counters end in `_total`.
//! Labels have bounded cardinality: a Raft group, a SQLSTATE or a table, but never a query or a
//! user.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use basalt_base::histogram::{BOUNDS_US, Histogram};
use basalt_base::{GroupId, SqlState};
use basalt_runtime::Wall;
use basalt_runtime::memory::MemoryUse;

use crate::activity::{ColdStatistics, RoutingCounters};
use crate::governor::DiskUse;
use crate::health::InstanceHealth;
use crate::slots::SlotRegistry;

/// The metrics of one instance. Counters increase monotonically until the process restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metrics {
    pub uptime_seconds: u64,
    pub turns: u64,
    /// Current memory usage, exported as gauges.
    pub memory: MemoryUse,
    pub disk: DiskUse,

    pub connections_opened: u64,
    pub connections_closed: u64,
    pub connections_refused: u64,
    pub statements: u64,
    /// The number of open multi-statement transactions. This field and `locked_rows` are gauges.
    pub transactions: u64,
    pub locked_rows: u64,
    /// Statement latency, from the turn in which the statement arrived to the turn in which its
    /// reply can be sent.
    pub statement_time: Histogram,
    /// The number of statements that reached `log_min_duration_statement`.
    pub slow_statements: u64,
    /// The durations of the waits for row, table and advisory locks that have ended.
    pub lock_wait_time: Histogram,
    /// The number of statements that are waiting for a lock. This is a gauge.
    pub lock_waiters: u64,
    /// The number of errors sent to clients, by SQLSTATE.
    pub errors: BTreeMap<SqlState, u64>,
    /// The number of keys that scans and lookups have read from this instance's replica.
    pub rows_examined: u64,
    pub plan_cache_hits: u64,
    pub plan_cache_misses: u64,

    /// The number of queries, and of requests of distributed queries, served as a follower.
    pub follower_reads: u64,
    /// The number of `follower_reads` for which `max_staleness` allowed an earlier read index.
    pub follower_stale_reads: u64,
    /// The number of times that a follower could not serve a read of this instance's sessions.
    pub follower_read_fallbacks: u64,
    pub read_index_requests: u64,
    /// The number of queries that this instance has served from its mirror.
    pub mirror_reads: u64,
    /// The number of transactions that have read the mirror, and then continued on the leader.
    pub mirror_handovers: u64,
    pub mirrors_built: u64,
    /// The memory of the mirror's rows and indexes, in bytes. This is a gauge.
    pub mirror_bytes: u64,

    /// Commit latency, from the arrival of a writing statement until it commits.
    pub commit_time: Histogram,

    pub wal_batches: u64,
    pub wal_bytes: u64,
    pub wal_sync_time: Histogram,
    pub snapshots_written: u64,
    pub snapshots_unreadable: u64,
    /// The number of problems that the scrubs of this instance have found.
    pub scrub_problems: u64,
    pub cold: ColdStatistics,

    pub messages_sent: u64,
    pub messages_received: u64,
    pub routing: RoutingCounters,

    /// The metrics of each Raft group of which this instance is a member. The ring is group 0.
    pub groups: BTreeMap<GroupId, GroupMetrics>,
    /// The metrics of each table in this replica set, by name. Names outside `public` are
    /// schema-qualified.
    pub tables: BTreeMap<String, TableMetrics>,
    pub governor_steps: u64,
    /// The number of leaving replica sets whose buckets have stopped moving. Only the ring leader
    /// knows it.
    pub stalled_drains: u64,
    /// The numbers of databases whose homes have spread, and are about to. Only the ring leader
    /// knows them.
    pub spread_homes: u64,
    pub spreading_homes: u64,
    pub health: InstanceHealth,
    pub migrations: MigrationMetrics,
    pub feed: FeedMetrics,
    pub failing_subscriptions: u64,
    /// The number of tables whose expired rows this instance cannot delete.
    pub failing_expiries: u64,
    /// The number of processes that are ignored because they claim to be a running instance.
    pub duplicate_instances: u64,
    /// The microseconds by which the wall clock is ahead of the cluster's time.
    pub clock_offset_us: i64,
}

/// The state of replication slots and backups. All but `bytes` describe the whole cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FeedMetrics {
    pub bytes: u64,
    pub slots: u64,
    pub lost_slots: u64,
    pub lag_seconds: u64,
    /// The Unix time as of which the newest backup restores the cluster, or 0.
    pub last_backup_seconds: u64,
    pub stamp_lead_seconds: u64,
    pub has_failed_verification: bool,
}

impl FeedMetrics {
    /// Describes `slots` at the time `now`, on a replica that keeps `bytes` of changes.
    pub fn new(slots: &SlotRegistry, now: Wall, bytes: u64) -> FeedMetrics {
        let all = || slots.by_name.values();
        FeedMetrics {
            bytes,
            slots: all().len() as u64,
            lost_slots: all().filter(|slot| slot.is_lost).count() as u64,
            lag_seconds: all().map(|slot| slot.lag_seconds(now)).max().unwrap_or(0),
            last_backup_seconds: slots.last_backup.map_or(0, |stamp| stamp.micros() / 1_000_000),
            stamp_lead_seconds: slots.stamp_lead_seconds(now),
            has_failed_verification: slots.has_failed_verification,
        }
    }
}

/// The outbound bucket migrations that this instance has driven as a leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MigrationMetrics {
    pub buckets_sent: u64,
    pub rows_sent: u64,
    pub abandoned: u64,
    /// The number of transactions that a handover has stopped waiting for.
    pub transactions_aborted: u64,
    /// The number of transactions that the current migration is waiting for. This is a gauge.
    pub blockers: u64,
    /// The time from freezing buckets until their new owner is recorded in the ring.
    pub handover_time: Histogram,
}

/// The state of the local replica of one Raft group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupMetrics {
    pub term: u64,
    pub committed_index: u64,
    pub applied_index: u64,
    pub is_leader: bool,
    /// Whether this replica leads and commits with the vote of a witness instead of a replica.
    pub is_degraded: bool,
    /// The number of times that this replica became leader.
    pub elections_won: u64,
}

/// The size of one table's data on this instance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TableMetrics {
    pub rows: u64,
    pub bytes: u64,
    pub disk_bytes: u64,
}

/// The definition of a counter or gauge without labels: its type, name, help text and value
/// accessor.
struct UnlabeledMetric {
    kind: &'static str,
    name: &'static str,
    help: &'static str,
    value: fn(&Metrics) -> u64,
}

const fn counter(
    name: &'static str,
    help: &'static str,
    value: fn(&Metrics) -> u64,
) -> UnlabeledMetric {
    UnlabeledMetric { kind: "counter", name, help, value }
}

const fn gauge(
    name: &'static str,
    help: &'static str,
    value: fn(&Metrics) -> u64,
) -> UnlabeledMetric {
    UnlabeledMetric { kind: "gauge", name, help, value }
}

static UNLABELED_METRICS: [UnlabeledMetric; 47] = [
    gauge("uptime_seconds", "Time since the process started.", |m| m.uptime_seconds),
    counter("turns_total", "Event loop iterations.", |m| m.turns),
    gauge(
        "disk_available_bytes",
        "Free disk space beyond the reserve. At 0, new rows fail.",
        |m| m.disk.available,
    ),
    gauge("disk_reserve_bytes", "Disk space kept for the WAL, snapshots and compaction.", |m| {
        m.disk.reserve
    }),
    gauge("memory_limit_bytes", "Memory limit of this instance.", |m| m.memory.limit),
    gauge("memory_tracked_bytes", "Memory accounted to rows, logs and statements.", |m| {
        m.memory.counted
    }),
    gauge("memory_allocated_bytes", "Memory allocated by this instance.", |m| m.memory.held),
    gauge("memory_resident_bytes", "Resident set size.", |m| m.memory.resident),
    gauge("connections", "Open client connections.", |m| {
        m.connections_opened.saturating_sub(m.connections_closed)
    }),
    counter("connections_opened_total", "Client connections accepted.", |m| m.connections_opened),
    counter("connections_refused_total", "Client connections rejected.", |m| m.connections_refused),
    counter("statements_total", "Statements completed.", |m| m.statements),
    counter("statements_slow_total", "Statements logged as slow.", |m| m.slow_statements),
    counter("statements_local_total", "Statements on tables that ran on this instance.", |m| {
        m.routing.local_statements
    }),
    counter("statements_forwarded_total", "Statements forwarded to another instance.", |m| {
        m.routing.forwarded_statements
    }),
    counter("statements_distributed_total", "Distributed statements coordinated.", |m| {
        m.routing.distributed_statements
    }),
    counter("follower_reads_total", "Reads served as a follower.", |m| m.follower_reads),
    counter("follower_stale_reads_total", "Follower reads that allowed stale data.", |m| {
        m.follower_stale_reads
    }),
    counter("follower_read_fallbacks_total", "Reads that a follower failed to serve.", |m| {
        m.follower_read_fallbacks
    }),
    counter("read_index_requests_total", "Read indexes requested from the leader.", |m| {
        m.read_index_requests
    }),
    counter("mirror_reads_total", "Queries served from a mirror.", |m| m.mirror_reads),
    counter("mirror_handovers_total", "Transactions passed from a mirror to the leader.", |m| {
        m.mirror_handovers
    }),
    counter("mirrors_built_total", "Mirrors built.", |m| m.mirrors_built),
    gauge("mirror_bytes", "Memory of the rows and indexes of the mirror.", |m| m.mirror_bytes),
    gauge("transactions", "Open transactions held by this instance's replica.", |m| m.transactions),
    gauge("locked_rows", "Rows locked by open transactions.", |m| m.locked_rows),
    gauge("lock_waiters", "Statements that are waiting for a lock.", |m| m.lock_waiters),
    counter("rows_examined_total", "Rows read by scans and lookups.", |m| m.rows_examined),
    counter("plan_cache_hits_total", "Plan cache hits.", |m| m.plan_cache_hits),
    counter("plan_cache_misses_total", "Plan cache misses.", |m| m.plan_cache_misses),
    counter("wal_batches_total", "Batches written to the WAL.", |m| m.wal_batches),
    counter("wal_bytes_total", "Bytes written to the WAL.", |m| m.wal_bytes),
    counter("snapshots_written_total", "Snapshots written.", |m| m.snapshots_written),
    counter(
        "scrub_problems_total",
        "Damaged tables, indexes and files that scrubs have found.",
        |m| m.scrub_problems,
    ),
    counter("snapshots_unreadable_total", "Snapshots found to be corrupt.", |m| {
        m.snapshots_unreadable
    }),
    counter("messages_sent_total", "Messages sent to other instances.", |m| m.messages_sent),
    counter("messages_received_total", "Messages received from other instances.", |m| {
        m.messages_received
    }),
    counter(
        "request_messages_sent_total",
        "Requests and responses sent to other instances.",
        |m| m.routing.request_messages,
    ),
    counter("request_sent_bytes_total", "Size of the requests and responses sent.", |m| {
        m.routing.request_bytes
    }),
    counter("governor_steps_total", "Governor steps started on this instance.", |m| {
        m.governor_steps
    }),
    counter("migration_buckets_total", "Buckets handed over to other replica sets.", |m| {
        m.migrations.buckets_sent
    }),
    counter("migration_rows_total", "Rows sent to other replica sets by migrations.", |m| {
        m.migrations.rows_sent
    }),
    counter("migrations_abandoned_total", "Migrations that ended before their handover.", |m| {
        m.migrations.abandoned
    }),
    counter(
        "migration_aborted_transactions_total",
        "Transactions that a migration stopped waiting for.",
        |m| m.migrations.transactions_aborted,
    ),
    gauge("migration_blockers", "Transactions that a migration is waiting for.", |m| {
        m.migrations.blockers
    }),
    gauge("groups", "Raft groups this instance is a member of.", |m| m.groups.len() as u64),
    gauge("tables", "Tables in this replica set.", |m| m.tables.len() as u64),
];

/// The dangerous conditions, all of which are 0 in a healthy cluster.
static HEALTH_METRICS: &[UnlabeledMetric] = &[
    gauge("drains_stalled", "Stalled removals of replica sets, on the ring leader.", |m| {
        m.stalled_drains
    }),
    gauge("replica_full", "1 if replication is paused because the rows do not fit.", |m| {
        u64::from(m.health.is_replica_full)
    }),
    gauge("homes_near_spread", "Databases that are about to spread, on the ring leader.", |m| {
        m.spreading_homes
    }),
    gauge(
        "homes_spread",
        "Databases that have outgrown one replica set, on the ring leader.",
        |m| m.spread_homes,
    ),
    gauge(
        "migration_blocked_seconds",
        "Time for which a migration has waited for long transactions.",
        |m| m.health.blocked_move_seconds,
    ),
    gauge("in_doubt_transactions", "Prepared transactions whose outcome is overdue.", |m| {
        m.health.in_doubt.map_or(0, |in_doubt| in_doubt.count)
    }),
    gauge("in_doubt_age_seconds", "Age of the oldest in-doubt transaction, or 0.", |m| {
        m.health.in_doubt.map_or(0, |in_doubt| in_doubt.age_seconds)
    }),
    gauge("wal_damaged", "1 if a verification has found a damaged WAL segment.", |m| {
        u64::from(m.health.has_damaged_wal)
    }),
    gauge("damaged_relations", "Damaged tables and indexes in the last verification.", |m| {
        m.health.damaged_relations
    }),
    gauge("commit_time_lead_seconds", "Time by which commit times are in the future.", |m| {
        m.feed.stamp_lead_seconds
    }),
    gauge("backup_damaged", "1 if the last verification of the backups has failed.", |m| {
        u64::from(m.feed.has_failed_verification)
    }),
    gauge("expiry_failing_tables", "Tables with expired rows that cannot be deleted.", |m| {
        m.failing_expiries
    }),
    gauge("duplicate_instances", "Processes that claim to be an instance that is running.", |m| {
        m.duplicate_instances
    }),
];

static FEED_METRICS: [UnlabeledMetric; 6] = [
    gauge("feed_bytes", "Size of the changes kept for replication slots.", |m| m.feed.bytes),
    gauge("replication_slots", "Replication slots in the cluster.", |m| m.feed.slots),
    gauge(
        "subscriptions_failing",
        "Subscriptions whose worker on this instance has failed.",
        |m| m.failing_subscriptions,
    ),
    gauge("replication_slots_lost", "Replication slots that were invalidated.", |m| {
        m.feed.lost_slots
    }),
    gauge("replication_slot_lag_seconds", "Lag of the slowest replication slot.", |m| {
        m.feed.lag_seconds
    }),
    gauge(
        "last_backup_timestamp_seconds",
        "Unix time that the newest backup restores, or 0.",
        |m| m.feed.last_backup_seconds,
    ),
];

static COLD_METRICS: [UnlabeledMetric; 12] = [
    gauge("cold_files", "Files of cold tables.", |m| m.cold.files),
    gauge("cold_disk_bytes", "Size of the files of cold tables.", |m| m.cold.disk_bytes),
    gauge("cold_buffer_bytes", "Memory used by unflushed writes to cold tables.", |m| {
        m.cold.buffer_bytes
    }),
    gauge("cold_cache_bytes", "Memory used by the block cache.", |m| m.cold.cache_bytes),
    counter("cold_cache_hits_total", "Blocks that statements found in the cache.", |m| {
        m.cold.cache_hits
    }),
    counter("cold_cache_misses_total", "Blocks that statements waited for.", |m| {
        m.cold.cache_misses
    }),
    counter("cold_reads_total", "Read operations on the files of cold tables.", |m| m.cold.reads),
    counter("cold_flushed_bytes_total", "Bytes written by flushes and index builds.", |m| {
        m.cold.flushed_bytes
    }),
    counter("cold_compacted_bytes_total", "Bytes written by compaction.", |m| {
        m.cold.compacted_bytes
    }),
    gauge("cold_compaction_debt_bytes", "Bytes that are waiting for compaction.", |m| {
        m.cold.compaction_debt_bytes
    }),
    gauge("cold_damaged_files", "Files of cold tables with an unreadable block.", |m| {
        m.cold.damaged_files
    }),
    counter("cold_repairs_total", "Times that damaged files were replaced.", |m| m.cold.repairs),
];

/// Renders the metrics page. The output is deterministic.
pub fn render(metrics: &Metrics) -> String {
    let mut out = String::with_capacity(8 << 10);
    let unlabeled = UNLABELED_METRICS.iter().chain(HEALTH_METRICS);
    for metric in unlabeled.chain(&FEED_METRICS).chain(&COLD_METRICS) {
        header(&mut out, metric.name, metric.help, metric.kind);
        sample(&mut out, metric.name, "", (metric.value)(metrics));
    }
    let (name, throttled) = ("cold_throttled_seconds_total", metrics.cold.throttled_ms * 1_000);
    header(&mut out, name, "Time for which writes to cold tables were throttled.", "counter");
    append(&mut out, format_args!("basalt_{name} {}\n", seconds(throttled)));
    let (name, offset_us) = ("clock_offset_seconds", metrics.clock_offset_us);
    header(&mut out, name, "Time by which the system clock is ahead of the cluster.", "gauge");
    let sign = if offset_us < 0 { "-" } else { "" };
    append(&mut out, format_args!("basalt_{name} {sign}{}\n", seconds(offset_us.unsigned_abs())));
    header(&mut out, "errors_total", "Errors sent to clients, by SQLSTATE.", "counter");
    for (state, count) in &metrics.errors {
        sample(&mut out, "errors_total", &label("sqlstate", state.code()), *count);
    }
    histogram(
        &mut out,
        "statement_duration_seconds",
        "Statement latency.",
        &metrics.statement_time,
    );
    histogram(
        &mut out,
        "commit_duration_seconds",
        "Latency of writing statements, from arrival to commit.",
        &metrics.commit_time,
    );
    histogram(
        &mut out,
        "lock_wait_duration_seconds",
        "Duration of waits for row, table and advisory locks.",
        &metrics.lock_wait_time,
    );
    histogram(&mut out, "wal_sync_duration_seconds", "WAL sync latency.", &metrics.wal_sync_time);
    histogram(
        &mut out,
        "migration_handover_duration_seconds",
        "Time for which a migration made its buckets unavailable.",
        &metrics.migrations.handover_time,
    );
    groups(&mut out, &metrics.groups);
    tables(&mut out, &metrics.tables);
    out
}

fn header(out: &mut String, name: &str, help: &str, kind: &str) {
    append(out, format_args!("# HELP basalt_{name} {help}\n# TYPE basalt_{name} {kind}\n"));
}

fn sample(out: &mut String, name: &str, labels: &str, value: u64) {
    append(out, format_args!("basalt_{name}{labels} {value}\n"));
}

fn append(out: &mut String, text: std::fmt::Arguments<'_>) {
    out.write_fmt(text).expect("writing to a string cannot fail");
}

/// Formats `{name="value"}`, escaping backslashes, quotes and newlines in the value.
fn label(name: &str, value: &str) -> String {
    let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    format!("{{{name}=\"{value}\"}}")
}

/// Formats microseconds as decimal seconds without trailing zeros.
fn seconds(us: u64) -> String {
    let text = format!("{}.{:06}", us / 1_000_000, us % 1_000_000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Appends the Prometheus gauge `basalt_<name>` to `out`, with one sample in seconds per (label
/// value, duration) pair in `times`. `label_name` names the label that distinguishes the samples.
pub fn seconds_by_label<'a>(
    out: &mut String,
    name: &str,
    help: &str,
    label_name: &str,
    times: impl Iterator<Item = (&'a str, Duration)>,
) {
    header(out, name, help, "gauge");
    for (value, time) in times {
        let us = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        append(out, format_args!("basalt_{name}{} {}\n", label(label_name, value), seconds(us)));
    }
}

/// Appends `histogram` to `out` as the Prometheus histogram `basalt_<name>`, with cumulative
/// buckets in seconds and the description `help`.
pub fn histogram(out: &mut String, name: &str, help: &str, histogram: &Histogram) {
    header(out, name, help, "histogram");
    let bucket = format!("{name}_bucket");
    let mut cumulative = 0;
    for (bound, count) in BOUNDS_US.iter().zip(&histogram.buckets) {
        cumulative += count;
        sample(out, &bucket, &label("le", &seconds(*bound)), cumulative);
    }
    sample(out, &bucket, &label("le", "+Inf"), histogram.count);
    append(out, format_args!("basalt_{name}_sum {}\n", seconds(histogram.sum_us)));
    sample(out, &format!("{name}_count"), "", histogram.count);
}

/// The definition of a labeled metric: its type, name, help text and an accessor for its value in a
/// `T`.
type LabeledMetric<T> = (&'static str, &'static str, &'static str, fn(&T) -> u64);

const IS_LEADER: &str = "raft_is_leader";
const IS_LEADER_HELP: &str = "1 if this replica is the leader, otherwise 0.";

/// Renders only the metric that tells whether this instance leads each of its Raft `groups`.
pub fn render_leadership(groups: impl Iterator<Item = (GroupId, bool)>) -> String {
    let mut out = String::new();
    header(&mut out, IS_LEADER, IS_LEADER_HELP, "gauge");
    for (id, is_leader) in groups {
        sample(&mut out, IS_LEADER, &label("group", &id.to_string()), u64::from(is_leader));
    }
    out
}

fn groups(out: &mut String, groups: &BTreeMap<GroupId, GroupMetrics>) {
    let columns: [LabeledMetric<GroupMetrics>; 6] = [
        ("gauge", "raft_term", "Current Raft term.", |g| g.term),
        ("gauge", "raft_committed_index", "Highest log index known to be committed.", |g| {
            g.committed_index
        }),
        ("gauge", "raft_applied_index", "Highest applied log index.", |g| g.applied_index),
        ("gauge", IS_LEADER, IS_LEADER_HELP, |g| u64::from(g.is_leader)),
        ("gauge", "raft_is_degraded", "1 if this leader depends on a witness to commit.", |g| {
            u64::from(g.is_degraded)
        }),
        ("counter", "raft_elections_won_total", "Elections won by this replica.", |g| {
            g.elections_won
        }),
    ];
    for (kind, name, help, value) in columns {
        header(out, name, help, kind);
        for (id, group) in groups {
            sample(out, name, &label("group", &id.to_string()), value(group));
        }
    }
}

fn tables(out: &mut String, tables: &BTreeMap<String, TableMetrics>) {
    let columns: [LabeledMetric<TableMetrics>; 3] = [
        ("gauge", "table_rows", "Rows of the table on this instance.", |t| t.rows),
        ("gauge", "table_bytes", "Memory used by the table on this instance.", |t| t.bytes),
        ("gauge", "table_disk_bytes", "Size of a cold table's files.", |t| t.disk_bytes),
    ];
    for (kind, name, help, value) in columns {
        header(out, name, help, kind);
        for (table, metrics) in tables {
            sample(out, name, &label("table", table), value(metrics));
        }
    }
}
