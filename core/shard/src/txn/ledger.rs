//! The replicated state of a replica set other than its rows: two-phase commit records and bucket
//! ownership.
//!
//! # Two-phase commit
//!
//! A transaction that writes to several replica sets is *prepared* on each of them, which logs its
//! writes and blocks other writers of these keys. One participant, the *primary*, decides the
//! outcome with an entry in its own log, and the others follow.
//!
//! ```text
//!   primary   Prepare ─── End, commit ─────────────── Forget
//!                             │ reply to the client       ▲ all participants have committed
//!   other     Prepare ────────┴──────► End, commit ───────┘
//! ```
//!
//! A prepared participant that times out asks the primary for the outcome. If no decision is
//! logged, the primary aborts (presumed abort). The primary therefore keeps a commit decision until
//! all participants know it, but keeps no record of an abort: a later inquiry finds no decision,
//! and none can follow, because the transaction is no longer prepared on the primary.
//!
//! # Bucket ownership
//!
//! A replica set's log is authoritative for the buckets that it owns, and the ring's bucket map is
//! only a routing hint. A bucket has at most one owner, because a migration passes through both
//! logs and increments the bucket's epoch:
//!
//! ```text
//!   source        Leave ── rows ──────────────── Given            no owner from Leave to Own
//!                           │                      │
//!   destination           Arrive … Arrive ────────Own
//! ```
//!
//! Transaction records take effect when the leader appends them, and are rolled back if it loses
//! leadership. Bucket changes take effect only when they commit. The source keeps serving a bucket
//! until then, and sends its rows only after all writes made in the meantime are committed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::rc::Rc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{BucketId, GroupId, LogIndex, TableId, TransactionId, Wire, wire_struct};
use basalt_storage::key::Key;
use basalt_types::RowWrite;
use xxhash_rust::xxh3::xxh3_64;

/// The number of recent bucket ownership changes that are remembered for read validation.
const CHANGES_KEPT: usize = 100_000;

/// The two-phase commit state of a distributed transaction on one participant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// The transaction is prepared and waits for the decision.
    Prepared(Rc<Prepared>),
    /// This replica set is the primary participant and has decided to commit. The participants in
    /// `others` may not know the decision yet.
    Committed { others: Vec<GroupId> },
}

/// A participant's prepared share of a distributed transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prepared {
    /// The primary participant, which decides the outcome.
    pub anchor: GroupId,
    pub writes: Vec<RowWrite>,
    /// The tables that hold the transaction's intents, if it is too large for one entry. `writes`
    /// is then empty.
    pub intents: BTreeSet<TableId>,
}

/// A replica set's ownership state of one bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holding {
    /// The ownership epoch, which increases by one with each new owner.
    pub epoch: u32,
    pub state: HoldingState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HoldingState {
    /// The replica set has the rows and serves reads and writes.
    Owned,
    /// The rows are being migrated to `to`, and can be neither read nor written.
    Leaving { to: GroupId },
    /// The rows were transferred to `to` by the given attempt and dropped. `to` may have passed
    /// them on.
    Given { to: GroupId, attempt: u64 },
    /// The rows are being received from `from` in the given attempt. `next` is the next expected
    /// part, and `is_complete` means that the last part has arrived.
    Arriving { from: GroupId, attempt: u64, next: u32, is_complete: bool },
}

/// A step in the migration of buckets from a source to a destination replica set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BucketChange {
    /// On the source: stops serving the buckets.
    Leave { buckets: Vec<BucketId>, to: GroupId },
    /// On the source: cancels the migration and resumes serving the buckets.
    Stay { buckets: Vec<BucketId> },
    /// On the destination: ingests one part of the rows.
    Arrive(Arrival),
    /// On the source: gives up ownership and drops the rows, because the destination has all of
    /// them.
    Given { buckets: Vec<BucketId>, attempt: u64 },
    /// On the destination: starts serving the buckets.
    Own { buckets: Vec<BucketId>, from: GroupId, attempt: u64 },
}

/// One part of the rows of migrating buckets. Parts are numbered from 0, and the final one has
/// `is_last` set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Arrival {
    pub from: GroupId,
    /// The number of the source's transfer attempt, which increases with each retry.
    pub attempt: u64,
    /// The buckets, each with the epoch in which the destination will own it.
    pub buckets: Vec<(BucketId, u32)>,
    pub part: u32,
    pub is_last: bool,
    pub rows: Vec<RowWrite>,
}

