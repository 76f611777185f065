//! Who is connected and who waits for whom: what an instance tells of itself when a statement asks.
//!
//! Each instance knows its own clients and the locks of the rows it leads. The [`Activity`] of a cluster is the
//! sum of what its instances tell; only together do they say whose session blocks whose:
//!
//! ```text
//!   instance 1   backend 262145: transaction 1/70, idle        leader of the rows   1/70 holds a row of t
//!   instance 2   backend 524289: active                                             524289 waits for 1/70
//!   together     pg_blocking_pids(524289) = {262145}
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::{InstanceId, TableId, TransactionId, UserId, wire_struct, wire_tags};
use basalt_types::lock_tag::AdvisoryLock;

/// What one instance tells, or several together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    /// Sessions that are logged in.
    pub backends: Vec<Backend>,
    pub waits: Vec<Wait>,
    /// Transactions that hold locks.
    pub holders: Vec<LockHolder>,
    /// Advisory locks, held and waited for. The leader of the ring tells.
    pub advisory: Vec<AdvisoryClaim>,
    /// The number of rows of each table that is led there, deleted ones that are not collected yet included.
    pub rows: BTreeMap<TableId, u64>,
    pub counts: Counts,
    /// What each instance did in its last [`LOADS_MAX`] periods, the last one last.
    pub loads: BTreeMap<InstanceId, Vec<Load>>,
}

/// Statements that an instance ran in a [`LOAD_PERIOD`], and how long they took.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    pub statements: u64,
    pub mean_us: u64,
    pub p99_us: u64,
}

pub const LOAD_PERIOD: Duration = Duration::from_secs(5);
/// Five minutes.
pub const LOADS_MAX: usize = 60;

/// What happened since the instance started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub commits: u64,
    pub rollbacks: u64,
    pub deadlocks: u64,
    pub sessions: u64,
    /// Sessions that `pg_terminate_backend` ended.
    pub sessions_terminated: u64,
}

/// No activity, for statements that do not ask for any.
pub static NONE: Activity = Activity {
    backends: Vec::new(),
    waits: Vec::new(),
    holders: Vec::new(),
    advisory: Vec::new(),
    rows: BTreeMap::new(),
    counts: Counts { commits: 0, rollbacks: 0, deadlocks: 0, sessions: 0, sessions_terminated: 0 },
    loads: BTreeMap::new(),
};

/// A session of a client. Times are microseconds since 2000-01-01 UTC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backend {
    /// Unique in the cluster.
    pub pid: i32,
    pub user: UserId,
    pub application_name: String,
    /// Address and port; `None` over a unix socket.
    pub client: Option<(String, u16)>,
    pub started: i64,
    pub state: BackendState,
    pub state_changed: i64,
    /// What it does not do, but waits for; more may be known of it as a [`Wait`].
    pub waits_for: Option<WaitEvent>,
    /// The last text the client sent, cut at [`QUERY_BYTES_MAX`].
    pub query: String,
    pub query_started: Option<i64>,
    pub transaction: Option<TransactionId>,
    pub transaction_started: Option<i64>,
    pub copy: Option<CopyProgress>,
}

/// How far a `COPY` under way has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CopyProgress {
    /// `None` for a query.
    pub table: Option<TableId>,
    /// It is a `COPY FROM`.
    pub is_from: bool,
    pub bytes: u64,
    pub rows: u64,
    /// Rows that the WHERE clause has left out.
    pub rows_excluded: u64,
}

/// Bytes of a text that are shown at most: `track_activity_query_size`, without the byte that ends it.
pub const QUERY_BYTES_MAX: usize = 1_023;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackendState {
    Active,
    Idle,
    IdleInTransaction,
    /// Its transaction has failed and waits for `ROLLBACK`.
    IdleInFailedTransaction,
}

impl BackendState {
    /// As `pg_stat_activity.state` says it.
    pub fn name(self) -> &'static str {
        match self {
            BackendState::Active => "active",
            BackendState::Idle => "idle",
            BackendState::IdleInTransaction => "idle in transaction",
            BackendState::IdleInFailedTransaction => "idle in transaction (aborted)",
        }
    }
}

/// What a session waits for, as PostgreSQL calls it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitEvent {
    /// The next message of the client.
    ClientRead,
    /// That the client reads.
    ClientWrite,
    /// The end of a transaction that has locked a row.
    TransactionEnd,
    AdvisoryLock,
    Sleep,
}

impl WaitEvent {
    /// `wait_event_type` and `wait_event`.
    pub fn names(self) -> (&'static str, &'static str) {
        match self {
            WaitEvent::ClientRead => ("Client", "ClientRead"),
            WaitEvent::ClientWrite => ("Client", "ClientWrite"),
            WaitEvent::TransactionEnd => ("Lock", "transactionid"),
            WaitEvent::AdvisoryLock => ("Lock", "advisory"),
            WaitEvent::Sleep => ("Timeout", "PgSleep"),
        }
    }
}

/// A statement that waits at the instance that tells of it; its session may be at another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    pub pid: i32,
    pub event: WaitEvent,
    pub since: i64,
    /// For [`WaitEvent::TransactionEnd`].
    pub lock: Option<WantedLock>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WantedLock {
    /// Who waits. A statement outside of a transaction block has an id of its own for it.
    pub transaction: TransactionId,
    pub table: TableId,
    /// Who holds the row, then the last one that came for it before.
    pub blockers: Vec<TransactionId>,
}

