//! What a replica set's log says besides rows: which buckets it answers for, and the transactions over several
//! replica sets that it takes part in.
//!
//! # Transactions
//!
//! A transaction that has written in several replica sets is *prepared* in each: its writes are in the log, and nobody
//! else may write to these keys. One of them, the *anchor*, decides by an entry of its own log; the others follow.
//!
//! ```text
//!   anchor    Prepare ─── End, commit ─────────────── Forget
//!                             │ the client is told        ▲ everybody has carried it out
//!   other     Prepare ────────┴──────► End, commit ───────┘
//! ```
//!
//! Who has prepared and hears nothing asks the anchor. Where that has decided nothing, it decides then: never.
//! So an anchor keeps what it has decided until every other one knows, and of transactions that were given up it keeps
//! nothing: whoever asks later finds no decision, and there will be none, as the anchor has not prepared any more.
//!
//! # Buckets
//!
//! The log of a replica set is the truth about the buckets that it has; the ring's map is a hint where to ask. A bucket
//! has one owner at any time, as its ownership passes through two logs, with a higher epoch each time:
//!
//! ```text
//!   giver      Leave ── rows ──────────────── Given            no owner from Leave to Own
//!                        │                      │
//!   taker              Arrive … Arrive ────────Own
//! ```
//!
//! What is said of transactions takes effect when a leader appends it, and is undone with a lead that is lost. What is
//! said of buckets takes effect when it is committed: a leader goes on serving a bucket for so long, and the giver sends
//! its rows only once everything is committed that was written meanwhile.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::rc::Rc;

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{BucketId, GroupId, LogIndex, TableId, TransactionId, Wire, wire_struct};
use basalt_storage::key::Key;
use basalt_types::RowWrite;
use xxhash_rust::xxh3::xxh3_64;

/// Buckets on their way keep no more of their past than this many changes of the ownership here.
const CHANGES_KEPT: usize = 100_000;

/// What is known of a transaction over several replica sets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// It can be committed here.
    Prepared(Rc<Prepared>),
    /// This replica set is the anchor and has decided to commit. These may not know yet.
    Committed { others: Vec<GroupId> },
}

/// A replica set's part of a transaction that can be committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prepared {
    /// The replica set that decides.
    pub anchor: GroupId,
    pub writes: Vec<RowWrite>,
    /// Where it is too large for one entry, its rows are the intents of the store instead: in these tables.
    pub intents: BTreeSet<TableId>,
}

/// What a replica set has of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holding {
    /// Grows by one with each owner.
    pub epoch: u32,
    pub state: HoldingState,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HoldingState {
    /// Its rows, for all to read and write.
    Owned,
    /// Its rows, on their way to another replica set. Nobody reads or writes them.
    Leaving { to: GroupId },
    /// Nothing: `to` has it, by this attempt to send it, or has passed it on.
    Given { to: GroupId, attempt: u64 },
    /// Some of its rows, or all that `is_complete` says, which came in this attempt of the giver.
    Arriving { from: GroupId, attempt: u64, next: u32, is_complete: bool },
}

/// A step of buckets from one replica set to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BucketChange {
    /// At the giver: nobody reads or writes them any more.
    Leave { buckets: Vec<BucketId>, to: GroupId },
    /// At the giver: they stay after all.
    Stay { buckets: Vec<BucketId> },
    /// At the taker: rows. `part` counts from 0, the last one says so.
    Arrive(Arrival),
    /// At the giver: the taker has all rows; they belong to it from here on.
    Given { buckets: Vec<BucketId>, attempt: u64 },
    /// At the taker: they are served here.
    Own { buckets: Vec<BucketId>, from: GroupId, attempt: u64 },
}

/// Some rows of buckets that arrive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Arrival {
    pub from: GroupId,
    /// Grows with each attempt of the giver to send them.
    pub attempt: u64,
    /// With the epochs in which they will be owned here.
    pub buckets: Vec<(BucketId, u32)>,
    pub part: u32,
    pub is_last: bool,
    pub rows: Vec<RowWrite>,
}

wire_struct!(Arrival { from, attempt, buckets, part, is_last, rows });

type Place = (TableId, BucketId, Key);

/// The small state of a replica set.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    transactions: BTreeMap<TransactionId, Record>,
    /// Those of them that are prepared: decisions are kept for long.
    prepared: BTreeMap<TransactionId, Rc<Prepared>>,
    /// The keys that prepared transactions write.
    writers: BTreeMap<Place, TransactionId>,
    /// The prepared transaction that the intents in the store belong to.
    large: Option<(TransactionId, Rc<Prepared>)>,
    /// Whose log it is. The first replica set of a cluster begins with all buckets.
    group: GroupId,
    /// Buckets that came or left since.
    buckets: BTreeMap<BucketId, Holding>,
    /// Of `buckets`, those that are not owned.
    not_owned: usize,
    /// What was recorded before of a transaction, by entries that may be undone, in log order.
    undo: VecDeque<(LogIndex, TransactionId, Option<Record>)>,
    /// Changes of the ownership in this life of the instance, and the buckets of the last ones.
    changes: u64,
    changed: VecDeque<BucketId>,
    /// Those of the changes by which a bucket left.
    departures: u64,
}

