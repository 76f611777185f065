//! Row locks, which make concurrent writers of a row wait for each other.
//!
//! Locks exist only in the leader's memory and are lost when it steps down. Isolation does not
//! depend on them, because transactions are validated at commit. They only reduce aborts: without
//! locks, one of several concurrent writers of a row would succeed and the others would have to
//! retry.
//!
//! It is therefore safe that a very large transaction locks only its first rows, which bounds the
//! leader's work.
//!
//! Waiters acquire a lock in FIFO order. A request that would close a cycle in the local wait-for
//! graph fails immediately:
//!
//! ```text
//!   A holds 1, waits for 2      B holds 2, requests 1      1 → A → 2 → B: a deadlock
//! ```
//! Cycles that span several leaders are found by the instance's distributed deadlock detector.
//!
//! Several transactions may hold a lock in shared mode (`FOR SHARE`). A writer waits until all
//! other holders have released the lock, and may itself be a holder (a lock upgrade).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use basalt_base::{
    BucketId, SqlError, SqlResult, SqlState, TableId, TransactionId, TransactionProgress,
    wire_struct,
};
use basalt_cluster::activity::WantedLock;
use basalt_runtime::{Completion, Resolver, Spawner, WorkKind, WorkMeter};
use basalt_storage::Store;
use basalt_storage::key::Key;
use basalt_types::RowWrite;

/// The maximum number of rows that one transaction locks. Further rows stay unlocked.
const LOCKS_MAX: usize = 10_000;

/// The identity of a lockable row, which need not exist.
pub type Row = (TableId, BucketId, Key);

/// A lock requester: a transaction, its current statement and the lock mode. Rolling back to a
/// savepoint before that statement releases the lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Locker {
    pub id: TransactionId,
    pub statement: u64,
    /// Whether the transaction may also hold locks on other replica sets.
    pub is_elsewhere: bool,
    /// Whether the lock is requested in shared rather than exclusive mode.
    pub shares: bool,
}

impl Locker {
    /// Returns an exclusive locker for the transaction's next statement.
    pub fn of(progress: TransactionProgress) -> Locker {
        let TransactionProgress { id, is_elsewhere, .. } = progress;
        Locker { id, statement: progress.done + 1, is_elsewhere, shares: false }
    }

    pub fn sharing(self, shares: bool) -> Locker {
        Locker { shares, ..self }
    }
}

/// The outcome of a lock wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Grant {
    /// No conflicting holder remains.
    Taken,
    /// The waiter was chosen as a deadlock victim.
    Deadlock,
}

#[derive(Debug, Default)]
struct Lock {
    /// The first holder. `None` only while the lock passes to the next waiter.
    holder: Option<TransactionId>,
    /// The additional holders of a shared lock.
    sharers: Vec<TransactionId>,
    is_shared: bool,
    waiting: VecDeque<Waiting>,
}

impl Lock {
    fn holders(&self) -> impl Iterator<Item = TransactionId> {
        self.holder.into_iter().chain(self.sharers.iter().copied())
    }

    /// Returns whether a request by `transaction` in the given mode is compatible with the current
    /// holders.
    fn admits(&self, who: Option<TransactionId>, shares: bool) -> bool {
        self.is_shared && shares || self.holders().all(|holder| Some(holder) == who)
    }

    /// Returns the holders other than `transaction`. Waiters ahead of it in the queue are not
    /// included.
    fn others(&self, who: TransactionId) -> impl Iterator<Item = TransactionId> {
        self.holders().filter(move |holder| *holder != who)
    }

    /// Grants the lock to a compatible requester. Returns `false` if it was already a holder.
    fn grant(&mut self, who: Locker) -> bool {
        self.is_shared = who.shares && (self.is_shared || self.holder.is_none());
        let is_new = self.holders().all(|holder| holder != who.id);
        match self.holder {
            None => self.holder = Some(who.id),
            Some(_) => self.sharers.extend(is_new.then_some(who.id)),
        }
        is_new
    }

    fn release(&mut self, who: TransactionId) {
        if self.holder == Some(who) {
            self.holder = self.sharers.pop();
        } else {
            self.sharers.retain(|sharer| *sharer != who);
        }
    }
}

#[derive(Debug)]
struct Waiting {
    who: Locker,
    /// The sequence number of the wait. See [`RowWait::number`].
    number: u64,
    resolver: Resolver<Grant>,
}

/// A waiting transaction and its outgoing edges in the wait-for graph.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowWait {
    pub who: TransactionId,
    /// The sequence number of this wait on its leader.
    pub number: u64,
    /// The other holders of the lock, followed by the preceding waiter in the queue, if any.
    pub blockers: Vec<TransactionId>,
}

