//! Session and lock activity, the data source of `pg_stat_activity`, `pg_locks` and
//! `pg_blocking_pids`.
//!
//! Each instance knows only its own client sessions and the row locks of the shard that it leads.
//! The cluster's [`Activity`] merges the reports of all instances, because only the merged data
//! shows which session blocks which:
//!
//! ```text
//!   instance 1   backend 262145: transaction 1/70, idle   shard leader   1/70 locks a row of t
//!   instance 2   backend 524289: active                                  524289 waits for 1/70
//!   merged       pg_blocking_pids(524289) = {262145}
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::format::FormatVersion;
use basalt_base::{
    DatabaseId, GroupId, IndexId, InstanceId, TableId, TransactionId, UserId, wire_struct,
    wire_tags,
};
use basalt_types::bucket::{BucketUsage, RowCounters};
use basalt_types::lock_tag::{AdvisoryLock, TableLockMode};

use crate::expiry_activity::ExpiryActivity;
use crate::history::TableHistory;
use crate::job_activity::JobActivity;
use crate::replication_activity::ReplicationActivity;
use crate::rewrite_progress::RewriteProgress;
use crate::statistics::Statistics;

/// The activity report of one instance, or the merged reports of several.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    /// The authenticated sessions.
    pub backends: Vec<Backend>,
    pub waits: Vec<StatementWait>,
    /// The transactions that hold row locks.
    pub holders: Vec<LockHolder>,
    /// The table locks that are held or awaited, once for each replica set.
    pub table_locks: Vec<TableLockStatus>,
    /// The advisory locks that are held or awaited. Only the ring leader reports them.
    pub advisory: Vec<AdvisoryLockStatus>,
    /// The row counts of each table on the shards that the reporting instances lead, including
    /// deleted rows that are not yet garbage collected.
    pub rows: BTreeMap<TableId, BucketUsage>,
    /// The rows written to each table on those shards. It is empty before
    /// [`Activity::LEADERS_FORMAT`].
    pub writes: BTreeMap<TableId, RowCounters>,
    /// The reads of each table on all replicas of the reporting instances.
    pub scans: ScansByPath,
    pub counts: BTreeMap<DatabaseId, ActivityCounters>,
    /// The last [`LOAD_SAMPLES_MAX`] load samples of each instance, oldest first.
    pub loads: BTreeMap<InstanceId, Vec<LoadSample>>,
    pub routing: BTreeMap<InstanceId, RoutingCounters>,
    /// The outbound migration of each replica set that has one.
    pub migrations: Vec<MigrationProgress>,
    /// The cold storage of each instance that has cold tables.
    pub cold: BTreeMap<InstanceId, ColdStatistics>,
    pub replication: ReplicationActivity,
    /// The statistics of statements and buckets. They are empty unless they were requested.
    pub statistics: Statistics,
    /// The in-doubt transactions, once for each replica set that has prepared them.
    pub in_doubt: Vec<InDoubtTransaction>,
    pub expiry: ExpiryActivity,
    /// The schema changes that are copying a table while writers continue.
    pub rewrites: Vec<RewriteProgress>,
    /// The history of the tables of which the reporting leaders have a share.
    pub history: BTreeMap<TableId, TableHistory>,
    pub jobs: JobActivity,
    /// The reporting instances that lead a replica set. It is empty before
    /// [`Activity::LEADERS_FORMAT`].
    pub leaders: BTreeMap<GroupId, InstanceId>,
}

/// A prepared transaction whose outcome is overdue. The rows that it writes cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InDoubtTransaction {
    pub transaction: TransactionId,
    /// The replica set that has prepared it.
    pub replicaset: GroupId,
    /// The milliseconds for which that replica set's leader has not heard from the coordinator.
    pub age_ms: u64,
    /// The groups that may be needed for the outcome. Those that do not respond come first.
    pub awaited: Vec<GroupId>,
}

wire_struct!(InDoubtTransaction { transaction, replicaset, age_ms, awaited });

/// The counters of each table and the index through which it was read. `None` stands for sequential
/// scans.
pub type ScansByPath = BTreeMap<(TableId, Option<IndexId>), ScanCounters>;

