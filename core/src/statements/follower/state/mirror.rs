//! The state of [mirrors](crate::statements::follower::mirror), apart from their rows.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_base::{DatabaseId, LogIndex, TableId, TransactionId};
use basalt_runtime::{Mono, Resolver};
use basalt_shard::ShardReplica;
use basalt_shard::transactions::mirror::{MirrorHold, MirrorTransaction};
use basalt_storage::snapshot::SnapshotScan;

use crate::statements::follower::message::MirrorId;

/// The least time that a statement counts for. The clock stands still within a turn, and a mirror
/// also saves the leader the cost of the request.
const STATEMENT_TIME_MIN: Duration = Duration::from_micros(250);

/// The statements and transactions that use this instance's mirror.
#[derive(Default)]
pub struct MirrorReaders {
    /// The identity of the mirror, for as long as the task that maintains it runs.
    pub(in crate::statements::follower) id: Option<MirrorId>,
    /// Whether the latest synchronization was quick, and has found nothing that blocks reads.
    pub(in crate::statements::follower) is_serving: bool,
    /// The number of the latest request whose read index the mirror has reached.
    pub(in crate::statements::follower) confirmed: u64,
    /// The statements that wait for the next request.
    pub(in crate::statements::follower) waiters: Vec<Resolver<()>>,
    /// The means to wake the task while it is idle, and the time at which that is due anyway.
    pub(in crate::statements::follower) idle: Option<(Resolver<()>, Mono)>,
    /// The indexes of the holds that the leader has confirmed, in ascending order.
    pub(in crate::statements::follower) holds: Vec<LogIndex>,
    /// The time until which new holds are taken, because transactions have needed one.
    pub(in crate::statements::follower) wants_holds_until: Mono,
    /// The tables in which the latest `ON CONFLICT DO NOTHING` has inserted no row, the most
    /// recent last.
    pub(in crate::statements::follower) watched: Vec<TableId>,
    /// The watched tables that had no uncommitted write at the request `confirmed`.
    pub(in crate::statements::follower) settled: Vec<TableId>,
    /// The serializable transactions that no leader has adopted. They can outlive the mirror.
    pub transactions: BTreeMap<TransactionId, MirrorTransaction>,
}

impl MirrorReaders {
    /// Wakes the task of the mirror if it is idle.
    pub(in crate::statements::follower) fn wake(&mut self) {
        if let Some((task, _)) = self.idle.take() {
            task.resolve(());
        }
    }

    /// Sends the waiting statements, and all later ones, to the leader.
    pub(in crate::statements::follower) fn stop_serving(&mut self) {
        self.is_serving = false;
        for waiter in self.waiters.drain(..) {
            waiter.resolve(());
        }
    }

    /// Returns the newest hold under which `mirror` can take a snapshot now.
    pub(in crate::statements::follower) fn usable_hold(
        &self,
        mirror: &ShardReplica,
    ) -> Option<LogIndex> {
        let reached = self.holds.iter().copied().rfind(|hold| *hold <= mirror.applied);
        reached.filter(|hold| *hold >= mirror.schema_changed_at)
    }
}

/// The statements of this instance's sessions on the rows of other replica sets, in one period.
#[derive(Clone, Copy, Debug, Default)]
pub struct RemoteLoad {
    /// The number of statements that a mirror can serve, and their total duration.
    pub reads: u64,
    pub read_time: Duration,
    pub longest_read: Duration,
    pub other_statements: u64,
}

impl RemoteLoad {
    /// Returns the load of one statement, which a mirror can serve if it `is_read`.
    pub fn of_statement(is_read: bool, duration: Duration) -> RemoteLoad {
        if is_read {
            let read_time = duration.max(STATEMENT_TIME_MIN);
            RemoteLoad { reads: 1, read_time, longest_read: duration, other_statements: 0 }
        } else {
            RemoteLoad { other_statements: 1, ..RemoteLoad::default() }
        }
    }

    pub fn add(&mut self, other: RemoteLoad) {
        self.reads += other.reads;
        self.read_time += other.read_time;
        self.longest_read = self.longest_read.max(other.longest_read);
        self.other_statements += other.other_statements;
    }
}

/// The measurements by which an instance decides whether to keep a mirror.
#[derive(Default)]
pub struct MirrorDemand {
    pub(in crate::statements::follower) loads: BTreeMap<DatabaseId, RemoteLoad>,
    pub(in crate::statements::follower) period_start: Mono,
    /// The work of the instance's own replica up to `period_start`, in keys read and entries.
    pub(in crate::statements::follower) own_work: u64,
    /// The time for which the load has called for a change: for a mirror, or for its end.
    pub(in crate::statements::follower) trend: Duration,
    /// The time before which no mirror is built, because the last one has failed.
    pub(in crate::statements::follower) not_before: Mono,
    /// The number of consecutive mirrors that have failed soon after they were built.
    pub(in crate::statements::follower) failures: u32,
}

/// A replica's state of a mirror on another instance.
pub struct ServedMirror {
    pub(in crate::statements::follower) number: u64,
    pub(in crate::statements::follower) last_contact: Mono,
    /// The index up to which the mirror has the log, if this replica is its source.
    pub(in crate::statements::follower) position: Option<LogIndex>,
    /// The scan of the snapshot at `position`, until the mirror has all rows.
    pub(in crate::statements::follower) scan: Option<SnapshotScan>,
    /// The holds that this replica has taken as the leader, oldest first.
    pub(in crate::statements::follower) holds: Vec<MirrorHold>,
}