wire_struct!(RowWait { who, number, blockers });

/// The row lock table of a leader.
#[derive(Debug, Default)]
pub struct RowLocks {
    rows: BTreeMap<Row, Lock>,
    /// The locks held by each transaction, with the number of the statement that acquired them.
    held: BTreeMap<TransactionId, Vec<(u64, Row)>>,
    /// The row that each waiting transaction waits for.
    wanted: BTreeMap<TransactionId, Row>,
    /// The sequence number of the latest wait. `latest_distributed_wait` is that of the latest wait
    /// by a transaction that may hold locks on other replica sets.
    waits: u64,
    spanning_waits: u64,
    work: WorkMeter,
}

/// A pseudo-bucket for locks on unique index values.
const UNIQUE_VALUES: BucketId = BucketId(u16::MAX);

/// Returns the identity of the row that `write` modifies.
fn row_of(write: &RowWrite) -> Row {
    (write.table, write.bucket, Key::new(&write.key))
}

/// Returns the locks that `write` requires: one on its row and one on each unique index value it
/// adds.
pub fn rows_of(store: &Store, write: &RowWrite) -> impl Iterator<Item = Row> {
    let unique = store.new_unique_keys(write).into_iter();
    let table = write.table;
    std::iter::once(row_of(write))
        .chain(unique.map(move |key| (table, UNIQUE_VALUES, Key::new(&key))))
}

/// Returns the bucket of a locked row, or `None` for a lock on a unique index value.
pub fn bucket_of(row: &Row) -> Option<BucketId> {
    Some(row.1).filter(|bucket| *bucket != UNIQUE_VALUES)
}

impl RowLocks {
    /// Creates an empty lock table that charges acquisitions and releases to `work`.
    pub fn with_work(work: &WorkMeter) -> RowLocks {
        RowLocks { work: work.clone(), ..RowLocks::default() }
    }

    /// Returns the first of `rows` that `transaction` cannot lock exclusively without waiting.
    pub fn in_the_way(
        &self,
        rows: impl Iterator<Item = Row>,
        who: Option<TransactionId>,
    ) -> Option<Row> {
        self.in_the_way_of(rows, who, false)
    }

    /// Returns the first of `rows` that `transaction` cannot lock in the given mode without
    /// waiting.
    pub fn in_the_way_of(
        &self,
        mut rows: impl Iterator<Item = Row>,
        who: Option<TransactionId>,
        shares: bool,
    ) -> Option<Row> {
        if self.rows.is_empty() {
            return None;
        }
        rows.find(|row| self.rows.get(row).is_some_and(|lock| !lock.admits(who, shares)))
    }

    /// Locks `rows`, up to the per-transaction limit. Panics if one has a conflicting holder.
    pub fn take(&mut self, rows: impl Iterator<Item = Row>, who: Locker) {
        let room = LOCKS_MAX.saturating_sub(self.held_by(who.id));
        for row in rows.take(room) {
            self.work.add(WorkKind::Lock, 1);
            let lock = self.rows.entry(row.clone()).or_default();
            assert!(lock.admits(Some(who.id), who.shares), "row is locked by another transaction");
            if lock.grant(who) {
                self.held.entry(who.id).or_default().push((who.statement, row));
            }
        }
    }

    /// Returns whether any row in `buckets` is locked.
    pub fn has_any_in(&self, buckets: &BTreeSet<BucketId>) -> bool {
        self.rows.keys().any(|(_, bucket, _)| buckets.contains(bucket))
    }

    /// Returns the buckets in which `transaction` holds row locks.
    pub fn buckets_of(&self, who: TransactionId) -> BTreeSet<BucketId> {
        let held = self.held.get(&who).into_iter().flatten();
        held.filter_map(|(_, row)| bucket_of(row)).collect()
    }

    /// Returns the number of locks that `transaction` holds.
    pub fn held_by(&self, who: TransactionId) -> usize {
        self.held.get(&who).map_or(0, Vec::len)
    }