/// The number of scans and lookups through one access path, and of the keys that they examined.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScanCounters {
    pub scans: u64,
    pub rows: u64,
    /// The keys for which an index-only scan has fetched no row.
    pub unfetched: u64,
}

impl ScanCounters {
    /// Returns the number of keys whose rows were fetched.
    pub fn fetched(self) -> u64 {
        self.rows.saturating_sub(self.unfetched)
    }

    pub fn add(&mut self, other: ScanCounters) {
        self.scans = self.scans.saturating_add(other.scans);
        self.rows = self.rows.saturating_add(other.rows);
        self.unfetched = self.unfetched.saturating_add(other.unfetched);
    }
}

/// The disk and memory use of one instance's cold tables, and its counters since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ColdStatistics {
    pub files: u64,
    /// The size of all files, including the obsolete ones that snapshots and readers still need.
    pub disk_bytes: u64,
    pub disk_free_bytes: u64,
    /// Whether writes are refused for lack of disk space.
    pub is_disk_low: bool,
    pub buffer_bytes: u64,
    pub cache_bytes: u64,
    /// The data blocks that statements found in the cache, and those that they had to wait for.
    pub cache_hits: u64,
    pub cache_misses: u64,
    /// The read operations on files, for any purpose.
    pub reads: u64,
    pub flushed_bytes: u64,
    pub compacted_bytes: u64,
    /// The bytes that compaction has to move until all levels are within their limits.
    pub compaction_debt_bytes: u64,
    /// The time for which writes were throttled.
    pub throttled_ms: u64,
    pub damaged_files: u64,
    pub repairs: u64,
}

impl ColdStatistics {
    /// Returns the share of block lookups that the cache served, or `None` if there were none.
    pub fn cache_hit_ratio(&self) -> Option<f64> {
        let lookups = self.cache_hits + self.cache_misses;
        (lookups > 0).then(|| self.cache_hits as f64 / lookups as f64)
    }

    /// Returns the bytes written to files per byte flushed, or `None` before the first flush.
    pub fn write_amplification(&self) -> Option<f64> {
        let written = self.flushed_bytes + self.compacted_bytes;
        (self.flushed_bytes > 0).then(|| written as f64 / self.flushed_bytes as f64)
    }
}

/// The progress of a bucket migration, as reported by the leader of its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MigrationProgress {
    pub source: GroupId,
    /// The destination, or `None` if the source is dropping its copy of the global tables.
    pub destination: Option<GroupId>,
    pub phase: MigrationPhase,
    /// The start time in microseconds since 2000-01-01 UTC.
    pub started: i64,
    pub buckets: u64,
    /// The approximate number of rows in the buckets at the start.
    pub rows_total: u64,
    /// The number of rows sent so far. A row is sent again after each change.
    pub rows_sent: u64,
    /// The number of changed rows that have yet to be sent.
    pub rows_pending: u64,
    /// The transactions that the handover is waiting for.
    pub blockers: Vec<TransactionId>,
}

/// A phase of a bucket migration. The buckets are served in all phases but the last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationPhase {
    Copying,
    CatchingUp,
    WaitingForTransactions,
    HandingOver,
}

impl MigrationPhase {
    /// Returns the text shown in `pg_stat_progress_rebalance.phase`.
    pub fn name(self) -> &'static str {
        match self {
            MigrationPhase::Copying => "copying",
            MigrationPhase::CatchingUp => "catching up",
            MigrationPhase::WaitingForTransactions => "waiting for transactions",
            MigrationPhase::HandingOver => "handing over",
        }
    }
}

/// The routes that the statements of one instance's clients have taken since it started, and the
/// messages that it has sent to execute statements. Statements that use no table are not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RoutingCounters {
    pub local_statements: u64,
    /// The statements that were sent to one other instance as a whole.
    pub forwarded_statements: u64,
    /// The statements that this instance coordinated.
    pub distributed_statements: u64,
    /// The requests and responses sent to other instances. Replication and background messages are
    /// not counted.
    pub request_messages: u64,
    /// The encoded size of those messages.
    pub request_bytes: u64,
}

/// The statement count and latency of one instance over one [`LOAD_PERIOD`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LoadSample {
    pub statements: u64,
    pub mean_us: u64,
    pub p99_us: u64,
}