/// A transaction that has locked rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockHolder {
    pub transaction: TransactionId,
    /// The tables it has changed.
    pub tables: Vec<TableId>,
}

/// An advisory lock of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdvisoryClaim {
    pub pid: i32,
    pub lock: AdvisoryLock,
    /// Microseconds since 2000. `None`: the session has it.
    pub waits_since: Option<i64>,
    /// Sessions that have it, or are given it before.
    pub blockers: Vec<i32>,
}

impl AdvisoryClaim {
    /// Whether `pid` waits for it.
    pub fn waits(&self, pid: i32) -> bool {
        self.pid == pid && self.waits_since.is_some()
    }
}

wire_struct!(Activity { backends, waits, holders, advisory, rows, counts, loads });
wire_struct!(AdvisoryClaim { pid, lock, waits_since, blockers });
wire_struct!(Load { statements, mean_us, p99_us });
wire_struct!(Counts { commits, rollbacks, deadlocks, sessions, sessions_terminated });
wire_struct!(Backend {
    pid,
    user,
    application_name,
    client,
    started,
    state,
    state_changed,
    waits_for,
    query,
    query_started,
    transaction,
    transaction_started,
    copy,
});
wire_struct!(CopyProgress { table, is_from, bytes, rows, rows_excluded });
wire_tags!(BackendState {
    Active = 1,
    Idle = 2,
    IdleInTransaction = 3,
    IdleInFailedTransaction = 4,
});
wire_tags!(WaitEvent { ClientRead = 1, ClientWrite = 2, TransactionEnd = 3, Sleep = 4, AdvisoryLock = 5 });
wire_struct!(Wait { pid, event, since, lock });
wire_struct!(WantedLock { transaction, table, blockers });
wire_struct!(LockHolder { transaction, tables });

impl Activity {
    /// Adds what another instance tells.
    pub fn add(&mut self, other: Activity) {
        self.backends.extend(other.backends);
        self.waits.extend(other.waits);
        self.holders.extend(other.holders);
        self.advisory.extend(other.advisory);
        for (table, rows) in other.rows {
            *self.rows.entry(table).or_default() += rows;
        }
        self.loads.extend(other.loads);
        let (sum, more) = (&mut self.counts, other.counts);
        sum.commits += more.commits;
        sum.rollbacks += more.rollbacks;
        sum.deadlocks += more.deadlocks;
        sum.sessions += more.sessions;
        sum.sessions_terminated += more.sessions_terminated;
    }

    /// The session that each transaction belongs to.
    pub fn owners(&self) -> BTreeMap<TransactionId, i32> {
        let of_blocks = self.backends.iter().filter_map(|b| Some((b.transaction?, b.pid)));
        let of_statements =
            self.waits.iter().filter_map(|w| Some((w.lock.as_ref()?.transaction, w.pid)));
        of_blocks.chain(of_statements).collect()
    }

    /// For each session that waits for a lock, those that keep it from it: `pg_blocking_pids`.
    pub fn blocking_pids(&self) -> BTreeMap<i32, Vec<i32>> {
        let owners = self.owners();
        let blockers = |wait: &Wait| {
            let lock = wait.lock.as_ref()?;
            let pids = lock.blockers.iter().filter_map(|transaction| owners.get(transaction));
            Some((wait.pid, pids.copied().collect()))
        };
        let advisory = self.advisory.iter().filter(|claim| claim.waits_since.is_some());
        let advisory = advisory.map(|claim| (claim.pid, claim.blockers.clone()));
        self.waits.iter().filter_map(blockers).chain(advisory).collect()
    }
}

/// A transaction's id as PostgreSQL's 32-bit `xid`. Of the transactions open at one time no two are likely to
/// share it: it is 8 bits of the instance's id and 24 of a number that grows.
pub fn xid(transaction: TransactionId) -> u32 {
    /// Lower ids have a meaning of their own.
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

    fn wait(pid: i32, own: u64, blockers: &[u64]) -> Wait {
        let blockers = blockers.iter().map(|number| transaction(*number)).collect();
        let lock = WantedLock { transaction: transaction(own), table: TableId(16_384), blockers };
        Wait { pid, event: WaitEvent::TransactionEnd, since: 0, lock: Some(lock) }
    }

    #[test]
    fn who_blocks_whom_is_known_only_together() {
        let backend = Backend {
            pid: 10,
            user: UserId(1),
            application_name: String::new(),
            client: None,
            started: 0,
            state: BackendState::IdleInTransaction,
            state_changed: 0,
            waits_for: Some(WaitEvent::ClientRead),
            query: String::new(),
            query_started: None,
            transaction: Some(transaction(1)),
            transaction_started: Some(0),
            copy: None,
        };
        let mut all = Activity { backends: vec![backend], ..Activity::default() };
        // 20 is in no transaction block: the id it waits with is all that is known of it.
        let waits = vec![wait(20, 2, &[1]), wait(30, 3, &[1, 2])];
        all.add(Activity { waits, ..Activity::default() });
        assert_eq!(all.blocking_pids(), [(20, vec![10]), (30, vec![10, 20])].into());
    }

    #[test]
    fn an_xid_is_never_one_with_a_meaning() {
        assert_eq!(xid(transaction(5)), 1 << 24 | 5);
        assert_eq!(xid(TransactionId { instance: InstanceId(256), number: 1 << 24 }), 3);
    }
}