    /// Queues for the lock on `row`. The completion resolves when the lock is granted, or
    /// immediately if there is no conflict. The caller must call [`RowLocks::stop_waiting`]
    /// afterward.
    ///
    /// # Errors
    /// SQLSTATE `40P01` if a holder directly or indirectly waits for the requester.
    pub fn wait(
        &mut self,
        spawner: &Spawner,
        row: Row,
        who: Locker,
    ) -> SqlResult<Completion<Grant>> {
        // A transaction waits for one row at a time. This request replaces the wait of an earlier
        // attempt of the statement, and inherits its queue position.
        let place = self.wanted.get(&who.id).filter(|wanted| **wanted == row);
        let place = place.and_then(|row| self.place_of(who.id, row));
        self.stop_waiting(who.id);
        if self.waits_for_itself(&row, who.id) {
            basalt_runtime::sometimes!("transaction: a deadlock");
            return Err(deadlock());
        }
        let (completion, resolver) = spawner.completion();
        match self.rows.get_mut(&row).filter(|lock| !lock.admits(Some(who.id), who.shares)) {
            Some(lock) => {
                basalt_runtime::sometimes!("transaction: waits for a row lock");
                self.waits += 1;
                if who.is_elsewhere {
                    self.spanning_waits = self.waits;
                }
                // A lock upgrade goes first, because the other waiters wait for this holder anyway.
                let has_it = lock.holders().any(|holder| holder == who.id);
                let place = if has_it { 0 } else { place.unwrap_or(usize::MAX) };
                let at = place.min(lock.waiting.len());
                lock.waiting.insert(at, Waiting { who, number: self.waits, resolver });
                self.wanted.insert(who.id, row);
            }
            None => resolver.resolve(Grant::Taken),
        }
        Ok(completion)
    }

    /// Returns whether a holder of `row` directly or indirectly waits for `transaction`.
    fn waits_for_itself(&self, row: &Row, who: TransactionId) -> bool {
        let (mut next, mut seen) = (Vec::new(), BTreeSet::new());
        let mut wanted = Some((who, row));
        loop {
            if let Some((id, row)) = wanted.take() {
                next.extend(self.rows.get(row).into_iter().flat_map(|lock| lock.others(id)));
            }
            match next.pop() {
                None => return false,
                Some(id) if id == who => return true,
                Some(id) if seen.insert(id) => wanted = self.wanted.get(&id).map(|row| (id, row)),
                Some(_) => {}
            }
        }
    }

    /// Returns the position of `transaction` in the wait queue of `row`, counted from 0.
    fn place_of(&self, who: TransactionId, row: &Row) -> Option<usize> {
        self.rows.get(row)?.waiting.iter().position(|waiting| waiting.who.id == who)
    }

    /// Removes `transaction` from the queue it waits in, if any.
    pub fn stop_waiting(&mut self, who: TransactionId) {
        let Some(row) = self.wanted.remove(&who) else { return };
        if let Some(lock) = self.rows.get_mut(&row) {
            lock.waiting.retain(|waiting| waiting.who.id != who);
        }
        // The removed waiter may have been blocking shared requests queued after it.
        self.admit_next(&row);
    }

    /// Fails the wait of `transaction` with a deadlock, if it is still the wait with the given
    /// `number`.
    pub fn refuse(&mut self, who: TransactionId, number: u64) {
        let Some(row) = self.wanted.get(&who).cloned() else { return };
        let Some(lock) = self.rows.get_mut(&row) else { return };
        let is_meant = |waiting: &Waiting| (waiting.who.id, waiting.number) == (who, number);
        let at = lock.waiting.iter().position(is_meant);
        if let Some(waiting) = at.and_then(|at| lock.waiting.remove(at)) {
            self.wanted.remove(&who);
            waiting.resolver.resolve(Grant::Deadlock);
            self.admit_next(&row);
        }
    }

    /// Returns whether any transaction is waiting for a lock.
    pub fn has_waiting(&self) -> bool {
        !self.wanted.is_empty()
    }

    /// Returns the sequence number of the latest wait by a transaction that may hold locks on other
    /// replica sets.
    pub fn latest_spanning_wait(&self) -> u64 {
        self.spanning_waits
    }

    /// Returns the transactions that block others, as the holder of a contended lock or as an
    /// earlier waiter in its queue.
    pub fn blocking(&self) -> BTreeSet<TransactionId> {
        let rows: BTreeSet<&Row> = self.wanted.values().collect();
        let locks = rows.into_iter().filter_map(|row| self.rows.get(row));
        let blocking = |lock: &Lock| {
            let before_last = lock.waiting.iter().rev().skip(1).map(|waiting| waiting.who.id);
            before_last.chain(lock.holders()).collect::<Vec<_>>()
        };
        locks.flat_map(blocking).collect()
    }

    /// Releases all locks of `transaction` and cancels its wait.
    pub fn release(&mut self, who: TransactionId) {
        self.stop_waiting(who);
        self.held.remove(&who).into_iter().flatten().for_each(|(_, row)| self.hand_over(&row, who));
    }