/// The interval that one [`LoadSample`] covers.
pub const LOAD_PERIOD: Duration = Duration::from_secs(5);
/// The number of load samples retained per instance, which covers five minutes.
pub const LOAD_SAMPLES_MAX: usize = 60;

/// The cumulative transaction and session counters of one database since the instance started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ActivityCounters {
    pub commits: u64,
    pub rollbacks: u64,
    pub deadlocks: u64,
    pub sessions: u64,
    /// The number of sessions terminated by `pg_terminate_backend`.
    pub sessions_terminated: u64,
}

/// An empty report, for statements that do not read session activity.
pub static EMPTY: Activity = Activity {
    backends: Vec::new(),
    waits: Vec::new(),
    holders: Vec::new(),
    table_locks: Vec::new(),
    advisory: Vec::new(),
    rows: BTreeMap::new(),
    scans: BTreeMap::new(),
    counts: BTreeMap::new(),
    loads: BTreeMap::new(),
    migrations: Vec::new(),
    routing: BTreeMap::new(),
    cold: BTreeMap::new(),
    replication: ReplicationActivity::EMPTY,
    statistics: Statistics::EMPTY,
    in_doubt: Vec::new(),
    expiry: ExpiryActivity::EMPTY,
    rewrites: Vec::new(),
    history: BTreeMap::new(),
    jobs: JobActivity::EMPTY,
    leaders: BTreeMap::new(),
    writes: BTreeMap::new(),
};

/// A client session, as shown in `pg_stat_activity`. Times are in microseconds since 2000-01-01
/// UTC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backend {
    /// The backend process ID, which is unique across the cluster.
    pub pid: i32,
    pub user: UserId,
    pub database: DatabaseId,
    pub application_name: String,
    /// The client's address and port, or `None` for a Unix-domain socket.
    pub client: Option<(String, u16)>,
    pub started: i64,
    pub state: BackendState,
    pub state_changed: i64,
    /// The event that the session is waiting for, if any. A [`StatementWait`] with the same `pid`
    /// may give more detail.
    pub wait_event: Option<WaitEvent>,
    /// The most recent query text, truncated to [`QUERY_BYTES_MAX`].
    pub query: String,
    pub query_started: Option<i64>,
    pub transaction: Option<TransactionId>,
    pub transaction_started: Option<i64>,
    pub copy: Option<CopyProgress>,
    /// The ID of the most recent statement in `pg_stat_statements`, or `None` until it is planned.
    pub query_id: Option<i64>,
}

/// The progress of a running `COPY`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CopyProgress {
    /// The table being copied, or `None` for `COPY (query) TO`.
    pub table: Option<TableId>,
    /// True for `COPY FROM`, false for `COPY TO`.
    pub is_from: bool,
    pub bytes: u64,
    pub rows: u64,
    /// The number of rows excluded by the `WHERE` clause.
    pub rows_excluded: u64,
}

/// The maximum length of a reported query text in bytes: PostgreSQL's default
/// `track_activity_query_size` minus the terminating zero byte.
pub const QUERY_BYTES_MAX: usize = 1_023;

/// The state of a session, as in `pg_stat_activity.state`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackendState {
    Active,
    Idle,
    IdleInTransaction,
    /// The session's transaction has failed and must be rolled back.
    IdleInFailedTransaction,
}

impl BackendState {
    /// Returns the text shown in `pg_stat_activity.state`.
    pub fn name(self) -> &'static str {
        match self {
            BackendState::Active => "active",
            BackendState::Idle => "idle",
            BackendState::IdleInTransaction => "idle in transaction",
            BackendState::IdleInFailedTransaction => "idle in transaction (aborted)",
        }
    }
}

/// A wait event, modeled on those of PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitEvent {
    /// Waiting for the client's next message.
    ClientRead,
    /// Waiting for the client to read pending output.
    ClientWrite,
    /// Waiting for a transaction that holds a row lock to finish.
    TransactionEnd,
    AdvisoryLock,
    TableLock,
    Sleep,
}