wire_struct!(Arrival { from, attempt, buckets, part, is_last, rows });

type Place = (TableId, BucketId, Key);

/// The two-phase commit records and the bucket ownership of a replica set.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    transactions: BTreeMap<TransactionId, Record>,
    /// The prepared subset of `transactions`. It is indexed separately because decision records are
    /// long-lived.
    prepared: BTreeMap<TransactionId, Rc<Prepared>>,
    /// The keys written by prepared transactions.
    writers: BTreeMap<Place, TransactionId>,
    /// The prepared transaction that owns the store's intents, if any.
    large: Option<(TransactionId, Rc<Prepared>)>,
    /// The replica set's Raft group. The first replica set of a cluster initially owns all buckets.
    group: GroupId,
    /// The buckets whose state has changed since the replica set was created.
    buckets: BTreeMap<BucketId, Holding>,
    /// The number of entries in `buckets` that are not owned.
    not_owned: usize,
    /// The previous transaction records replaced by entries that may still be rolled back, in log
    /// order.
    undo: VecDeque<(LogIndex, TransactionId, Option<Record>)>,
    /// The number of ownership changes since the instance started. `changed` has the buckets of the
    /// latest ones.
    changes: u64,
    changed: VecDeque<BucketId>,
    /// The number of ownership changes in which a bucket was lost.
    departures: u64,
}

impl Ledger {
    /// Creates the ledger of a replica set with an empty log. The first one of a cluster owns all
    /// buckets.
    pub fn new(group: GroupId) -> Ledger {
        Ledger { group, ..Ledger::default() }
    }

    fn began_with_all(&self) -> bool {
        self.group == GroupId::FIRST
    }

    // Transactions

    /// Applies the entry at `index` that prepares a transaction.
    pub fn prepare(&mut self, index: LogIndex, transaction: TransactionId, prepared: Prepared) {
        self.record(index, transaction, Some(Record::Prepared(Rc::new(prepared))));
    }

    /// Applies the entry at `index` that commits or aborts a prepared transaction. Returns its
    /// prepared writes, or `None` if it is not prepared. The primary participant records a commit
    /// decision, together with the `others` that it must notify.
    pub fn end(
        &mut self,
        index: LogIndex,
        transaction: TransactionId,
        commit: bool,
        others: &[GroupId],
    ) -> Option<Rc<Prepared>> {
        let Some(Record::Prepared(prepared)) = self.transactions.get(&transaction) else {
            return None;
        };
        let prepared = prepared.clone();
        let is_asked_for = commit && prepared.anchor == self.group;
        let record = is_asked_for.then(|| Record::Committed { others: others.to_vec() });
        self.record(index, transaction, record);
        Some(prepared)
    }

    /// Applies the entry at `index` that deletes decision records that no participant needs
    /// anymore.
    pub fn forget(&mut self, index: LogIndex, transactions: &[TransactionId]) {
        for transaction in transactions {
            if let Some(Record::Committed { .. }) = self.transactions.get(transaction) {
                self.record(index, *transaction, None);
            }
        }
    }

    fn record(&mut self, index: LogIndex, id: TransactionId, record: Option<Record>) {
        let before = self.put_record(id, record);
        self.undo.push_back((index, id, before));
    }

    fn put_record(&mut self, id: TransactionId, record: Option<Record>) -> Option<Record> {
        let place = |write: &RowWrite| (write.table, write.bucket, Key::new(&write.key));
        let before = self.transactions.remove(&id);
        if let Some(Record::Prepared(prepared)) = &before {
            self.prepared.remove(&id);
            for write in &prepared.writes {
                self.writers.remove(&place(write));
            }
            self.large.take_if(|(large, _)| *large == id);
        }
        if let Some(Record::Prepared(prepared)) = &record {
            self.prepared.insert(id, prepared.clone());
            self.writers.extend(prepared.writes.iter().map(|write| (place(write), id)));
            if !prepared.intents.is_empty() {
                assert!(self.large.is_none(), "two transactions have prepared intents");
                self.large = Some((id, prepared.clone()));
            }
        }
        self.transactions.extend(record.map(|record| (id, record)));
        before
    }

    pub fn transaction(&self, id: TransactionId) -> Option<&Record> {
        self.transactions.get(&id)
    }

