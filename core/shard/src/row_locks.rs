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
use basalt_cluster::activity::RequestedRowLock;
use basalt_runtime::{Completion, Resolver, Spawner, WorkKind, WorkMeter};
use basalt_storage::Store;
use basalt_storage::inline_key::Key;
use basalt_types::RowWrite;

/// The maximum number of rows that one transaction locks. Further rows stay unlocked.
const LOCKS_MAX: usize = 10_000;

/// The identity of a lockable row, which need not exist.
pub type LockKey = (TableId, BucketId, Key);

/// A lock requester: a transaction, its current statement and the lock mode. Rolling back to a
/// savepoint before that statement releases the lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Locker {
    pub id: TransactionId,
    pub statement: u64,
    /// Whether the transaction may also hold locks on other replica sets.
    pub is_distributed: bool,
    /// Whether the lock is requested in shared rather than exclusive mode.
    pub is_shared: bool,
}

impl Locker {
    /// Returns an exclusive locker for the transaction's next statement.
    pub fn for_statement(progress: TransactionProgress) -> Locker {
        let TransactionProgress { id, has_other_participants, .. } = progress;
        Locker {
            id,
            statement: progress.completed_statements + 1,
            is_distributed: has_other_participants,
            is_shared: false,
        }
    }

    pub fn with_shared(self, is_shared: bool) -> Locker {
        Locker { is_shared, ..self }
    }
}

/// The outcome of a lock wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LockWaitOutcome {
    /// No conflicting holder remains.
    Granted,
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
    waiting: VecDeque<LockWaiter>,
}

impl Lock {
    fn holders(&self) -> impl Iterator<Item = TransactionId> {
        self.holder.into_iter().chain(self.sharers.iter().copied())
    }

    /// Returns whether `transaction` can take this lock without waiting for its holders, in shared
    /// mode if `shares` is set and exclusively otherwise. `None` stands for a requester that holds
    /// no locks.
    fn is_compatible(&self, transaction: Option<TransactionId>, shares: bool) -> bool {
        self.is_shared && shares || self.holders().all(|holder| Some(holder) == transaction)
    }

    /// Returns the holders other than `transaction`. Waiters ahead of it in the queue are not
    /// included.
    fn other_holders(&self, transaction: TransactionId) -> impl Iterator<Item = TransactionId> {
        self.holders().filter(move |holder| *holder != transaction)
    }

    /// Grants the lock to a compatible requester. Returns `false` if it was already a holder.
    fn grant(&mut self, transaction: Locker) -> bool {
        self.is_shared = transaction.is_shared && (self.is_shared || self.holder.is_none());
        let is_new = self.holders().all(|holder| holder != transaction.id);
        match self.holder {
            None => self.holder = Some(transaction.id),
            Some(_) => self.sharers.extend(is_new.then_some(transaction.id)),
        }
        assert!(
            self.is_shared || self.sharers.is_empty(),
            "exclusive row lock has several holders"
        );
        is_new
    }

    fn release(&mut self, transaction: TransactionId) {
        if self.holder == Some(transaction) {
            self.holder = self.sharers.pop();
        } else {
            let sharers = self.sharers.len();
            self.sharers.retain(|sharer| *sharer != transaction);
            assert!(self.sharers.len() < sharers, "{transaction:?} does not hold the row lock");
        }
    }
}

#[derive(Debug)]
struct LockWaiter {
    locker: Locker,
    /// The sequence number that distinguishes this wait from other waits of the same transaction,
    /// so that deadlock detection aborts only the wait that it observed.
    number: u64,
    resolver: Resolver<LockWaitOutcome>,
}

/// A waiting transaction and its outgoing edges in the wait-for graph.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowWait {
    pub transaction: TransactionId,
    /// The sequence number of this wait on its leader.
    pub number: u64,
    /// The other holders of the lock, followed by the preceding waiter in the queue, if any.
    pub blockers: Vec<TransactionId>,
}

wire_struct!(RowWait { transaction, number, blockers });

/// The row lock table of a leader.
#[derive(Debug, Default)]
pub struct RowLocks {
    rows: BTreeMap<LockKey, Lock>,
    /// The locks held by each transaction, with the number of the statement that acquired them.
    held: BTreeMap<TransactionId, Vec<(u64, LockKey)>>,
    /// The row that each waiting transaction waits for.
    wanted_locks: BTreeMap<TransactionId, LockKey>,
    /// The number of lock waits started so far, which is also the sequence number of the latest
    /// one.
    waits: u64,
    /// The sequence number of the latest wait by a transaction that may hold locks on other replica
    /// sets.
    latest_distributed_wait: u64,
    work: WorkMeter,
}