    /// Releases the locks that `transaction` acquired after its first `done` statements.
    pub fn release_above(&mut self, who: TransactionId, done: u64) {
        let Some(held) = self.held.get_mut(&who) else { return };
        let later: Vec<_> = held.extract_if(.., |(statement, _)| *statement > done).collect();
        later.into_iter().for_each(|(_, row)| self.hand_over(&row, who));
    }

    /// Releases one lock of `transaction` and grants it to the next waiters.
    fn hand_over(&mut self, row: &Row, who: TransactionId) {
        self.work.add(WorkKind::Lock, 1);
        let Some(lock) = self.rows.get_mut(row) else { return };
        if !lock.waiting.is_empty() && basalt_runtime::canary!(KeepRowLock) {
            return;
        }
        lock.release(who);
        self.admit_next(row);
    }

    /// Grants the lock to the longest compatible prefix of its wait queue, or removes it if unused.
    fn admit_next(&mut self, row: &Row) {
        let Some(lock) = self.rows.get_mut(row) else { return };
        while let Some(Waiting { who, .. }) = lock.waiting.front()
            && lock.admits(Some(who.id), who.shares)
        {
            let Some(Waiting { who: next, resolver, .. }) = lock.waiting.pop_front() else { break };
            if lock.grant(next) {
                self.held.entry(next.id).or_default().push((next.statement, row.clone()));
            }
            self.wanted.remove(&next.id);
            resolver.resolve(Grant::Taken);
        }
        if lock.holder.is_none() {
            self.rows.remove(row);
        }
    }

    /// Returns the requested lock and the blockers of each waiting transaction.
    pub fn wanted(&self) -> BTreeMap<TransactionId, WantedLock> {
        let wanted = |(row, wait): (&Row, RowWait)| {
            let RowWait { who, blockers, .. } = wait;
            (who, WantedLock { transaction: who, table: row.0, blockers })
        };
        self.waits_of_rows().map(wanted).collect()
    }

    /// Returns the local wait-for graph.
    pub fn waits(&self) -> Vec<RowWait> {
        self.waits_of_rows().map(|(_, wait)| wait).collect()
    }

    fn waits_of_rows(&self) -> impl Iterator<Item = (&Row, RowWait)> {
        let rows: BTreeSet<&Row> = self.wanted.values().collect();
        let locks = rows.into_iter().filter_map(|row| Some((row, self.rows.get(row)?)));
        locks.flat_map(|(row, lock)| {
            let mut before = None;
            lock.waiting.iter().map(move |Waiting { who, number, .. }| {
                let blockers = lock.others(who.id).chain(before.replace(who.id)).collect();
                (row, RowWait { who: who.id, number: *number, blockers })
            })
        })
    }

    /// Returns the number of locked rows.
    pub fn count(&self) -> usize {
        self.rows.len()
    }
}