    /// Returns whether there is any prepared transaction or decision record.
    pub fn has_transactions(&self) -> bool {
        !self.transactions.is_empty()
    }

    /// Returns the transaction records in id order, after `last` or from the start if it is `None`.
    pub fn transactions_behind(
        &self,
        last: Option<TransactionId>,
    ) -> impl Iterator<Item = (TransactionId, &Record)> {
        let from = last.map_or(Bound::Unbounded, Bound::Excluded);
        let behind = self.transactions.range((from, Bound::Unbounded));
        behind.map(|(id, record)| (*id, record))
    }

    /// Returns the prepared transactions.
    pub fn prepared(&self) -> impl Iterator<Item = (TransactionId, &Prepared)> {
        self.prepared.iter().map(|(id, prepared)| (*id, &**prepared))
    }

    /// Returns whether any transaction with writes is prepared on this replica set.
    pub fn has_prepared(&self) -> bool {
        !self.writers.is_empty() || self.large.is_some()
    }

    /// Returns whether the store's intents are prepared, in which case they survive leader changes
    /// until the primary participant decides.
    pub fn has_prepared_intents(&self) -> bool {
        self.large.is_some()
    }

    /// Like [`Ledger::has_prepared_intents`], but also requires that no uncommitted entry prepares
    /// or ends that transaction.
    pub fn has_settled_intents(&self) -> bool {
        let is_settled = |id| self.undo.iter().all(|(_, changed, _)| *changed != id);
        self.large.as_ref().is_some_and(|(id, _)| is_settled(*id))
    }

    /// Returns the prepared transaction that has intents in `table`, if any.
    fn large_writer_to(&self, table: TableId) -> Option<TransactionId> {
        let large = self.large.as_ref().filter(|(_, prepared)| prepared.intents.contains(&table));
        large.map(|(id, _)| *id)
    }

    /// Returns the prepared transaction that writes the key of `write` or has intents in its table.
    fn writer_of(&self, write: &RowWrite) -> Option<TransactionId> {
        let place = (write.table, write.bucket, Key::new(&write.key));
        self.large_writer_to(write.table).or_else(|| self.writers.get(&place).copied())
    }

    /// Returns any prepared transaction that writes to `table`.
    pub fn writer_to(&self, table: TableId) -> Option<TransactionId> {
        if let Some(large) = self.large_writer_to(table) {
            return Some(large);
        }
        let from = (table, BucketId(0), Key::new(&[]));
        let first = self.writers.range(from..).next();
        first.filter(|((written, ..), _)| *written == table).map(|(_, id)| *id)
    }

    /// Returns a prepared transaction other than `transaction` that conflicts with one of `writes`.
    pub fn in_the_way(
        &self,
        writes: &[RowWrite],
        who: Option<TransactionId>,
    ) -> Option<TransactionId> {
        if !self.has_prepared() {
            return None;
        }
        let mut writers = writes.iter().filter_map(|write| self.writer_of(write));
        writers.find(|writer| Some(*writer) != who)
    }

    // Buckets

    /// Returns whether this replica set owns and serves `bucket`.
    pub fn owns(&self, bucket: BucketId) -> bool {
        match self.buckets.get(&bucket) {
            Some(Holding { state: HoldingState::Leaving { .. }, .. }) => {
                basalt_runtime::canary!(ServeLeavingBucket)
            }
            Some(holding) => holding.state == HoldingState::Owned,
            None => self.began_with_all(),
        }
    }

    /// Returns whether this replica set owns `bucket` or has received all its rows in a migration.
    /// While rows are missing, the source still has all of them.
    pub fn has_rows_of(&self, bucket: BucketId) -> bool {
        use HoldingState::{Arriving, Owned};
        let held = self.holding(bucket);
        held.is_some_and(|held| matches!(held.state, Owned | Arriving { is_complete: true, .. }))
    }

    /// Returns whether this replica set owns every bucket.
    pub fn owns_all(&self) -> bool {
        self.began_with_all() && self.not_owned == 0
    }