impl WaitEvent {
    /// Returns the values of `wait_event_type` and `wait_event` in `pg_stat_activity`.
    pub fn names(self) -> (&'static str, &'static str) {
        match self {
            WaitEvent::ClientRead => ("Client", "ClientRead"),
            WaitEvent::ClientWrite => ("Client", "ClientWrite"),
            WaitEvent::TransactionEnd => ("Lock", "transactionid"),
            WaitEvent::AdvisoryLock => ("Lock", "advisory"),
            WaitEvent::TableLock => ("Lock", "relation"),
            WaitEvent::Sleep => ("Timeout", "PgSleep"),
        }
    }
}

/// A statement that is waiting on the reporting instance. Its session may be connected to another
/// instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatementWait {
    pub pid: i32,
    pub event: WaitEvent,
    pub since: i64,
    /// The requested row lock, if the event is [`WaitEvent::TransactionEnd`].
    pub lock: Option<RequestedRowLock>,
}

/// A row lock that a transaction is waiting to acquire.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestedRowLock {
    /// The waiting transaction. A statement outside a transaction block gets its own ID for the
    /// wait.
    pub transaction: TransactionId,
    pub table: TableId,
    /// The transaction that holds the row lock, followed by the waiter directly ahead in the queue.
    pub blockers: Vec<TransactionId>,
}

/// A transaction that holds row locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockHolder {
    pub transaction: TransactionId,
    /// The tables that the transaction has modified.
    pub tables: Vec<TableId>,
}

/// A table lock that a transaction holds or is waiting for on one replica set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableLockStatus {
    /// The transaction. A statement outside a transaction block gets its own ID for a wait.
    pub transaction: TransactionId,
    pub pid: i32,
    pub table: TableId,
    pub mode: TableLockMode,
    /// The start of the wait in microseconds since 2000-01-01 UTC, or `None` if the lock is
    /// granted.
    pub waits_since: Option<i64>,
    /// The transactions that hold conflicting locks.
    pub blockers: Vec<TransactionId>,
}

/// An advisory lock that a session holds or is waiting for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdvisoryLockStatus {
    pub pid: i32,
    pub lock: AdvisoryLock,
    /// The start of the wait in microseconds since 2000-01-01 UTC, or `None` if the lock is
    /// granted.
    pub waits_since: Option<i64>,
    /// The sessions that hold the lock or are ahead in its wait queue.
    pub blockers: Vec<i32>,
}

impl AdvisoryLockStatus {
    /// Returns whether this entry belongs to session `pid` and is not yet granted.
    pub fn is_awaited_by(&self, pid: i32) -> bool {
        self.pid == pid && self.waits_since.is_some()
    }
}

/// A session that waits for a lock of any kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockWait {
    pub pid: i32,
    pub event: WaitEvent,
    /// The table of the lock, if it has one.
    pub table: Option<TableId>,
    /// The start of the wait in microseconds since 2000-01-01 UTC.
    pub since: i64,
    /// The sessions that block it, starting with a holder of the lock.
    pub blockers: Vec<i32>,
}

wire_struct!(Activity {
    backends,
    waits,
    holders,
    table_locks,
    advisory,
    rows,
    scans,
    counts,
    loads,
    routing,
    migrations,
    cold,
    replication,
    statistics,
    #[since(4)]
    in_doubt,
    #[since(4)]
    expiry,
    #[since(5)]
    rewrites,
    #[since(5)]
    history,
    #[since(5)]
    leaders,
    #[since(5)]
    writes,
    #[since(5)]
    jobs,
});
wire_struct!(ColdStatistics {
    files,
    disk_bytes,
    disk_free_bytes,
    is_disk_low,
    buffer_bytes,
    cache_bytes,
    cache_hits,
    cache_misses,
    reads,
    flushed_bytes,
    compacted_bytes,
    compaction_debt_bytes,
    throttled_ms,
    damaged_files,
    repairs,
});
wire_struct!(MigrationProgress {
    source,
    destination,
    phase,
    started,
    buckets,
    rows_total,
    rows_sent,
    rows_pending,
    blockers,
});
wire_tags!(MigrationPhase {
    Copying = 1,
    CatchingUp = 2,
    WaitingForTransactions = 3,
    HandingOver = 4,
});
wire_struct!(RoutingCounters {
    local_statements,
    forwarded_statements,
    distributed_statements,
    request_messages,
    request_bytes,
});
wire_struct!(AdvisoryLockStatus { pid, lock, waits_since, blockers });
wire_struct!(TableLockStatus { transaction, pid, table, mode, waits_since, blockers });
wire_struct!(ScanCounters { scans, rows, unfetched });
wire_struct!(LoadSample { statements, mean_us, p99_us });
wire_struct!(ActivityCounters { commits, rollbacks, deadlocks, sessions, sessions_terminated });
wire_struct!(Backend {
    pid,
    user,
    database,
    application_name,
    client,
    started,
    state,
    state_changed,
    wait_event,
    query,
    query_started,
    transaction,
    transaction_started,
    copy,
    query_id,
});
wire_struct!(CopyProgress { table, is_from, bytes, rows, rows_excluded });
wire_tags!(BackendState {
    Active = 1,
    Idle = 2,
    IdleInTransaction = 3,
    IdleInFailedTransaction = 4,
});
wire_tags!(WaitEvent { ClientRead = 1, ClientWrite = 2, TransactionEnd = 3, Sleep = 4, AdvisoryLock = 5, TableLock = 6 });
wire_struct!(StatementWait { pid, event, since, lock });
wire_struct!(RequestedRowLock { transaction, table, blockers });
wire_struct!(LockHolder { transaction, tables });