impl Ledger {
    /// The ledger of a replica set without a log yet. The first one of a cluster owns all buckets.
    pub fn new(group: GroupId) -> Ledger {
        Ledger { group, ..Ledger::default() }
    }

    fn began_with_all(&self) -> bool {
        self.group == GroupId::FIRST
    }

    // Transactions

    /// An entry at `index` prepares a transaction.
    pub fn prepare(&mut self, index: LogIndex, transaction: TransactionId, prepared: Prepared) {
        self.record(index, transaction, Some(Record::Prepared(Rc::new(prepared))));
    }

    /// An entry at `index` ends what was prepared, and gives it, to be applied if it is committed. The anchor keeps the
    /// decision to commit, and has to tell `others`.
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

    /// An entry at `index` says that nobody will ask for these decisions.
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
                assert!(self.large.is_none(), "intents of two transactions");
                self.large = Some((id, prepared.clone()));
            }
        }
        self.transactions.extend(record.map(|record| (id, record)));
        before
    }

    pub fn transaction(&self, id: TransactionId) -> Option<&Record> {
        self.transactions.get(&id)
    }

    /// Whether there is any transaction that others may ask about.
    pub fn has_transactions(&self) -> bool {
        !self.transactions.is_empty()
    }

    /// The transactions behind this one, or all of them, in the order of their ids.
    pub fn transactions_behind(
        &self,
        last: Option<TransactionId>,
    ) -> impl Iterator<Item = (TransactionId, &Record)> {
        let from = last.map_or(Bound::Unbounded, Bound::Excluded);
        let behind = self.transactions.range((from, Bound::Unbounded));
        behind.map(|(id, record)| (*id, record))
    }

    /// The transactions that are prepared.
    pub fn prepared(&self) -> impl Iterator<Item = (TransactionId, &Prepared)> {
        self.prepared.iter().map(|(id, prepared)| (*id, &**prepared))
    }

    /// Whether a transaction is prepared here.
    pub fn has_prepared(&self) -> bool {
        !self.writers.is_empty() || self.large.is_some()
    }

    /// Whether the intents in the store are prepared: whoever leads, they wait for the decision of their anchor.
    pub fn has_prepared_intents(&self) -> bool {
        self.large.is_some()
    }

    /// As [`Ledger::has_prepared_intents`], where no uncommitted log entry prepares or ends that transaction.
    pub fn has_settled_intents(&self) -> bool {
        let is_settled = |id| self.undo.iter().all(|(_, changed, _)| *changed != id);
        self.large.as_ref().is_some_and(|(id, _)| is_settled(*id))
    }

    /// The prepared transaction with intents in a table.
    fn large_writer_to(&self, table: TableId) -> Option<TransactionId> {
        let large = self.large.as_ref().filter(|(_, prepared)| prepared.intents.contains(&table));
        large.map(|(id, _)| *id)
    }

    /// The prepared transaction that writes to a key, or may.
    fn writer_of(&self, write: &RowWrite) -> Option<TransactionId> {
        let place = (write.table, write.bucket, Key::new(&write.key));
        self.large_writer_to(write.table).or_else(|| self.writers.get(&place).copied())
    }

    /// One of the prepared transactions that write to a table.
    pub fn writer_to(&self, table: TableId) -> Option<TransactionId> {
        if let Some(large) = self.large_writer_to(table) {
            return Some(large);
        }
        let from = (table, BucketId(0), Key::new(&[]));
        let first = self.writers.range(from..).next();
        first.filter(|((written, ..), _)| *written == table).map(|(_, id)| *id)
    }

    /// A prepared transaction, but `who`, that one of these writes is in conflict with.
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

    /// Whether a bucket is served here.
    pub fn owns(&self, bucket: BucketId) -> bool {
        match self.buckets.get(&bucket) {
            Some(Holding { state: HoldingState::Leaving { .. }, .. }) => {
                basalt_runtime::canary!(ServeLeavingBucket)
            }
            Some(holding) => holding.state == HoldingState::Owned,
            None => self.began_with_all(),
        }
    }

    /// Whether the rows of a bucket are here to stay: it is served here, or will be unless its giver keeps it. Where some
    /// are missing the giver still has all of them.
    pub fn has_rows_of(&self, bucket: BucketId) -> bool {
        use HoldingState::{Arriving, Owned};
        let held = self.holding(bucket);
        held.is_some_and(|held| matches!(held.state, Owned | Arriving { is_complete: true, .. }))
    }

    /// Whether every bucket there is is served here.
    pub fn owns_all(&self) -> bool {
        self.began_with_all() && self.not_owned == 0
    }

    /// How many buckets are served here of `all` that there are, the one of global tables aside.
    pub fn owned(&self, all: u16) -> usize {
        let global = self.buckets.get(&BucketId::GLOBAL);
        let (known, not_owned) = match global.map(|held| held.state == HoldingState::Owned) {
            None => (self.buckets.len(), self.not_owned),
            Some(true) => (self.buckets.len() - 1, self.not_owned),
            Some(false) => (self.buckets.len() - 1, self.not_owned - 1),
        };
        let began_with = if self.began_with_all() { usize::from(all) } else { known };
        // `all` is 0 as long as the ring is not known.
        began_with.saturating_sub(not_owned)
    }

    pub fn holding(&self, bucket: BucketId) -> Option<Holding> {
        let first = Holding { epoch: 1, state: HoldingState::Owned };
        self.buckets.get(&bucket).copied().or(self.began_with_all().then_some(first))
    }

    /// Buckets that came or left, with what is here of them.
    pub fn holdings(&self) -> impl Iterator<Item = (BucketId, Holding)> {
        self.buckets.iter().map(|(bucket, holding)| (*bucket, *holding))
    }

    /// Buckets whose rows are being sent to another replica set.
    pub fn leaving(&self) -> impl Iterator<Item = BucketId> {
        let leaves = |(_, held): &(_, Holding)| matches!(held.state, HoldingState::Leaving { .. });
        self.holdings().filter(leaves).map(|(bucket, _)| bucket)
    }

    /// Carries out a committed change of buckets; one that comes late or twice does nothing. Gives the buckets whose
    /// rows are to go, then those whose rows an arrival puts in their place.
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

    /// Changes of the ownership so far: to be asked later which buckets came or left since.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Buckets that have left so far: to be asked later whether any has since.
    pub fn departures(&self) -> u64 {
        self.departures
    }

    /// Whether one of these buckets, or any if `None`, came or left since [`Ledger::changes`] was so high.
    pub fn changed_since(&self, changes: u64, buckets: Option<&BTreeSet<BucketId>>) -> bool {
        let count = (self.changes - changes) as usize;
        let Some(buckets) = buckets else { return count > 0 };
        count > self.changed.len()
            || self.changed.iter().rev().take(count).any(|bucket| buckets.contains(bucket))
    }

    // Undo

    /// Entries up to `index` will never be undone.
    pub fn committed(&mut self, index: LogIndex) {
        while self.undo.front().is_some_and(|(at, ..)| *at <= index) {
            self.undo.pop_front();
        }
    }

    /// Takes back what entries above `index` recorded, which must not be below what is committed.
    pub fn undo_above(&mut self, index: LogIndex) {
        while self.undo.back().is_some_and(|(at, ..)| *at > index) {
            let Some((_, id, before)) = self.undo.pop_back() else { break };
            self.put_record(id, before);
        }
    }

    /// As it was behind the entry at `index`, which is applied.
    pub fn as_of(&self, index: LogIndex) -> Ledger {
        let mut ledger = self.clone();
        ledger.undo_above(index);
        if basalt_runtime::canary!(SnapshotOmitsTransactions) {
            ledger.transactions.clear();
        }
        ledger
    }

    /// Equal on replicas that have applied the same entries.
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
    /// Whether its rows came in this attempt.
    pub fn came_by(&self, giver: GroupId, its_attempt: u64) -> bool {
        matches!(self.state, HoldingState::Arriving { from, attempt, .. } if (from, attempt) == (giver, its_attempt))
    }
}