/// A pseudo-bucket for locks on unique index values.
const UNIQUE_VALUES: BucketId = BucketId(u16::MAX);

/// Returns the identity of the row that `write` modifies.
fn lock_key(write: &RowWrite) -> LockKey {
    (write.table, write.bucket, Key::new(&write.key))
}

/// Returns the locks that `write` requires: one on its row and one on each unique index value it
/// adds.
pub fn lock_keys(store: &Store, write: &RowWrite) -> impl Iterator<Item = LockKey> {
    let unique = store.new_unique_keys(write).into_iter();
    let table = write.table;
    std::iter::once(lock_key(write))
        .chain(unique.map(move |key| (table, UNIQUE_VALUES, Key::new(&key))))
}

/// Returns the bucket of a locked row, or `None` for a lock on a unique index value.
pub fn bucket_of(row: &LockKey) -> Option<BucketId> {
    Some(row.1).filter(|bucket| *bucket != UNIQUE_VALUES)
}

impl RowLocks {
    /// Creates an empty lock table that charges acquisitions and releases to `work`.
    pub fn with_work(work: &WorkMeter) -> RowLocks {
        RowLocks { work: work.clone(), ..RowLocks::default() }
    }

    /// Returns the first of `rows` that `transaction` cannot lock exclusively without waiting, if
    /// any. A `transaction` of `None` conflicts with every holder.
    pub fn first_conflict(
        &self,
        rows: impl Iterator<Item = LockKey>,
        transaction: Option<TransactionId>,
    ) -> Option<LockKey> {
        self.first_conflict_in_mode(rows, transaction, false)
    }

    /// Returns the first of `rows` that `transaction` cannot lock without waiting, in shared mode
    /// if `shares` is set and exclusively otherwise. `None` stands for a requester that holds no
    /// locks.
    pub fn first_conflict_in_mode(
        &self,
        mut rows: impl Iterator<Item = LockKey>,
        transaction: Option<TransactionId>,
        shares: bool,
    ) -> Option<LockKey> {
        if self.rows.is_empty() {
            return None;
        }
        rows.find(|row| {
            self.rows.get(row).is_some_and(|lock| !lock.is_compatible(transaction, shares))
        })
    }

    /// Locks `rows`, up to the per-transaction limit. Panics if one has a conflicting holder.
    pub fn acquire(&mut self, rows: impl Iterator<Item = LockKey>, transaction: Locker) {
        let capacity = LOCKS_MAX.saturating_sub(self.held_by(transaction.id));
        for row in rows.take(capacity) {
            self.work.add(WorkKind::Lock, 1);
            let lock = self.rows.entry(row.clone()).or_default();
            assert!(
                lock.is_compatible(Some(transaction.id), transaction.is_shared),
                "row is locked by another transaction"
            );
            if lock.grant(transaction) {
                self.held.entry(transaction.id).or_default().push((transaction.statement, row));
            }
        }
    }

    /// Returns whether any row in `buckets` is locked.
    pub fn has_any_in(&self, buckets: &BTreeSet<BucketId>) -> bool {
        self.rows.keys().any(|(_, bucket, _)| buckets.contains(bucket))
    }

    /// Returns the buckets in which `transaction` holds row locks.
    pub fn buckets_of(&self, transaction: TransactionId) -> BTreeSet<BucketId> {
        let held = self.held.get(&transaction).into_iter().flatten();
        held.filter_map(|(_, row)| bucket_of(row)).collect()
    }

    /// Returns whether `transaction` has locked a row of `table`.
    pub fn holds_row_of(&self, transaction: TransactionId, table: TableId) -> bool {
        self.held.get(&transaction).into_iter().flatten().any(|(_, row)| row.0 == table)
    }

    /// Returns the number of locks that `transaction` holds.
    pub fn held_by(&self, transaction: TransactionId) -> usize {
        self.held.get(&transaction).map_or(0, Vec::len)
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
        row: LockKey,
        transaction: Locker,
    ) -> SqlResult<Completion<LockWaitOutcome>> {
        // A transaction waits for one row at a time. This request replaces the wait of an earlier
        // attempt of the statement, and inherits its queue position.
        let position = self.wanted_locks.get(&transaction.id).filter(|wanted| **wanted == row);
        let position = position.and_then(|row| self.queue_position(transaction.id, row));
        self.stop_waiting(transaction.id);
        if self.would_deadlock(&row, transaction.id) {
            basalt_runtime::sometimes!("transaction: a deadlock");
            return Err(deadlock());
        }
        let (completion, resolver) = spawner.completion();
        match self
            .rows
            .get_mut(&row)
            .filter(|lock| !lock.is_compatible(Some(transaction.id), transaction.is_shared))
        {
            Some(lock) => {
                basalt_runtime::sometimes!("transaction: waits for a row lock");
                self.waits += 1;
                if transaction.is_distributed {
                    self.latest_distributed_wait = self.waits;
                }
                // A lock upgrade goes first, because the other waiters wait for this holder anyway.
                let is_holder = lock.holders().any(|holder| holder == transaction.id);
                let position = if is_holder { 0 } else { position.unwrap_or(usize::MAX) };
                let at = position.min(lock.waiting.len());
                lock.waiting
                    .insert(at, LockWaiter { locker: transaction, number: self.waits, resolver });
                let other = self.wanted_locks.insert(transaction.id, row);
                assert!(other.is_none(), "{:?} waits for two rows", transaction.id);
            }
            None => resolver.resolve(LockWaitOutcome::Granted),
        }
        Ok(completion)
    }