    /// Returns how many of the cluster's `all` buckets this replica set owns, excluding the bucket
    /// of global tables.
    pub fn owned(&self, all: u16) -> usize {
        let global = self.buckets.get(&BucketId::GLOBAL);
        let (known, not_owned) = match global.map(|held| held.state == HoldingState::Owned) {
            None => (self.buckets.len(), self.not_owned),
            Some(true) => (self.buckets.len() - 1, self.not_owned),
            Some(false) => (self.buckets.len() - 1, self.not_owned - 1),
        };
        let began_with = if self.began_with_all() { usize::from(all) } else { known };
        // Saturate, because `all` is 0 until the ring's state is known.
        began_with.saturating_sub(not_owned)
    }

    pub fn holding(&self, bucket: BucketId) -> Option<Holding> {
        let first = Holding { epoch: 1, state: HoldingState::Owned };
        self.buckets.get(&bucket).copied().or(self.began_with_all().then_some(first))
    }

    /// Returns the buckets that have taken part in a migration, with their ownership state.
    pub fn holdings(&self) -> impl Iterator<Item = (BucketId, Holding)> {
        self.buckets.iter().map(|(bucket, holding)| (*bucket, *holding))
    }

    /// Returns the buckets that are being migrated to another replica set.
    pub fn leaving(&self) -> impl Iterator<Item = BucketId> {
        let leaves = |(_, held): &(_, Holding)| matches!(held.state, HoldingState::Leaving { .. });
        self.holdings().filter(leaves).map(|(bucket, _)| bucket)
    }

    /// Applies a committed bucket change. A stale or duplicate change has no effect. Returns the
    /// buckets whose rows must be dropped, and the buckets for which the change's rows must be
    /// inserted.
    pub fn change_buckets(&mut self, change: &BucketChange) -> (Vec<BucketId>, Vec<BucketId>) {
        use HoldingState::{Arriving, Given, Leaving, Owned};
        let (mut emptied, mut arrived) = (Vec::new(), Vec::new());
        let known = |ledger: &Ledger, bucket: BucketId| {
            ledger
                .holding(bucket)
                .unwrap_or(Holding { epoch: 0, state: Given { to: GroupId(0), attempt: 0 } })
        };
        match change {
            BucketChange::Leave { buckets, to } => {
                for bucket in buckets {
                    let held = known(self, *bucket);
                    if held.state == Owned {
                        self.hold(*bucket, Holding { state: Leaving { to: *to }, ..held });
                    }
                }
            }
            BucketChange::Stay { buckets } => {
                for bucket in buckets {
                    let held = known(self, *bucket);
                    if matches!(held.state, Leaving { .. }) {
                        self.hold(*bucket, Holding { state: Owned, ..held });
                    }
                }
            }
            BucketChange::Given { buckets, attempt } => {
                for bucket in buckets {
                    let held = known(self, *bucket);
                    if let Leaving { to } = held.state {
                        self.hold(
                            *bucket,
                            Holding { state: Given { to, attempt: *attempt }, ..held },
                        );
                        emptied.push(*bucket);
                    }
                }
            }
            BucketChange::Arrive(arrival) => {
                for (bucket, epoch) in &arrival.buckets {
                    let held = known(self, *bucket);
                    if !arrival.follows(held, *epoch) {
                        continue;
                    }
                    if arrival.part == 0 && !basalt_runtime::canary!(KeepRowsOfFailedMove) {
                        emptied.push(*bucket);
                    }
                    let Arrival { from, attempt, part, is_last, .. } = *arrival;
                    let state = Arriving { from, attempt, next: part + 1, is_complete: is_last };
                    self.hold(*bucket, Holding { epoch: *epoch, state });
                    arrived.push(*bucket);
                }
            }
            BucketChange::Own { buckets, from, attempt } => {
                for bucket in buckets {
                    let held = known(self, *bucket);
                    if let Arriving { is_complete: true, .. } = held.state
                        && held.came_by(*from, *attempt)
                    {
                        self.hold(*bucket, Holding { state: Owned, ..held });
                    }
                }
            }
        }
        (emptied, arrived)
    }

    fn hold(&mut self, bucket: BucketId, holding: Holding) {
        let is_owned = holding.state == HoldingState::Owned;
        let before = self.owns(bucket);
        let replaced = self.buckets.insert(bucket, holding);
        self.not_owned -= usize::from(replaced.is_some_and(|h| h.state != HoldingState::Owned));
        self.not_owned += usize::from(!is_owned);
        if is_owned != before {
            self.changes += 1;
            self.departures += u64::from(before);
            self.changed.push_back(bucket);
            if self.changed.len() > CHANGES_KEPT {
                self.changed.pop_front();
            }
        }
    }