/// Returns the "deadlock detected" error, SQLSTATE `40P01`.
pub fn deadlock() -> SqlError {
    SqlError::new(SqlState::DeadlockDetected, "deadlock detected")
        .with_detail(
            "This transaction requested a row lock held by a transaction that is waiting for it.",
        )
        .with_hint("Retry the transaction.")
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use basalt_base::InstanceId;

    /// Runs script lines of the form `transaction command row` and returns each line's result and
    /// the resulting lock table. The commands are `take`, `share`, `wait`, `wait-to-share`,
    /// `release`, `stop`, `back` (roll back the previous statement) and `refuse` (which takes a
    /// wait number instead of a row).
    fn run(script: &[&str]) -> Vec<String> {
        let (mut locks, spawner) = (RowLocks::default(), Spawner::default());
        let (mut waits, mut statement) = (Vec::new(), 0);
        let mut one = |line: &&str| {
            statement += 1;
            let words: Vec<&str> = line.split(' ').collect();
            let id = TransactionId { instance: InstanceId(1), number: words[0].parse().unwrap() };
            let shares = matches!(words[1], "share" | "wait-to-share");
            let who = Locker { id, statement, is_elsewhere: false, shares };
            let row = |key: &str| RowWrite {
                table: TableId(1),
                bucket: BucketId(1),
                key: Bytes::copy_from_slice(key.as_bytes()),
                row: None,
            };
            let mut said = String::new();
            match words[1] {
                "take" | "share" => {
                    let row = || std::iter::once(row_of(&row(words[2])));
                    match locks.in_the_way_of(row(), Some(id), shares) {
                        Some(_) => said = "conflict".to_owned(),
                        None => locks.take(row(), who),
                    }
                }
                "wait" | "wait-to-share" => match locks.wait(&spawner, row_of(&row(words[2])), who)
                {
                    Ok(wait) => waits.push(wait),
                    Err(error) => said = error.state.code().to_owned(),
                },
                "release" => locks.release(id),
                "stop" => locks.stop_waiting(id),
                "refuse" => locks.refuse(id, words[2].parse().unwrap()),
                "back" => locks.release_above(id, statement - 2),
                _ => unreachable!("{line}"),
            }
            let held = locks.rows.iter().map(|((_, _, key), lock)| {
                let key = String::from_utf8_lossy(key.as_slice());
                let waiting = lock.waiting.iter().map(|w| format!(" <{}", w.who.id.number));
                let holders: Vec<String> =
                    lock.holders().map(|holder| holder.number.to_string()).collect();
                format!("{key}:{}{}", holders.join("+"), waiting.collect::<String>())
            });
            let held: Vec<String> = held.collect();
            format!("{said}[{}]", held.join(", "))
        };
        script.iter().map(&mut one).collect()
    }

    #[test]
    fn rows_go_to_those_that_wait_in_order_and_cycles_are_told() {
        let script = [
            ("1 take a", "[a:1]"),
            ("2 take a", "conflict[a:1]"),
            ("2 take b", "[a:1, b:2]"),
            ("3 wait a", "[a:1 <3, b:2]"),
            ("2 wait a", "[a:1 <3 <2, b:2]"),
            ("3 wait a", "[a:1 <3 <2, b:2]"),
            ("1 wait b", "40P01[a:1 <3 <2, b:2]"),
            ("1 release", "[a:3 <2, b:2]"),
            ("3 take a", "[a:3 <2, b:2]"),
            // Transaction 2 waits for a lock that transaction 3 holds.
            ("3 wait b", "40P01[a:3 <2, b:2]"),
            ("2 stop", "[a:3, b:2]"),
            ("3 wait b", "[a:3, b:2 <3]"),
            ("2 release", "[a:3, b:3]"),
            ("3 release", "[]"),
            ("3 wait b", "[]"),
            ("1 take a", "[a:1]"),
            ("2 take b", "[a:1, b:2]"),
            ("3 wait a", "[a:1 <3, b:2]"),
            ("3 wait b", "[a:1, b:2 <3]"),
            ("3 release", "[a:1, b:2]"),
            ("3 wait b", "[a:1, b:2 <3]"),
            ("2 take c", "[a:1, b:2 <3, c:2]"),
            ("2 back", "[a:1, b:2 <3]"),
            ("2 release", "[a:1, b:3]"),
            ("3 wait a", "[a:1 <3, b:3]"),
            ("3 refuse 7", "[a:1 <3, b:3]"),
            ("3 refuse 8", "[a:1, b:3]"),
        ];
        let (lines, expected): (Vec<&str>, Vec<&str>) = script.into_iter().unzip();
        assert_eq!(run(&lines), expected);
    }

    #[test]
    fn a_row_is_shared_until_somebody_wants_it_alone() {
        let script = [
            ("1 share a", "[a:1]"),
            ("2 share a", "[a:1+2]"),
            ("3 take a", "conflict[a:1+2]"),
            ("3 wait a", "[a:1+2 <3]"),
            ("1 release", "[a:2 <3]"),
            // The sole holder upgrades its lock ahead of the queue.
            ("2 take a", "[a:2 <3]"),
            ("4 share a", "conflict[a:2 <3]"),
            ("4 wait-to-share a", "[a:2 <3 <4]"),
            ("5 wait-to-share a", "[a:2 <3 <4 <5]"),
            ("3 stop", "[a:2 <4 <5]"),
            ("2 release", "[a:4+5]"),
            // Two holders that both upgrade deadlock.
            ("4 take a", "conflict[a:4+5]"),
            ("4 wait a", "[a:4+5 <4]"),
            ("5 wait a", "40P01[a:4+5 <4]"),
            ("5 release", "[a:4]"),
            ("5 share a", "conflict[a:4]"),
            ("5 wait a", "[a:4 <5]"),
            ("4 release", "[a:5]"),
            ("5 release", "[]"),
            // A cycle across two rows.
            ("1 share a", "[a:1]"),
            ("2 wait a", "[a:1 <2]"),
            ("3 share b", "[a:1 <2, b:3]"),
            ("1 wait b", "[a:1 <2, b:3 <1]"),
            ("3 wait a", "40P01[a:1 <2, b:3 <1]"),
        ];
        let (lines, expected): (Vec<&str>, Vec<&str>) = script.into_iter().unzip();
        assert_eq!(run(&lines), expected);
    }
}