impl Arrival {
    /// A cancellation: an attempt without rows. It supersedes earlier attempts, whose rows the taker then drops.
    pub fn cancellation(from: GroupId, attempt: u64, buckets: Vec<(BucketId, u32)>) -> Arrival {
        Arrival { from, attempt, buckets, part: 0, is_last: false, rows: Vec::new() }
    }

    pub fn is_cancellation(&self) -> bool {
        self.part == 0 && !self.is_last && self.rows.is_empty()
    }

    /// Whether `held` came by an earlier attempt of the same giver, in the same epoch of the bucket.
    pub fn ends(&self, held: Holding, epoch: u32) -> bool {
        let is_earlier = matches!(held.state, HoldingState::Arriving { from, attempt, .. }
            if from == self.from && attempt < self.attempt);
        is_earlier && held.epoch == epoch
    }

    /// Whether this part is the next one of a bucket of which `held` is here.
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

/// Records, then whose log it is, then the buckets that came or left.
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
        // The giver begins again; what is left of its first attempt comes late.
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
        // An old part must not empty it.
        assert_eq!(taker.change_buckets(&arrival(2, 3, 0, false)), (vec![], vec![]));
        assert!(taker.owns(bucket));
    }

    proptest! {
        /// Whatever was recorded behind an entry, undoing it gives the ledger there was; so does writing and reading it.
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