    /// Returns the number of ownership changes so far, to pass to [`Ledger::changed_since`] later.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Returns a counter that increases whenever this replica set stops serving a bucket.
    pub fn departures(&self) -> u64 {
        self.departures
    }

    /// Returns whether the ownership of one of `buckets` (any bucket if `None`) may have changed
    /// since [`Ledger::changes`] returned `changes`.
    pub fn changed_since(&self, changes: u64, buckets: Option<&BTreeSet<BucketId>>) -> bool {
        let count = (self.changes - changes) as usize;
        let Some(buckets) = buckets else { return count > 0 };
        count > self.changed.len()
            || self.changed.iter().rev().take(count).any(|bucket| buckets.contains(bucket))
    }

    // Undo

    /// Records that the entries up to `index` are committed, and drops their undo information.
    pub fn committed(&mut self, index: LogIndex) {
        while self.undo.front().is_some_and(|(at, ..)| *at <= index) {
            self.undo.pop_front();
        }
    }

    /// Rolls back the transaction records of the entries after `index`, which must not precede the
    /// commit index.
    pub fn undo_above(&mut self, index: LogIndex) {
        while self.undo.back().is_some_and(|(at, ..)| *at > index) {
            let Some((_, id, before)) = self.undo.pop_back() else { break };
            self.put_record(id, before);
        }
    }

    /// Returns a copy of the ledger as of the applied entry at `index`.
    pub fn as_of(&self, index: LogIndex) -> Ledger {
        let mut ledger = self.clone();
        ledger.undo_above(index);
        if basalt_runtime::canary!(SnapshotOmitsTransactions) {
            ledger.transactions.clear();
        }
        ledger
    }

    /// Returns a hash of the ledger, which is equal on replicas that have applied the same entries.
    pub fn digest(&self) -> u64 {
        if self.transactions.is_empty() && self.buckets.is_empty() {
            return 0;
        }
        let mut w = Writer::new();
        self.write(&mut w);
        xxh3_64(w.as_slice())
    }
}

impl Holding {
    /// Returns whether the bucket is being received from `source` in the given attempt.
    pub fn came_by(&self, giver: GroupId, its_attempt: u64) -> bool {
        matches!(self.state, HoldingState::Arriving { from, attempt, .. } if (from, attempt) == (giver, its_attempt))
    }
}

impl Arrival {
    /// Creates a cancellation: an attempt without rows. It supersedes earlier attempts, whose rows
    /// the destination then drops.
    pub fn cancellation(from: GroupId, attempt: u64, buckets: Vec<(BucketId, u32)>) -> Arrival {
        Arrival { from, attempt, buckets, part: 0, is_last: false, rows: Vec::new() }
    }

    pub fn is_cancellation(&self) -> bool {
        self.part == 0 && !self.is_last && self.rows.is_empty()
    }

    /// Returns whether this attempt supersedes `ownership`, which must stem from an earlier attempt
    /// of the same source in the same epoch.
    pub fn ends(&self, held: Holding, epoch: u32) -> bool {
        let is_earlier = matches!(held.state, HoldingState::Arriving { from, attempt, .. }
            if from == self.from && attempt < self.attempt);
        is_earlier && held.epoch == epoch
    }

    /// Returns whether this part is the one that a bucket in the state `ownership` expects next.
    fn follows(&self, held: Holding, epoch: u32) -> bool {
        let Arrival { from, attempt, part, .. } = *self;
        match held.state {
            HoldingState::Arriving { next, .. }
                if held.epoch == epoch && held.came_by(from, attempt) =>
            {
                part == next
            }
            HoldingState::Arriving { attempt: before, .. } if held.epoch == epoch => {
                part == 0 && attempt > before
            }
            HoldingState::Arriving { .. } | HoldingState::Given { .. } => {
                part == 0 && epoch > held.epoch
            }
            HoldingState::Owned | HoldingState::Leaving { .. } => false,
        }
    }
}

/// Encodes the transaction records, the group id, and the ownership of the migrated buckets.
impl Wire for Ledger {
    fn write(&self, w: &mut Writer) {
        self.transactions.write(w);
        self.group.write(w);
        self.buckets.write(w);
    }