    /// Returns whether a holder of `row` directly or indirectly waits for `transaction`.
    fn would_deadlock(&self, row: &LockKey, transaction: TransactionId) -> bool {
        let (mut next, mut seen) = (Vec::new(), BTreeSet::new());
        let mut wanted = Some((transaction, row));
        loop {
            if let Some((id, row)) = wanted.take() {
                next.extend(self.rows.get(row).into_iter().flat_map(|lock| lock.other_holders(id)));
            }
            match next.pop() {
                None => return false,
                Some(id) if id == transaction => return true,
                Some(id) if seen.insert(id) => {
                    wanted = self.wanted_locks.get(&id).map(|row| (id, row))
                }
                Some(_) => {}
            }
        }
    }

    /// Returns the position of `transaction` in the wait queue of `row`, counted from 0.
    fn queue_position(&self, transaction: TransactionId, row: &LockKey) -> Option<usize> {
        self.rows.get(row)?.waiting.iter().position(|waiting| waiting.locker.id == transaction)
    }

    /// Removes `transaction` from the queue it waits in, if any.
    pub fn stop_waiting(&mut self, transaction: TransactionId) {
        let Some(row) = self.wanted_locks.remove(&transaction) else { return };
        if let Some(lock) = self.rows.get_mut(&row) {
            lock.waiting.retain(|waiting| waiting.locker.id != transaction);
        }
        // The removed waiter may have been blocking shared requests queued after it.
        self.grant_waiters(&row);
    }

    /// Fails the wait of `transaction` with a deadlock, if it is still the wait with the given
    /// `number`.
    pub fn abort_waiter(&mut self, transaction: TransactionId, number: u64) {
        let Some(row) = self.wanted_locks.get(&transaction).cloned() else { return };
        let Some(lock) = self.rows.get_mut(&row) else { return };
        let is_target =
            |waiting: &LockWaiter| (waiting.locker.id, waiting.number) == (transaction, number);
        let at = lock.waiting.iter().position(is_target);
        if let Some(waiting) = at.and_then(|at| lock.waiting.remove(at)) {
            self.wanted_locks.remove(&transaction);
            waiting.resolver.resolve(LockWaitOutcome::Deadlock);
            self.grant_waiters(&row);
        }
    }

    /// Returns whether any transaction is waiting for a lock.
    pub fn has_waiters(&self) -> bool {
        !self.wanted_locks.is_empty()
    }

    /// Returns the sequence number of the latest wait by a transaction that may hold locks on other
    /// replica sets.
    pub fn latest_distributed_wait(&self) -> u64 {
        self.latest_distributed_wait
    }

    /// Returns the transactions that block others, as the holder of a contended lock or as an
    /// earlier waiter in its queue.
    pub fn blocking(&self) -> BTreeSet<TransactionId> {
        let rows: BTreeSet<&LockKey> = self.wanted_locks.values().collect();
        let locks = rows.into_iter().filter_map(|row| self.rows.get(row));
        let blocking = |lock: &Lock| {
            let before_last = lock.waiting.iter().rev().skip(1).map(|waiting| waiting.locker.id);
            before_last.chain(lock.holders()).collect::<Vec<_>>()
        };
        locks.flat_map(blocking).collect()
    }

    /// Releases all locks of `transaction` and cancels its wait.
    pub fn release(&mut self, transaction: TransactionId) {
        self.stop_waiting(transaction);
        self.held
            .remove(&transaction)
            .into_iter()
            .flatten()
            .for_each(|(_, row)| self.release_row(&row, transaction));
    }

    /// Releases the locks that `transaction` acquired after its first `done` statements.
    pub fn release_above(&mut self, transaction: TransactionId, done: u64) {
        let Some(held) = self.held.get_mut(&transaction) else { return };
        let later: Vec<_> = held.extract_if(.., |(statement, _)| *statement > done).collect();
        later.into_iter().for_each(|(_, row)| self.release_row(&row, transaction));
    }