impl Activity {
    /// The first format in which reports name the leaders of replica sets.
    pub const LEADERS_FORMAT: FormatVersion = FormatVersion(5);

    /// Returns whether the report of the instance `id` is among the merged ones.
    pub fn has_report_of(&self, id: InstanceId) -> bool {
        self.routing.contains_key(&id)
    }

    /// Merges another instance's report into this one.
    pub fn merge(&mut self, other: Activity) {
        self.backends.extend(other.backends);
        self.waits.extend(other.waits);
        self.holders.extend(other.holders);
        self.table_locks.extend(other.table_locks);
        self.advisory.extend(other.advisory);
        for (table, rows) in other.rows {
            self.rows.entry(table).or_default().add(rows);
        }
        for (table, counters) in other.writes {
            self.writes.entry(table).or_default().add(counters);
        }
        for (path, counters) in other.scans {
            self.scans.entry(path).or_default().add(counters);
        }
        self.loads.extend(other.loads);
        self.migrations.extend(other.migrations);
        self.rewrites.extend(other.rewrites);
        self.routing.extend(other.routing);
        self.cold.extend(other.cold);
        self.replication.merge(other.replication);
        self.statistics.merge(other.statistics);
        self.in_doubt.extend(other.in_doubt);
        self.expiry.merge(other.expiry);
        for (table, history) in other.history {
            self.history.entry(table).and_modify(|known| known.add(history)).or_insert(history);
        }
        self.jobs.merge(other.jobs);
        self.leaders.extend(other.leaders);
        for (database, more) in other.counts {
            let sum = self.counts.entry(database).or_default();
            sum.commits += more.commits;
            sum.rollbacks += more.rollbacks;
            sum.deadlocks += more.deadlocks;
            sum.sessions += more.sessions;
            sum.sessions_terminated += more.sessions_terminated;
        }
    }

    /// Maps each known transaction to the process ID of its session.
    pub fn transaction_pids(&self) -> BTreeMap<TransactionId, i32> {
        let from_blocks = self.backends.iter().filter_map(|b| Some((b.transaction?, b.pid)));
        let from_statements =
            self.waits.iter().filter_map(|w| Some((w.lock.as_ref()?.transaction, w.pid)));
        let from_table_locks = self.table_locks.iter().map(|lock| (lock.transaction, lock.pid));
        from_blocks.chain(from_statements).chain(from_table_locks).collect()
    }

    /// Returns each table lock once. A lock counts as awaited until every replica set has granted
    /// it.
    pub fn distinct_table_locks(&self) -> Vec<TableLockStatus> {
        let mut distinct: BTreeMap<_, TableLockStatus> = BTreeMap::new();
        for lock in &self.table_locks {
            let key = (lock.transaction, lock.table, lock.mode);
            let merged = distinct.entry(key).or_insert_with(|| lock.clone());
            merged.waits_since = merged.waits_since.or(lock.waits_since);
            merged.blockers.extend(&lock.blockers);
            merged.blockers.sort_unstable();
            merged.blockers.dedup();
        }
        distinct.into_values().collect()
    }