    fn read(r: &mut Reader) -> CodecResult<Ledger> {
        let transactions: BTreeMap<TransactionId, Record> = Wire::read(r)?;
        let (group, buckets): (GroupId, BTreeMap<BucketId, Holding>) = Wire::read(r)?;
        let mut ledger = Ledger::new(group);
        for (id, record) in transactions {
            ledger.put_record(id, Some(record));
        }
        for (bucket, holding) in buckets {
            ledger.hold(bucket, holding);
        }
        Ok(ledger)
    }
}

impl Wire for Record {
    fn write(&self, w: &mut Writer) {
        match self {
            Record::Prepared(prepared) => {
                w.u8(1);
                prepared.write(w);
            }
            Record::Committed { others } => {
                w.u8(2);
                others.write(w);
            }
        }
    }

    fn read(r: &mut Reader) -> CodecResult<Record> {
        Ok(match r.u8()? {
            1 => Record::Prepared(Rc::new(Wire::read(r)?)),
            2 => Record::Committed { others: Wire::read(r)? },
            tag => return r.unknown_tag(tag),
        })
    }
}

wire_struct!(Prepared { anchor, writes, intents });

impl Wire for Holding {
    fn write(&self, w: &mut Writer) {
        self.epoch.write(w);
        match self.state {
            HoldingState::Owned => w.u8(1),
            HoldingState::Leaving { to } => {
                w.u8(2);
                to.write(w);
            }
            HoldingState::Given { to, attempt } => {
                w.u8(3);
                to.write(w);
                attempt.write(w);
            }
            HoldingState::Arriving { from, attempt, next, is_complete } => {
                w.u8(4);
                from.write(w);
                attempt.write(w);
                next.write(w);
                is_complete.write(w);
            }
        }
    }

    fn read(r: &mut Reader) -> CodecResult<Holding> {
        let epoch = Wire::read(r)?;
        let state = match r.u8()? {
            1 => HoldingState::Owned,
            2 => HoldingState::Leaving { to: Wire::read(r)? },
            3 => HoldingState::Given { to: Wire::read(r)?, attempt: Wire::read(r)? },
            4 => HoldingState::Arriving {
                from: Wire::read(r)?,
                attempt: Wire::read(r)?,
                next: Wire::read(r)?,
                is_complete: Wire::read(r)?,
            },
            tag => return r.unknown_tag(tag),
        };
        Ok(Holding { epoch, state })
    }
}

impl Wire for BucketChange {
    fn write(&self, w: &mut Writer) {
        match self {
            BucketChange::Leave { buckets, to } => {
                w.u8(1);
                buckets.write(w);
                to.write(w);
            }
            BucketChange::Stay { buckets } => {
                w.u8(2);
                buckets.write(w);
            }
            BucketChange::Arrive(arrival) => {
                w.u8(3);
                arrival.write(w);
            }
            BucketChange::Given { buckets, attempt } => {
                w.u8(4);
                buckets.write(w);
                attempt.write(w);
            }
            BucketChange::Own { buckets, from, attempt } => {
                w.u8(5);
                buckets.write(w);
                from.write(w);
                attempt.write(w);
            }
        }
    }

