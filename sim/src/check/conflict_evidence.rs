//! Checks the row and the transaction that a serialization failure names, against the logs of the
//! replica sets, and the transactions that a deadlock names against the lock tables.

use std::collections::{BTreeMap, BTreeSet};

use basalt_core::Instance;
use basalt_core::base::{GroupId, LogIndex, Term, TransactionId};
use basalt_core::shard::txn::ShardEntry;
use basalt_core::shard::txn::ledger::BucketChange;
use basalt_core::types::memcomparable::{self, KeyOrder};
use basalt_core::types::{Datum, RowWrite, SqlType, lsn};

use super::disturbances::Period;
use crate::node::GroupView;

/// The words of a deadlock that precede its blockers.
pub const CYCLE: &str = " waits for transaction ";

/// The writes that leaders have logged, whether or not their entries have committed.
#[derive(Debug, Default)]
pub struct LoggedWrites {
    /// The index up to which the log of each term has been read.
    read: BTreeMap<(GroupId, Term), LogIndex>,
    /// The undecided writes of each prepared transaction, and under `None` those of a large one.
    pending: BTreeMap<(GroupId, Option<TransactionId>), Vec<RowWrite>>,
    /// The writes of the transactions, by the words with which an error would name them.
    named: BTreeMap<String, Vec<RowWrite>>,
    /// The rows that have migrated, and thereby got a stamp that is not their writer's.
    migrated: Vec<RowWrite>,
}

impl LoggedWrites {
    /// Reads the entries that `node`, whose Raft states are `views`, has appended as a leader.
    pub fn observe(&mut self, views: &[GroupView], node: &Instance) {
        for view in views.iter().filter(|view| view.is_leader && view.group != GroupId::RING) {
            let read = self.read.insert((view.group, view.term), view.last).unwrap_or(view.last);
            for index in read.0 + 1..=view.last.0 {
                for entry in node.shard_entries(view.group, LogIndex(index)) {
                    self.record(view.group, entry);
                }
            }
        }
    }

    pub fn record(&mut self, group: GroupId, entry: ShardEntry) {
        use ShardEntry::*;
        let mut take_intents = || self.pending.remove(&(group, None)).unwrap_or_default();
        let (stamp, writes) = match entry {
            Write { timestamp, writes, .. } => (timestamp, writes),
            Fill { timestamp, writes, .. } => (timestamp, writes.to_row_writes()),
            Forwarded { timestamp, writes, .. } => (timestamp, writes.unwrap_or_else(take_intents)),
            Decision { commit: Some(stamp) } => (stamp, take_intents()),
            End { commit: Some(stamp), transaction, .. } => {
                (stamp, self.pending.entry((group, Some(transaction))).or_default().clone())
            }
            Prepare { transaction, writes, .. } => return self.prepare(group, transaction, writes),
            PrepareIntents { transaction, .. } => {
                let writes = take_intents();
                return self.prepare(group, transaction, writes);
            }
            Intents { writes, .. }
            | StagedIntents { writes, .. }
            | DeferredWrites { writes, .. } => {
                return self.pending.entry((group, None)).or_default().extend(writes);
            }
            Buckets(BucketChange::Arrive(part)) => return self.migrated.extend(part.rows),
            _ => return,
        };
        let name = format!("committed at {}", lsn::format(stamp.0));
        self.named.entry(name).or_default().extend(writes);
    }

    fn prepare(&mut self, group: GroupId, id: TransactionId, writes: Vec<RowWrite>) {
        let name = format!("instance {} is committing", id.instance);
        self.named.entry(name).or_default().extend_from_slice(&writes);
        self.pending.insert((group, Some(id)), writes);
    }

    /// Returns whether the transaction that `error` names, if any, has written the named key.
    pub fn confirms(&self, error: &str) -> bool {
        let Some((_, name)) = error.split_once(" by a transaction that ") else { return true };
        // Further lines of the detail describe the statements and the replay.
        let name = name.lines().next().unwrap_or_default();
        // The log entry is the same, whether or not it has reached a quorum.
        let name = name.replace("is committing at", "committed at");
        let id = named_row(error).and_then(|(_, key)| key?.parse::<i32>().ok());
        let encode = |(ty, value)| {
            let mut bytes = Vec::new();
            memcomparable::encode(ty, &value, KeyOrder::ASCENDING, &mut bytes).expect("an integer");
            bytes
        };
        let values =
            |id| [(SqlType::Int4, Datum::Int4(id)), (SqlType::Int8, Datum::Int8(id.into()))];
        let keys = id.map(|id| values(id).map(encode));
        let migrated = self.migrated.iter().filter(|_| name.starts_with("committed"));
        let mut writes =
            self.named.get(name.trim_end_matches('.')).into_iter().flatten().chain(migrated);
        // The stored key can also have the columns by which the table is distributed.
        let has =
            |write: &RowWrite, key: &[u8]| write.key.windows(key.len()).any(|part| part == key);
        writes.any(|write| keys.iter().all(|keys| keys.iter().any(|key| has(write, key))))
    }
}

/// The transactions that have been seen waiting for a lock.
#[derive(Clone, Debug, Default)]
pub struct LockWaits {
    /// The waiters, by the names that an error would give them.
    waiters: BTreeSet<String>,
    /// The number of the latest wait for a row on each host.
    latest: BTreeMap<u16, u64>,
    /// The times of the turns in which a wait has both begun and ended.
    unseen_ns: Vec<u64>,
}

impl LockWaits {
    /// Reads the lock tables of `node`, the instance on `host`, after a turn.
    pub fn observe(&mut self, now_ns: u64, host: u16, node: &Instance) {
        let (latest, waits) = node.lock_waits();
        let earlier =
            self.latest.insert(host, latest).filter(|known| *known <= latest).unwrap_or(0);
        if (waits.iter().filter(|(_, number)| *number > earlier).count() as u64) < latest - earlier
        {
            self.unseen_ns.push(now_ns);
        }
        self.waiters.extend(waits.iter().map(|(id, _)| format!("{}/{}", id.instance, id.number)));
    }

    /// Returns whether one of the blockers that the deadlock `error` names has itself waited, as it
    /// must in a cycle. The victim ran `during` this period.
    pub fn confirms(&self, error: &str, during: Period) -> bool {
        let Some((_, blockers)) = error.split_once(CYCLE) else { return false };
        blockers.split([' ', ',']).any(|word| self.waiters.contains(word))
            || self.unseen_ns.iter().any(|ns| during.contains(*ns))
    }
}

/// Returns the table that `error` names, without the suffix of a partition, and the row's key if
/// it gives one.
pub(super) fn named_row(error: &str) -> Option<(&str, Option<&str>)> {
    let (subject, rest) = error.split_once(" of relation \"")?;
    let values = subject
        .split_once("Key (id")
        .or(subject.split_once("Key (k"))
        .and_then(|(_, key)| key.split_once("=("));
    Some((
        rest.split(['"', '_']).next()?,
        values.and_then(|(_, values)| values.split([',', ')']).next()),
    ))
}