    /// Returns one wait for each session that waits for a lock, longest first.
    pub fn lock_waits(&self) -> Vec<LockWait> {
        let mut blocking = self.blocking_pids();
        let table_waits = self.table_locks.iter().filter(|lock| lock.waits_since.is_some());
        let tables: BTreeMap<_, _> = table_waits.map(|lock| (lock.pid, lock.table)).collect();
        let waits = self.waits.iter().filter_map(|StatementWait { pid, event, since, lock }| {
            let table = lock.as_ref().map(|lock| lock.table).or(tables.get(pid).copied());
            let blockers = blocking.remove(pid)?;
            Some(LockWait { pid: *pid, event: *event, table, since: *since, blockers })
        });
        let mut waits: Vec<_> = waits.collect();
        waits.sort_by_key(|wait| (wait.since, wait.pid));
        waits
    }

    /// Maps each session that waits for a lock to the sessions that block it, as `pg_blocking_pids`
    /// does.
    pub fn blocking_pids(&self) -> BTreeMap<i32, Vec<i32>> {
        let owners = self.transaction_pids();
        let blockers = |wait: &StatementWait| {
            let lock = wait.lock.as_ref()?;
            let pids = lock.blockers.iter().filter_map(|transaction| owners.get(transaction));
            Some((wait.pid, pids.copied().collect()))
        };
        let advisory = self.advisory.iter().filter(|claim| claim.waits_since.is_some());
        let advisory = advisory.map(|claim| (claim.pid, claim.blockers.clone()));
        let tables = self.distinct_table_locks().into_iter().filter(|l| l.waits_since.is_some());
        let tables = tables.map(|lock| {
            (lock.pid, lock.blockers.iter().filter_map(|id| owners.get(id)).copied().collect())
        });
        self.waits.iter().filter_map(blockers).chain(advisory).chain(tables).collect()
    }
}

/// Converts a transaction ID to a PostgreSQL 32-bit `xid`: the low 8 bits of the instance ID
/// followed by the low 24 bits of the transaction number. Collisions between concurrent
/// transactions are possible but unlikely.
pub fn xid(transaction: TransactionId) -> u32 {
    /// PostgreSQL's `FirstNormalTransactionId`. Lower values are reserved.
    const FIRST_NORMAL: u32 = 3;
    let [.., instance] = transaction.instance.0.to_be_bytes();
    let [.., a, b, c] = transaction.number.to_be_bytes();
    u32::from_be_bytes([instance, a, b, c]).max(FIRST_NORMAL)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn transaction(number: u64) -> TransactionId {
        TransactionId { instance: InstanceId(1), number }
    }

    fn wait(pid: i32, own: u64, blockers: &[u64]) -> StatementWait {
        let blockers = blockers.iter().map(|number| transaction(*number)).collect();
        let lock =
            RequestedRowLock { transaction: transaction(own), table: TableId(16_384), blockers };
        StatementWait { pid, event: WaitEvent::TransactionEnd, since: 0, lock: Some(lock) }
    }

    #[test]
    fn blocking_pids_are_computed_from_merged_reports() {
        let backend = Backend {
            pid: 10,
            user: UserId(1),
            database: DatabaseId::DEFAULT,
            application_name: String::new(),
            client: None,
            started: 0,
            state: BackendState::IdleInTransaction,
            state_changed: 0,
            wait_event: Some(WaitEvent::ClientRead),
            query: String::new(),
            query_started: None,
            transaction: Some(transaction(1)),
            transaction_started: Some(0),
            copy: None,
            query_id: None,
        };
        let mut all = Activity { backends: vec![backend], ..Activity::default() };
        // Session 20 is not in a transaction block, so only its wait links it to a transaction ID.
        let waits = vec![wait(20, 2, &[1]), wait(30, 3, &[1, 2])];
        all.merge(Activity { waits, ..Activity::default() });
        assert_eq!(all.blocking_pids(), [(20, vec![10]), (30, vec![10, 20])].into());
    }

    #[test]
    fn xid_is_never_a_reserved_value() {
        assert_eq!(xid(transaction(5)), 1 << 24 | 5);
        assert_eq!(xid(TransactionId { instance: InstanceId(256), number: 1 << 24 }), 3);
    }
}