    fn read(r: &mut Reader) -> CodecResult<BucketChange> {
        Ok(match r.u8()? {
            1 => BucketChange::Leave { buckets: Wire::read(r)?, to: Wire::read(r)? },
            2 => BucketChange::Stay { buckets: Wire::read(r)? },
            3 => BucketChange::Arrive(Wire::read(r)?),
            4 => BucketChange::Given { buckets: Wire::read(r)?, attempt: Wire::read(r)? },
            5 => BucketChange::Own {
                buckets: Wire::read(r)?,
                from: Wire::read(r)?,
                attempt: Wire::read(r)?,
            },
            tag => return r.unknown_tag(tag),
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use basalt_base::InstanceId;

    fn id(number: u64) -> TransactionId {
        TransactionId { instance: InstanceId(1), number }
    }

    fn write(key: u8) -> RowWrite {
        RowWrite {
            table: TableId(9),
            bucket: BucketId(u16::from(key)),
            key: Bytes::copy_from_slice(&[key]),
            row: None,
        }
    }

    fn arrival(epoch: u32, attempt: u64, part: u32, is_last: bool) -> BucketChange {
        let (from, buckets) = (GroupId(1), vec![(BucketId(7), epoch)]);
        BucketChange::Arrive(Arrival { from, attempt, buckets, part, is_last, rows: Vec::new() })
    }

    #[test]
    fn a_bucket_is_served_by_one_of_two_at_most_and_by_who_has_all_rows() {
        let (mut giver, mut taker) = (Ledger::new(GroupId(1)), Ledger::new(GroupId(2)));
        let (bucket, to) = (BucketId(7), GroupId(2));
        let own = |attempt| BucketChange::Own { buckets: vec![bucket], from: GroupId(1), attempt };
        assert!(giver.owns_all() && giver.owns(bucket) && taker.owned(3000) == 0);
        giver.change_buckets(&BucketChange::Leave { buckets: vec![bucket], to });
        assert!(!giver.owns(bucket) && !giver.owns_all() && giver.owns(BucketId(8)));
        taker.change_buckets(&arrival(2, 1, 0, false));
        taker.change_buckets(&arrival(2, 1, 2, true));
        taker.change_buckets(&own(1));
        assert!(!taker.owns(bucket), "the second part is missing");
        // The source retries, and parts of its first attempt arrive late.
        assert_eq!(taker.change_buckets(&arrival(2, 2, 0, false)), (vec![bucket], vec![bucket]));
        assert_eq!(taker.change_buckets(&arrival(2, 1, 0, false)), (vec![], vec![]));
        taker.change_buckets(&arrival(2, 1, 1, true));
        taker.change_buckets(&own(2));
        assert!(!taker.owns(bucket));
        taker.change_buckets(&arrival(2, 2, 1, true));
        let given = BucketChange::Given { buckets: vec![bucket], attempt: 2 };
        assert_eq!(giver.change_buckets(&given), (vec![bucket], vec![]));
        giver.change_buckets(&BucketChange::Stay { buckets: vec![bucket] });
        taker.change_buckets(&own(1));
        assert!(!giver.owns(bucket) && !taker.owns(bucket));
        taker.change_buckets(&own(2));
        assert!(taker.owns(bucket) && taker.owned(3000) == 1 && !taker.owns_all());
        // A stale part must not drop the rows of an owned bucket.
        assert_eq!(taker.change_buckets(&arrival(2, 3, 0, false)), (vec![], vec![]));
        assert!(taker.owns(bucket));
    }

    proptest! {
        /// Rolling back to an entry restores the ledger as of that entry, and encoding round-trips.
        #[test]
        fn undo_and_codec_give_what_was(steps in prop::collection::vec((0..9u8, 0..4u8), 0..40), keep in 0..40u64) {
            let mut ledger = Ledger::new(GroupId(1));
            let mut kept = ledger.digest();
            for (at, (what, number)) in steps.into_iter().enumerate() {
                let index = LogIndex(at as u64 + 1);
                let (id, buckets) = (id(number.into()), vec![BucketId(number.into())]);
                match what {
                    0 | 1 if ledger.transaction(id).is_none() => {
                        let (anchor, writes) = (GroupId(1), vec![write(number)]);
                        ledger.prepare(index, id, Prepared { anchor, writes, intents: BTreeSet::new() });
                    }
                    2 => drop(ledger.end(index, id, true, &[GroupId(2)])),
                    3 => drop(ledger.end(index, id, false, &[])),
                    4 => ledger.forget(index, &[id]),
                    5 if index.0 <= keep => {
                        ledger.change_buckets(&BucketChange::Leave { buckets, to: GroupId(2) });
                    }
                    6 if index.0 <= keep => drop(ledger.change_buckets(&BucketChange::Stay { buckets })),
                    7 if index.0 <= keep => drop(ledger.change_buckets(&BucketChange::Given { buckets, attempt: 1 })),
                    _ => {}
                }
                if index.0 == keep {
                    kept = ledger.digest();
                }
            }
            ledger.committed(LogIndex(0));
            let mut w = Writer::new();
            ledger.write(&mut w);
            let read = Ledger::read(&mut Reader::new(w.into_bytes(), "ledger")).unwrap();
            prop_assert_eq!(read.digest(), ledger.digest());
            prop_assert_eq!(read.not_owned, ledger.not_owned);
            prop_assert_eq!(&read.writers, &ledger.writers);
            if keep > 0 && keep <= ledger.undo.back().map_or(0, |(at, ..)| at.0) {
                prop_assert_eq!(ledger.as_of(LogIndex(keep)).digest(), kept);
            }
        }
    }
}