    /// Releases one lock of `transaction` and grants it to the next waiters.
    fn release_row(&mut self, row: &LockKey, transaction: TransactionId) {
        self.work.add(WorkKind::Lock, 1);
        let lock = self.rows.get_mut(row).expect("a held row lock is in the lock table");
        if !lock.waiting.is_empty() && basalt_runtime::canary!(KeepRowLock) {
            return;
        }
        lock.release(transaction);
        self.grant_waiters(row);
    }

    /// Grants the lock to the longest compatible prefix of its wait queue, or removes it if unused.
    fn grant_waiters(&mut self, row: &LockKey) {
        let Some(lock) = self.rows.get_mut(row) else { return };
        while let Some(LockWaiter { locker: transaction, .. }) = lock.waiting.front()
            && lock.is_compatible(Some(transaction.id), transaction.is_shared)
        {
            let Some(LockWaiter { locker: next, resolver, .. }) = lock.waiting.pop_front() else {
                break;
            };
            if lock.grant(next) {
                self.held.entry(next.id).or_default().push((next.statement, row.clone()));
            }
            let wanted = self.wanted_locks.remove(&next.id);
            assert!(wanted.as_ref() == Some(row), "{:?} is queued for the wrong row", next.id);
            resolver.resolve(LockWaitOutcome::Granted);
        }
        if lock.holder.is_none() {
            assert!(lock.waiting.is_empty(), "free row lock has waiters");
            self.rows.remove(row);
        }
    }

    /// Returns the requested lock and the blockers of each waiting transaction.
    pub fn wanted_locks(&self) -> BTreeMap<TransactionId, RequestedRowLock> {
        let wanted = |(row, wait): (&LockKey, RowWait)| {
            let RowWait { transaction, blockers, .. } = wait;
            (transaction, RequestedRowLock { transaction, table: row.0, blockers })
        };
        self.waits_with_rows().map(wanted).collect()
    }

    /// Returns the local wait-for graph.
    pub fn waits(&self) -> Vec<RowWait> {
        self.waits_with_rows().map(|(_, wait)| wait).collect()
    }

    fn waits_with_rows(&self) -> impl Iterator<Item = (&LockKey, RowWait)> {
        let rows: BTreeSet<&LockKey> = self.wanted_locks.values().collect();
        let locks = rows.into_iter().filter_map(|row| Some((row, self.rows.get(row)?)));
        locks.flat_map(|(row, lock)| {
            let mut before = None;
            lock.waiting.iter().map(move |LockWaiter { locker: transaction, number, .. }| {
                let blockers = lock
                    .other_holders(transaction.id)
                    .chain(before.replace(transaction.id))
                    .collect();
                (row, RowWait { transaction: transaction.id, number: *number, blockers })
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
            let is_shared = matches!(words[1], "share" | "wait-to-share");
            let transaction = Locker { id, statement, is_distributed: false, is_shared };
            let row = |key: &str| RowWrite {
                table: TableId(1),
                bucket: BucketId(1),
                key: Bytes::copy_from_slice(key.as_bytes()),
                row: None,
            };
            let mut result = String::new();
            match words[1] {
                "take" | "share" => {
                    let row = || std::iter::once(lock_key(&row(words[2])));
                    match locks.first_conflict_in_mode(row(), Some(id), is_shared) {
                        Some(_) => result = "conflict".to_owned(),
                        None => locks.acquire(row(), transaction),
                    }
                }
                "wait" | "wait-to-share" => {
                    match locks.wait(&spawner, lock_key(&row(words[2])), transaction) {
                        Ok(wait) => waits.push(wait),
                        Err(error) => result = error.state.code().to_owned(),
                    }
                }
                "release" => locks.release(id),
                "stop" => locks.stop_waiting(id),
                "refuse" => locks.abort_waiter(id, words[2].parse().unwrap()),
                "back" => locks.release_above(id, statement - 2),
                _ => unreachable!("{line}"),
            }
            let held = locks.rows.iter().map(|((_, _, key), lock)| {
                let key = String::from_utf8_lossy(key.as_slice());
                let waiting = lock.waiting.iter().map(|w| format!(" <{}", w.locker.id.number));
                let holders: Vec<String> =
                    lock.holders().map(|holder| holder.number.to_string()).collect();
                format!("{key}:{}{}", holders.join("+"), waiting.collect::<String>())
            });
            let held: Vec<String> = held.collect();
            format!("{result}[{}]", held.join(", "))
        };
        script.iter().map(&mut one).collect()
    }

    #[test]
    fn locks_are_granted_in_fifo_order_and_deadlocks_detected() {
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
    fn shared_locks_block_exclusive_requests() {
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
