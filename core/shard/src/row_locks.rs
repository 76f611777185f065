//! Row locks, which make concurrent writers of a row wait for each other.
//!
//! A lock is held in one of PostgreSQL's four [modes](RowLock), and a transaction may upgrade its
//! own lock to a stronger one. Locks exist only in the leader's memory, so the transactions that
//! hold them fail when it steps down.
//!
//! A transaction at READ COMMITTED relies on its locks, because its reads are not validated at
//! commit. A serializable transaction must respect them for that reason, and otherwise uses locks
//! only to wait instead of failing.
//!
//! A request waits only for conflicting holders, and the waiters of a lock are considered in FIFO
//! order. A request that would close a cycle in the local wait-for graph fails immediately:
//!
//! ```text
//!   A holds 1, waits for 2      B holds 2, requests 1      1 → A → 2 → B: a deadlock
//! ```
//! Cycles that span several leaders are found by the instance's distributed deadlock detector.
//!
//! A transaction can need more locks than there is memory for. Beyond a threshold, its locks are
//! therefore *escalated* to locks on all of a table's rows in one bucket, which have the same modes
//! and an empty key. Every request for a row also waits for the holders of its bucket. There are
//! three ways to get such a lock:
//!
//! | locks | escalated | waits for |
//! |---|---|---|
//! | of one statement | as it [selects](RowLocks::select) them | all holders in the bucket |
//! | of many statements | as they are granted | the holders of the requested row |
//! | on written rows | [later](RowLocks::escalate_if), unless they can be released | nothing |
//!
//! Others may thus still hold rows in a locked bucket, so its holder must request each further row.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use basalt_base::{
    BucketId, SqlError, SqlResult, SqlState, TableId, TransactionId, TransactionProgress,
    wire_struct,
};
use basalt_cluster::activity::RequestedRowLock;
use basalt_exec::constraints::constraint_locks::{ConstraintLock, UNIQUE_VALUES, is_pseudo_bucket};
use basalt_exec::constraints::exclusion_locks::{candidates, depth, group_of, may_conflict};
use basalt_plan::{RowLock, RowLocking, WaitPolicy};
use basalt_runtime::sorted_map::SortedMap;
use basalt_runtime::{Completion, Resolver, Spawner, WorkKind, WorkMeter};
use basalt_storage::inline_key::Key;
use basalt_storage::{Store, UniqueKeyChanges};
use basalt_types::RowWrite;

/// The maximum number of an ended transaction's locks that are released in one turn.
const RELEASES_PER_TURN: usize = 10_000;
/// The number of its own locks that a request for an exclusion constraint examines before it locks
/// the whole group instead.
const CANDIDATES_MAX: usize = 1_000;

/// The number of locks after which the simulator may escalate those that block ordinary writes.
const FORCED_ESCALATION_LOCKS: usize = 32;

/// The number of blocking transactions that the detail of a deadlock lists.
const BLOCKERS_NAMED_MAX: usize = 16;

/// The number of partitions of the lock table.
const PARTITIONS: usize = 256;
/// The number of locks for which a transaction's first lock reserves space.
const LOCKS_RESERVED: usize = 8;

/// The identity of a lockable row, which need not exist, or of a value in a
/// [pseudo-bucket](basalt_exec::constraints::constraint_locks).
pub type LockKey = (TableId, BucketId, Key);

/// A row and the mode in which it is to be locked.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LockRequest {
    pub key: LockKey,
    pub mode: RowLock,
    pub wait: WaitPolicy,
    /// Whether the row is about to be written. Such a lock is not escalated as it is granted,
    /// because it can be released later, and large writers of other rows need not wait for each
    /// other.
    pub is_for_write: bool,
}

impl LockRequest {
    /// Returns a request that waits for conflicting holders.
    pub fn new(key: LockKey, mode: RowLock) -> LockRequest {
        LockRequest { key, mode, wait: WaitPolicy::Wait, is_for_write: false }
    }

    /// Returns whether the request is for all of a table's rows in one bucket.
    #[inline]
    fn is_escalated(&self) -> bool {
        self.key.2.as_slice().is_empty() && self.mode != RowLock::Exclusion
    }

    /// Returns the request for a lock that a constraint check relies on.
    pub fn for_constraint((table, bucket, key): &ConstraintLock) -> LockRequest {
        let mode = if *bucket == UNIQUE_VALUES { RowLock::Update } else { RowLock::KeyShare };
        LockRequest::new((*table, *bucket, Key::new(key)), mode)
    }
}

/// A lock requester: a transaction and its current statement. Rolling back to a savepoint before
/// that statement releases the lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Locker {
    pub id: TransactionId,
    pub statement: u64,
    /// Whether the transaction may also hold locks on other replica sets.
    pub is_distributed: bool,
}

impl Locker {
    /// Returns the locker for an autocommit statement that runs on one replica set.
    pub fn for_autocommit(id: TransactionId) -> Locker {
        Locker { id, statement: 0, is_distributed: false }
    }

    /// Returns the locker for the transaction's next statement.
    pub fn for_statement(progress: TransactionProgress) -> Locker {
        Locker {
            id: progress.id,
            statement: progress.completed_statements + 1,
            is_distributed: progress.has_other_participants,
        }
    }
}

/// The outcome of a lock wait.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LockWaitOutcome {
    /// The holders that the request waited for are gone. It may have to wait again.
    Granted,
    /// The waiter was chosen as a deadlock victim while it waited for these transactions.
    Deadlock(Vec<TransactionId>),
}

/// One grant of a lock. An upgrade is a grant of its own, so that it can be rolled back alone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Grant {
    id: TransactionId,
    mode: RowLock,
}

#[derive(Debug, Default)]
struct Lock {
    /// The first grant, kept inline because most locks have only one. `None` only while the lock
    /// passes to its waiters.
    first: Option<Grant>,
    others: Vec<Grant>,
    /// The waiters, each of which conflicts with at least one holder.
    waiting: VecDeque<LockWaiter>,
    /// Whether the holder has written the row, and not only locked it.
    is_written: bool,
}

impl Lock {
    fn grants(&self) -> impl Iterator<Item = Grant> {
        self.first.into_iter().chain(self.others.iter().copied())
    }

    /// Returns the strongest mode in which `transaction` holds this lock, if it does.
    fn mode_of(&self, transaction: TransactionId) -> Option<RowLock> {
        self.grants().filter(|grant| grant.id == transaction).map(|grant| grant.mode).max()
    }

    /// Returns the holders that prevent `transaction` from taking this lock in `mode`, possibly
    /// with duplicates. `None` stands for a requester that holds no locks.
    fn blockers(
        &self,
        transaction: Option<TransactionId>,
        mode: RowLock,
    ) -> impl Iterator<Item = TransactionId> {
        let may_wait = mode != RowLock::Instant || self.is_written;
        let others = self.grants().filter(move |grant| may_wait && Some(grant.id) != transaction);
        others.filter(move |grant| grant.mode.conflicts_with(mode)).map(|grant| grant.id)
    }

    fn is_available(&self, transaction: Option<TransactionId>, mode: RowLock) -> bool {
        self.blockers(transaction, mode).next().is_none()
    }

    /// Grants the lock to a compatible requester. Returns `false` if it already held the lock in
    /// that mode or a stronger one.
    #[inline]
    fn grant(&mut self, grant: Grant) -> bool {
        match self.first {
            _ if grant.mode == RowLock::Instant => return false,
            None => self.first = Some(grant),
            Some(_) if self.mode_of(grant.id) >= Some(grant.mode) => return false,
            Some(_) => self.others.push(grant),
        }
        true
    }

    fn release(&mut self, grant: Grant) {
        if self.first == Some(grant) {
            self.first = self.others.pop();
        } else {
            let at = self.others.iter().position(|other| *other == grant);
            self.others.remove(at.expect("a released row lock is held"));
        }
        self.is_written = self.is_written && self.grants().any(|held| held.mode > RowLock::Share);
    }
}

#[derive(Debug)]
struct LockWaiter {
    locker: Locker,
    mode: RowLock,
    /// The sequence number that distinguishes this wait from other waits of the same transaction,
    /// so that deadlock detection aborts only the wait that it observed.
    number: u64,
    resolver: Resolver<LockWaitOutcome>,
}

/// A granted request, with the number of the statement that made it.
type HeldLock = (u64, LockRequest);

/// A waiting transaction and its outgoing edges in the wait-for graph.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowWait {
    pub transaction: TransactionId,
    /// The sequence number of this wait on its leader.
    pub number: u64,
    /// The conflicting holders of the lock, followed by the preceding waiter in the queue if that
    /// must go first.
    pub blockers: Vec<TransactionId>,
}

wire_struct!(RowWait { transaction, number, blockers });

/// The locks that are held, partitioned by table and bucket so that each partition is small.
#[derive(Debug)]
struct LockTable {
    partitions: Box<[Partition]>,
    len: usize,
}

/// The locks of some buckets. Short transactions leave most partitions with at most one.
#[derive(Debug, Default)]
struct Partition {
    /// A lock that was added while the partition was empty.
    first: Option<(LockKey, Lock)>,
    others: BTreeMap<LockKey, Lock>,
}

impl Default for LockTable {
    fn default() -> LockTable {
        LockTable { partitions: (0..PARTITIONS).map(|_| Partition::default()).collect(), len: 0 }
    }
}

impl LockTable {
    fn position((table, bucket, _): &LockKey) -> usize {
        (table.0 as usize).wrapping_mul(67).wrapping_add(usize::from(bucket.0)) % PARTITIONS
    }

    /// Returns the partition that has all locks in the table and bucket of `key`.
    fn partition(&self, key: &LockKey) -> &Partition {
        &self.partitions[LockTable::position(key)]
    }

    fn get(&self, key: &LockKey) -> Option<&Lock> {
        match self.partition(key) {
            Partition { first: Some((known, lock)), .. } if known == key => Some(lock),
            Partition { others, .. } => others.get(key),
        }
    }

    /// Iterates over the locks in the table and bucket of `key`.
    fn in_bucket(&self, key: &LockKey) -> impl Iterator<Item = (&LockKey, &Lock)> {
        let (Partition { first, others }, place) = (self.partition(key), (key.0, key.1));
        let is_inside = move |(held, _): &(&LockKey, &Lock)| (held.0, held.1) == place;
        let first = first.iter().map(|(held, lock)| (held, lock)).filter(is_inside);
        first.chain(others.range(bucket_key(key)..).take_while(is_inside))
    }

    fn get_mut(&mut self, key: &LockKey) -> Option<&mut Lock> {
        let Partition { first, others } = &mut self.partitions[LockTable::position(key)];
        match first {
            Some((known, lock)) if known == key => Some(lock),
            _ => others.get_mut(key),
        }
    }

    #[inline]
    fn get_or_insert(&mut self, key: &LockKey) -> &mut Lock {
        let Partition { first, others } = &mut self.partitions[LockTable::position(key)];
        if first.is_none() && others.is_empty() {
            self.len += 1;
            return &mut first.insert((key.clone(), Lock::default())).1;
        }
        match first {
            Some((known, lock)) if known == key => lock,
            _ => others.entry(key.clone()).or_insert_with(|| {
                self.len += 1;
                Lock::default()
            }),
        }
    }

    /// Calls `change` on the lock of `key`, which must exist, and removes the lock if it is then
    /// free.
    #[inline(always)]
    fn change(&mut self, key: &LockKey, change: impl FnOnce(&mut Lock)) {
        let is_freed = |lock: &mut Lock| {
            change(lock);
            assert!(lock.first.is_some() || lock.waiting.is_empty(), "free row lock has waiters");
            lock.first.is_none()
        };
        let Partition { first, others } = &mut self.partitions[LockTable::position(key)];
        if let Some((_, lock)) = first.as_mut().filter(|(known, _)| known == key) {
            if is_freed(lock) {
                *first = None;
                self.len -= 1;
            }
            return;
        }
        let Entry::Occupied(mut lock) = others.entry(key.clone()) else {
            panic!("a held row lock is not in the lock table");
        };
        if is_freed(lock.get_mut()) {
            lock.remove();
            self.len -= 1;
        }
    }
}

/// The row lock table of a leader.
#[derive(Debug, Default)]
pub struct RowLocks {
    rows: LockTable,
    /// The locks held by each transaction, in statement order.
    held: SortedMap<TransactionId, Vec<HeldLock>>,
    /// The locks of ended transactions that have yet to be released.
    releasing: BTreeMap<TransactionId, Vec<HeldLock>>,
    /// The pending request of each waiting transaction, with the number of its statement.
    wanted_locks: BTreeMap<TransactionId, HeldLock>,
    /// The number of lock waits started so far, which is also the sequence number of the latest
    /// one.
    waits: u64,
    /// The sequence number of the latest wait by a transaction that may hold locks on other replica
    /// sets.
    latest_distributed_wait: u64,
    /// The number of row locks at which a transaction's locks are escalated, or `None` for never.
    pub(crate) escalation_threshold: Option<usize>,
    /// Whether an escalated lock may be held.
    has_bucket_locks: bool,
    work: WorkMeter,
}

/// Returns the locks that `write` requires: one on its row and one on each unique index value it
/// adds.
#[inline(always)]
pub fn write_locks(
    store: &Store,
    write: &RowWrite,
) -> impl Iterator<Item = LockRequest> + Clone + use<> {
    let table = write.table;
    let keys = match &write.row {
        Some(row) => store.unique_key_changes_of(write, row),
        None => UniqueKeyChanges { added: Vec::new(), removes_referenced: true },
    };
    let mode = if keys.removes_referenced { RowLock::Update } else { RowLock::NoKeyUpdate };
    let key = (table, write.bucket, Key::new(&write.key));
    let row = LockRequest { is_for_write: true, ..LockRequest::new(key, mode) };
    let value = move |value| LockRequest::for_constraint(&(table, UNIQUE_VALUES, value));
    std::iter::once(row).chain(keys.added.into_iter().map(value))
}

/// Returns the bucket of a locked row, or `None` for a lock on a value.
pub fn bucket_of(row: &LockKey) -> Option<BucketId> {
    Some(row.1).filter(|bucket| !is_pseudo_bucket(*bucket))
}

/// Returns the key of the escalated lock that covers `row`. No row has an empty primary key.
fn bucket_key(row: &LockKey) -> LockKey {
    (row.0, row.1, Key::new(&[]))
}

/// Adds the escalated `request` to the `requests` of a statement, unless they have it. Those for
/// which `is_escalated` holds are kept at the end, in order.
pub fn add_escalated<T: Ord>(requests: &mut Vec<T>, request: T, is_escalated: impl Fn(&T) -> bool) {
    basalt_runtime::sometimes!("statement: selects a whole bucket for locking");
    let start = requests.partition_point(|known| !is_escalated(known));
    if let Err(at) = requests[start..].binary_search(&request) {
        requests.insert(start + at, request);
    }
}

impl RowLocks {
    /// Creates an empty lock table that charges acquisitions and releases to `work`.
    pub fn with_work(work: &WorkMeter) -> RowLocks {
        RowLocks { work: work.clone(), ..RowLocks::default() }
    }

    /// Returns the first of `requests` that `transaction` would have to wait for, if any. `None`
    /// stands for a requester that holds no locks.
    pub fn first_conflict(
        &self,
        requests: impl IntoIterator<Item = LockRequest>,
        transaction: Option<TransactionId>,
    ) -> Option<LockRequest> {
        if !self.has_other_holders(transaction) {
            return None;
        }
        requests.into_iter().find_map(|request| {
            if request.mode == RowLock::Exclusion {
                return self.excluding_lock(&request.key, transaction);
            }
            if let Some(escalated) = self.bucket_conflict(&request, transaction) {
                return Some(escalated);
            }
            let lock = self.rows.get(&request.key)?;
            (!lock.is_available(transaction, request.mode)).then_some(request)
        })
    }

    /// Returns a request for the lock that blocks `request` because of escalation: a row lock in
    /// the requested bucket, or the bucket lock that covers the requested row. Returns `None` if no
    /// such lock blocks `transaction`.
    #[inline]
    fn bucket_conflict(
        &self,
        request: &LockRequest,
        transaction: Option<TransactionId>,
    ) -> Option<LockRequest> {
        let blocks = |lock: &Lock| !lock.is_available(transaction, request.mode);
        if request.is_escalated() {
            // The values of an exclusion constraint are not rows.
            let is_row = |lock: &Lock| lock.grants().all(|grant| grant.mode != RowLock::Exclusion);
            let mut locks = self.rows.in_bucket(&request.key);
            let (key, _) = locks.find(|(_, lock)| blocks(lock) && is_row(lock))?;
            return Some(LockRequest { key: key.clone(), ..*request });
        }
        if !self.has_bucket_locks || request.mode == RowLock::Exclusion {
            return None;
        }
        let key = bucket_key(&request.key);
        blocks(self.rows.get(&key)?).then_some(LockRequest { key, ..*request })
    }

    /// Returns whether a lock in `mode` in `bucket` is escalated if `count` others precede it.
    pub fn should_escalate(&self, count: usize, bucket: BucketId, mode: RowLock) -> bool {
        let is_forced = || match mode {
            RowLock::KeyShare => {
                basalt_runtime::buggify!("transaction: a lock on a parent row is escalated early")
            }
            _ => {
                count >= FORCED_ESCALATION_LOCKS
                    && basalt_runtime::buggify!(
                        "transaction: one of many row locks is escalated early"
                    )
            }
        };
        !matches!(mode, RowLock::Instant | RowLock::Exclusion)
            && !is_pseudo_bucket(bucket)
            && (self.escalation_threshold.is_some_and(|locks| count >= locks) || is_forced())
    }

    /// Returns whether a statement that has selected `count` rows for locking requests the whole
    /// `bucket` of the next one, which it locks as `locking` specifies.
    pub fn selects_bucket(&self, count: usize, bucket: BucketId, locking: RowLocking) -> bool {
        locking.wait != WaitPolicy::Skip
            && count >= self.escalation_threshold.unwrap_or(usize::MAX).min(FORCED_ESCALATION_LOCKS)
            && self.should_escalate(count, bucket, locking.mode)
    }

    /// Adds the row `key` to the `requests` of a statement, or its bucket if they are too many.
    pub fn select(&self, requests: &mut Vec<LockRequest>, key: LockKey, locking: RowLocking) {
        let request = LockRequest { wait: locking.wait, ..LockRequest::new(key, locking.mode) };
        if !self.selects_bucket(requests.len(), request.key.1, locking) {
            return requests.push(request);
        }
        let request = LockRequest { key: bucket_key(&request.key), ..request };
        add_escalated(requests, request, LockRequest::is_escalated);
    }

    /// Returns the locks in the [group](basalt_exec::constraints::exclusion_locks) of `key` that
    /// can conflict with it.
    fn candidate_locks(&self, key: &LockKey) -> impl Iterator<Item = (&LockKey, &Lock)> {
        let (wanted, at) = (key.2.as_slice(), |bytes: &[u8]| (key.0, key.1, Key::new(bytes)));
        let (group, Partition { first, others: locks }) =
            (group_of(wanted), self.rows.partition(key));
        let first = first.iter().map(|(held, lock)| (held, lock)).filter(move |(held, _)| {
            (held.0, held.1) == (key.0, key.1) && held.2.as_slice().starts_with(group)
        });
        let next_depth = move |first: u8| {
            let ((table, bucket, held), _) =
                locks.range(at(&[group, &[first]].concat())..).next()?;
            let is_in_group = (*table, *bucket, group_of(held.as_slice())) == (key.0, key.1, group);
            depth(held.as_slice()).filter(|_| is_in_group)
        };
        let depths =
            std::iter::successors(next_depth(0), move |last| next_depth(last.checked_add(1)?));
        let partial = depths.flat_map(move |depth| {
            let keys = candidates(wanted, depth);
            locks.range(at(&keys.start)..at(&keys.end))
        });
        first.chain(locks.get_key_value(&at(group))).chain(partial)
    }

    /// Returns the request with which to wait for a lock that keeps `transaction` from taking `key`
    /// in [`RowLock::Exclusion`] mode, if there is one.
    fn excluding_lock(
        &self,
        key: &LockKey,
        transaction: Option<TransactionId>,
    ) -> Option<LockRequest> {
        let (held, _) = self.candidate_locks(key).find(|(held, lock)| {
            !lock.is_available(transaction, RowLock::Instant)
                && may_conflict(held.2.as_slice(), key.2.as_slice())
        })?;
        Some(LockRequest::new(held.clone(), RowLock::Instant))
    }

    /// Replaces `key` with that of its group if `transaction` has many locks near it. The group's
    /// lock only keeps out later requests, so it need not wait for the other holders.
    fn escalate(&self, key: &mut LockKey, transaction: TransactionId) {
        let own = self.candidate_locks(key).filter(|(_, lock)| lock.mode_of(transaction).is_some());
        if own.count() >= CANDIDATES_MAX {
            key.2 = Key::new(group_of(key.2.as_slice()));
        }
    }

    /// Returns the request that a failed statement must wait for before its error is final, if any.
    /// `requests` are those of
    /// [`Reader::lock_before_error`](basalt_exec::Reader::lock_before_error).
    pub fn conflict_before_error(
        &self,
        mut requests: Vec<LockRequest>,
        transaction: Option<TransactionId>,
    ) -> Option<LockRequest> {
        let is_child = |request: &LockRequest| request.mode == RowLock::KeyShare;
        let is_free =
            |request: &LockRequest| self.first_conflict([request.clone()], transaction).is_none();
        if requests.iter().any(|request| is_child(request) && is_free(request)) {
            requests.retain(|request| !is_child(request));
        }
        self.first_conflict(requests.into_iter().rev(), transaction)
    }

    /// Grants `requests` in order, up to the first that conflicts with another holder, and returns
    /// that one. Grants fewer if the wait for that one would otherwise be a deadlock.
    pub fn acquire_until_conflict(
        &mut self,
        requests: impl IntoIterator<Item = LockRequest>,
        locker: Locker,
    ) -> Option<LockRequest> {
        let held_before = self.held_by(locker.id);
        let blocked = self.grant_all(requests, locker)?;
        // A new lock can have overtaken a waiter that holds the blocked row. Nothing relies on the
        // new locks yet, so that waiter goes first.
        if self.held_by(locker.id) > held_before && self.would_deadlock(&blocked, locker.id) {
            let held = self.held.get_mut(&locker.id).expect("the transaction has new locks");
            let is_wanted = |(_, new): &HeldLock| {
                self.rows.get(&new.key).is_some_and(|lock| !lock.waiting.is_empty())
            };
            let first = held[held_before..].iter().position(is_wanted);
            for (_, request) in first.map_or(Vec::new(), |at| held.split_off(held_before + at)) {
                self.release_row(&request, locker.id);
            }
        }
        Some(blocked)
    }

    /// Like [`RowLocks::acquire`], for the lock of a row that `locker` has written.
    #[inline(always)]
    pub fn acquire_written(&mut self, request: LockRequest, locker: Locker) {
        self.finish_release(locker.id);
        let conflict = self.grant(request, locker, true);
        assert!(conflict.is_none(), "a written row is locked by another transaction");
    }

    /// Grants `requests` in order, up to the first that conflicts, and returns that one.
    fn grant_all(
        &mut self,
        requests: impl IntoIterator<Item = LockRequest>,
        locker: Locker,
    ) -> Option<LockRequest> {
        self.finish_release(locker.id);
        requests.into_iter().find_map(|request| {
            self.bucket_conflict(&request, Some(locker.id))
                .or_else(|| self.grant_one(request, locker))
        })
    }

    /// Grants `request`, or returns the one to wait for. Ignores the escalated locks of others.
    #[inline]
    fn grant_one(&mut self, mut request: LockRequest, locker: Locker) -> Option<LockRequest> {
        match request.mode {
            RowLock::Instant if self.rows.get(&request.key).is_none() => None,
            RowLock::Exclusion => {
                self.excluding_lock(&request.key, Some(locker.id)).or_else(|| {
                    self.escalate(&mut request.key, locker.id);
                    self.grant(request, locker, true)
                })
            }
            mode if request.is_escalated()
                || !request.is_for_write
                    && self.should_escalate(self.held_by(locker.id), request.key.1, mode) =>
            {
                self.grant_escalated(request, locker)
            }
            _ => self.grant(request, locker, false),
        }
    }

    /// Grants `request` as a lock on its bucket, or returns the request to wait for.
    fn grant_escalated(&mut self, request: LockRequest, locker: Locker) -> Option<LockRequest> {
        if let Some(lock) = self.rows.get(&request.key) {
            if !lock.is_available(Some(locker.id), request.mode) {
                return Some(request);
            }
            if lock.mode_of(locker.id) >= Some(request.mode) {
                return None;
            }
        }
        basalt_runtime::sometimes!("transaction: row locks are escalated");
        self.has_bucket_locks = true;
        self.grant(LockRequest { key: bucket_key(&request.key), ..request }, locker, false)
    }

    /// Replaces the `Update` locks of `transaction` that `is_selected` accepts, given the number of
    /// the statement that took each, with locks on their buckets. Keeps those for which it would
    /// have to wait, or for which others are waiting.
    pub fn escalate_if(
        &mut self,
        transaction: TransactionId,
        is_selected: impl Fn(u64, &LockRequest) -> bool,
    ) {
        let Some(held) = self.held.get_mut(&transaction) else { return };
        // A bucket's lock takes the place of its first row, so that no rollback releases it sooner.
        let (mut held, mut locked_buckets) = (std::mem::take(held), BTreeSet::new());
        held.retain_mut(|(statement, request)| {
            let (bucket, grant) =
                (bucket_key(&request.key), Grant { id: transaction, mode: RowLock::Update });
            if request.mode != grant.mode {
                return true;
            }
            if request.is_escalated() {
                locked_buckets.insert(bucket);
                return true;
            }
            if !is_selected(*statement, request)
                || self.rows.get(&request.key).is_some_and(|lock| !lock.waiting.is_empty())
            {
                return true;
            }
            if locked_buckets.contains(&bucket) {
                self.release_row(request, transaction);
                return false;
            }
            let lock = self.rows.get_or_insert(&bucket);
            if lock.is_available(Some(transaction), grant.mode) && lock.grant(grant) {
                (lock.is_written, self.has_bucket_locks) = (true, true);
                self.release_row(request, transaction);
                request.key = bucket.clone();
                locked_buckets.insert(bucket);
            }
            true
        });
        *self.held.get_or_insert_with(transaction, Vec::new) = held;
    }

    /// Grants `request`, or returns it if it conflicts with another holder of the same key.
    #[inline]
    fn grant(
        &mut self,
        request: LockRequest,
        locker: Locker,
        is_written: bool,
    ) -> Option<LockRequest> {
        self.work.add(WorkKind::Lock, 1);
        let (lock, mode) = (self.rows.get_or_insert(&request.key), request.mode);
        // Equal values of an exclusion constraint need not conflict, as with `<>`.
        let may_conflict = lock.first.is_some() && mode != RowLock::Exclusion;
        if may_conflict && !lock.is_available(Some(locker.id), mode) {
            return Some(request);
        }
        lock.is_written |= is_written;
        if lock.grant(Grant { id: locker.id, mode }) {
            let reserve = || Vec::with_capacity(LOCKS_RESERVED);
            self.held.get_or_insert_with(locker.id, reserve).push((locker.statement, request));
        }
        None
    }

    /// Grants `requests`, which were found to have no conflict. Panics if one conflicts with
    /// another holder of its row.
    pub fn acquire(&mut self, requests: impl IntoIterator<Item = LockRequest>, locker: Locker) {
        self.finish_release(locker.id);
        let conflict = requests.into_iter().find_map(|request| self.grant_one(request, locker));
        assert!(conflict.is_none(), "row is locked by another transaction");
    }

    /// Returns the rows and values that `transaction` locked in its first `done` statements.
    pub fn keys_of(&self, transaction: TransactionId, done: u64) -> impl Iterator<Item = &LockKey> {
        let held = self.held.get(&transaction).into_iter().flatten();
        held.filter(move |(statement, _)| *statement <= done).map(|(_, request)| &request.key)
    }

    /// Returns the buckets in which `transaction` locked rows in its first `done` statements.
    pub fn buckets_of(&self, transaction: TransactionId, done: u64) -> BTreeSet<BucketId> {
        self.keys_of(transaction, done).filter_map(bucket_of).collect()
    }

    /// Returns the strongest mode in which `transaction` has locked `key`, if it has.
    pub fn mode_held(&self, key: &LockKey, transaction: TransactionId) -> Option<RowLock> {
        self.rows.get(key)?.mode_of(transaction)
    }

    /// Returns the strongest mode in which `transaction` has locked the bucket of the row `key`, if
    /// it has.
    pub fn bucket_mode_held(&self, key: &LockKey, transaction: TransactionId) -> Option<RowLock> {
        self.has_bucket_locks.then(|| self.mode_held(&bucket_key(key), transaction))?
    }

    /// Returns whether `transaction` has locked a row of `table`.
    pub fn holds_row_of(&self, transaction: TransactionId, table: TableId) -> bool {
        self.held.get(&transaction).into_iter().flatten().any(|(_, row)| row.key.0 == table)
    }

    /// Returns the number of locks that `transaction` holds.
    #[inline(always)]
    pub fn held_by(&self, transaction: TransactionId) -> usize {
        self.held.get(&transaction).map_or(0, Vec::len)
    }

    /// Returns whether any row may be locked by a transaction other than `transaction`.
    #[inline]
    pub fn has_other_holders(&self, transaction: Option<TransactionId>) -> bool {
        self.rows.len > 0
            && (self.is_releasing() || self.held.keys().any(|holder| Some(*holder) != transaction))
    }

    /// Queues `request`. The completion resolves when the lock is granted, or immediately and
    /// without the lock if there is no conflict. A caller that gives up must call
    /// [`RowLocks::stop_waiting`].
    ///
    /// # Errors
    /// SQLSTATE `40P01` if a holder directly or indirectly waits for the requester.
    pub fn wait(
        &mut self,
        spawner: &Spawner,
        request: LockRequest,
        locker: Locker,
    ) -> SqlResult<Completion<LockWaitOutcome>> {
        let (id, mode) = (locker.id, request.mode);
        self.finish_release(id);
        // A transaction waits for one row at a time. This request replaces the wait of an earlier
        // attempt of the statement, and inherits its queue position.
        let position = self.queue_position(id, &request.key);
        self.stop_waiting(id);
        if self.would_deadlock(&request, id) {
            basalt_runtime::sometimes!("transaction: a deadlock");
            let lock = self.rows.get(&request.key);
            let blockers: Vec<_> =
                lock.iter().flat_map(|lock| lock.blockers(Some(id), mode)).collect();
            return Err(deadlock(id, &blockers));
        }
        let (completion, resolver) = spawner.completion();
        match self.rows.get_mut(&request.key).filter(|lock| !lock.is_available(Some(id), mode)) {
            Some(lock) => {
                basalt_runtime::sometimes!("transaction: waits for a row lock");
                self.waits += 1;
                if locker.is_distributed {
                    self.latest_distributed_wait = self.waits;
                }
                // A lock upgrade goes first, because other waiters may be waiting for this holder.
                let is_holder = lock.mode_of(id).is_some();
                // An instant lock delays nobody, and would starve if the next writer ran before it.
                let is_first = is_holder || mode == RowLock::Instant;
                let position = if is_first { 0 } else { position.unwrap_or(usize::MAX) };
                let at = position.min(lock.waiting.len());
                lock.waiting.insert(at, LockWaiter { locker, mode, number: self.waits, resolver });
                let other = self.wanted_locks.insert(id, (locker.statement, request));
                assert!(other.is_none(), "{id:?} waits for two rows");
            }
            None => resolver.resolve(LockWaitOutcome::Granted),
        }
        Ok(completion)
    }

    /// Returns whether a holder that blocks `request` directly or indirectly waits for
    /// `transaction`.
    fn would_deadlock(&self, request: &LockRequest, transaction: TransactionId) -> bool {
        let (mut next, mut seen) = (Vec::new(), BTreeSet::new());
        let mut wanted = Some((transaction, request));
        loop {
            if let Some((id, request)) = wanted.take()
                && let Some(lock) = self.rows.get(&request.key)
            {
                next.extend(lock.blockers(Some(id), request.mode));
            }
            match next.pop() {
                None => return false,
                Some(id) if id == transaction => return true,
                Some(id) if seen.insert(id) => {
                    wanted = self.wanted_locks.get(&id).map(|(_, request)| (id, request))
                }
                Some(_) => {}
            }
        }
    }

    /// Returns the position of `transaction` in the wait queue of `row`, counted from 0.
    fn queue_position(&self, transaction: TransactionId, row: &LockKey) -> Option<usize> {
        self.rows.get(row)?.waiting.iter().position(|waiting| waiting.locker.id == transaction)
    }

    /// Returns the row for which `transaction` waits, if any.
    pub fn wanted_row(&self, transaction: TransactionId) -> Option<&LockKey> {
        self.wanted_locks.get(&transaction).map(|(_, request)| &request.key)
    }

    /// Removes `transaction` from the queue it waits in, if any.
    pub fn stop_waiting(&mut self, transaction: TransactionId) {
        let Some((_, request)) = self.wanted_locks.remove(&transaction) else { return };
        if let Some(lock) = self.rows.get_mut(&request.key) {
            lock.waiting.retain(|waiting| waiting.locker.id != transaction);
        }
    }

    /// Fails the wait of `transaction` with a deadlock, if it is still the wait with the given
    /// `number`.
    pub fn abort_waiter(&mut self, transaction: TransactionId, number: u64) {
        let wait = self.waits_with_rows().find(|(_, wait)| wait.transaction == transaction);
        let blockers = wait.map_or(Vec::new(), |(_, wait)| wait.blockers);
        let Some((_, request)) = self.wanted_locks.get(&transaction) else { return };
        let Some(lock) = self.rows.get_mut(&request.key) else { return };
        let is_target =
            |waiting: &LockWaiter| (waiting.locker.id, waiting.number) == (transaction, number);
        let at = lock.waiting.iter().position(is_target);
        if let Some(waiting) = at.and_then(|at| lock.waiting.remove(at)) {
            self.wanted_locks.remove(&transaction);
            waiting.resolver.resolve(LockWaitOutcome::Deadlock(blockers));
        }
    }

    /// Returns the sequence number of the latest wait.
    pub fn latest_wait(&self) -> u64 {
        self.waits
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
        self.waits_with_rows().flat_map(|(_, wait)| wait.blockers).collect()
    }

    /// Releases all locks of `transaction` and cancels its wait. If there are very many locks, some
    /// are left for [`RowLocks::continue_releasing`].
    pub fn release(&mut self, transaction: TransactionId) {
        self.stop_waiting(transaction);
        if let Some(held) = self.held.remove(&transaction) {
            let is_slow = basalt_runtime::buggify!("transaction: one lock is released at once");
            self.release_some(transaction, held, if is_slow { 1 } else { RELEASES_PER_TURN });
            self.has_bucket_locks &= self.rows.len > 0;
        }
    }

    /// Passes the locks of `failed` to `successor`, which must have none, and cancels its wait. No
    /// rollback to a savepoint releases them. Releases the locks if they are too many for one turn.
    pub fn hand_over(&mut self, failed: TransactionId, successor: TransactionId) {
        assert_eq!(self.held_by(successor), 0, "{successor:?} has locks before it begins");
        if self.held_by(failed) > RELEASES_PER_TURN {
            return self.release(failed);
        }
        self.stop_waiting(failed);
        let Some(mut held) = self.held.remove(&failed) else { return };
        for (statement, request) in &mut held {
            *statement = 0;
            let lock = self.rows.get_mut(&request.key).expect("a held row lock is in the table");
            for grant in lock.first.iter_mut().chain(&mut lock.others) {
                if grant.id == failed {
                    grant.id = successor;
                }
            }
        }
        self.held.get_or_insert_with(successor, || held);
    }

    /// Returns the transactions whose locks conflict with a write of the row `key`.
    pub fn holders_of(&self, key: &LockKey) -> impl Iterator<Item = TransactionId> {
        self.rows.get(key).into_iter().flat_map(|lock| lock.blockers(None, RowLock::NoKeyUpdate))
    }

    /// Returns the locked rows and values, each with its holder.
    pub fn all_held(&self) -> impl Iterator<Item = (TransactionId, &LockKey)> {
        self.held.iter().flat_map(|(id, held)| held.iter().map(|(_, lock)| (*id, &lock.key)))
    }

    /// Returns the holders of the lock for which `transaction` waits, if it does.
    pub fn blockers_of(&self, transaction: TransactionId) -> impl Iterator<Item = TransactionId> {
        let wanted = self.wanted_locks.get(&transaction);
        let wanted = wanted.and_then(|(_, row)| Some((self.rows.get(&row.key)?, row.mode)));
        wanted.into_iter().flat_map(move |(lock, mode)| lock.blockers(Some(transaction), mode))
    }

    /// Returns whether locks of ended transactions have yet to be released.
    pub fn is_releasing(&self) -> bool {
        !self.releasing.is_empty()
    }

    /// Releases one turn's share of the locks of ended transactions.
    pub fn continue_releasing(&mut self) {
        if let Some((transaction, held)) = self.releasing.pop_first() {
            self.release_some(transaction, held, RELEASES_PER_TURN);
        }
    }

    /// Releases what remains of the old locks of `transaction` before it requests new ones, which
    /// must not be mistaken for them.
    #[inline]
    fn finish_release(&mut self, transaction: TransactionId) {
        if self.is_releasing()
            && let Some(held) = self.releasing.remove(&transaction)
        {
            self.release_some(transaction, held, usize::MAX);
        }
    }

    /// Releases up to `limit` of the locks `held` by an ended transaction, and queues the others.
    fn release_some(&mut self, transaction: TransactionId, mut held: Vec<HeldLock>, limit: usize) {
        let kept = held.len().saturating_sub(limit);
        for (_, request) in &held[kept..] {
            self.release_row(request, transaction);
        }
        held.truncate(kept);
        if !held.is_empty() {
            basalt_runtime::sometimes!("transaction: locks released over several turns");
            self.releasing.insert(transaction, held);
        }
    }

    /// Releases the locks that `transaction` acquired after its first `done` statements, and
    /// cancels a wait of such a statement.
    #[inline(always)]
    pub fn release_above(&mut self, transaction: TransactionId, done: u64) {
        let latest = self.held.get(&transaction).and_then(|held| held.last());
        if !self.wanted_locks.is_empty() || latest.is_some_and(|(statement, _)| *statement > done) {
            self.release_slice_above(transaction, done, usize::MAX);
        }
    }

    /// Like [`RowLocks::release_above`], for at most `budget` locks. Returns `false` if more may
    /// remain.
    pub fn release_slice_above(
        &mut self,
        transaction: TransactionId,
        done: u64,
        budget: usize,
    ) -> bool {
        if self.wanted_locks.get(&transaction).is_some_and(|(statement, _)| *statement > done) {
            self.stop_waiting(transaction);
        }
        let is_later = |(statement, _): &mut HeldLock| *statement > done;
        for _ in 0..budget {
            let latest = self.held.get_mut(&transaction).and_then(|held| held.pop_if(is_later));
            let Some((_, request)) = latest else { return true };
            self.release_row(&request, transaction);
        }
        false
    }

    /// Releases the locks of `transaction` that `is_selected` accepts, given the number of the
    /// statement that took each.
    pub fn release_if(
        &mut self,
        transaction: TransactionId,
        is_selected: impl Fn(u64, &LockRequest) -> bool,
    ) {
        let Some(held) = self.held.get_mut(&transaction) else { return };
        let selected: Vec<HeldLock> =
            held.extract_if(.., |(statement, lock)| is_selected(*statement, lock)).collect();
        selected.iter().for_each(|(_, request)| self.release_row(request, transaction));
    }

    /// Releases one lock of `transaction` and grants it to every waiter that it can now serve, or
    /// removes it if unused.
    #[inline(always)]
    fn release_row(
        &mut self,
        LockRequest { key, mode, .. }: &LockRequest,
        transaction: TransactionId,
    ) {
        self.work.add(WorkKind::Lock, 1);
        self.rows.change(key, |lock| {
            // If the holder has removed the row, a waiter may no longer need the key, and would
            // keep others from inserting it. All waiters therefore retry without the lock, and
            // queue again in the same order if they still need it.
            let may_be_removed = lock.is_written && *mode == RowLock::Update;
            lock.release(Grant { id: transaction, mode: *mode });
            if lock.waiting.is_empty() {
                return;
            }
            for waiter in std::mem::take(&mut lock.waiting) {
                let id = waiter.locker.id;
                if !may_be_removed && !lock.is_available(Some(id), waiter.mode) {
                    lock.waiting.push_back(waiter);
                    continue;
                }
                let wanted =
                    self.wanted_locks.remove(&id).expect("a queued transaction has a request");
                assert!(wanted.1.key == *key, "{id:?} is queued for the wrong row");
                // The waiter for a bucket may need only one row, or may not get all of them.
                let is_granted = !may_be_removed && !wanted.1.is_escalated();
                if is_granted && lock.grant(Grant { id, mode: waiter.mode }) {
                    self.held.get_or_insert_with(id, Vec::new).push(wanted);
                }
                waiter.resolver.resolve(LockWaitOutcome::Granted);
            }
        });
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
        let rows: BTreeSet<&LockKey> =
            self.wanted_locks.values().map(|(_, request)| &request.key).collect();
        let locks = rows.into_iter().filter_map(|row| Some((row, self.rows.get(row)?)));
        locks.flat_map(|(row, lock)| {
            let mut before: Option<&LockWaiter> = None;
            lock.waiting.iter().map(move |waiter| {
                let LockWaiter { locker: Locker { id, .. }, mode, number, .. } = *waiter;
                // A waiter overtakes its predecessor if it is blocked by fewer holders.
                let goes_first = |other: &&LockWaiter| {
                    lock.mode_of(id).is_none()
                        && other.mode <= mode
                        && other.mode.conflicts_with(mode)
                };
                let first = before.replace(waiter).filter(goes_first).map(|other| other.locker.id);
                let mut blockers: Vec<_> = lock.blockers(Some(id), mode).chain(first).collect();
                blockers.dedup();
                (row, RowWait { transaction: id, number, blockers })
            })
        })
    }

    /// Returns the number of locked rows.
    pub fn count(&self) -> usize {
        self.rows.len
    }
}

/// Returns the "deadlock detected" error, SQLSTATE `40P01`, for the `victim` that waits for
/// `blockers`.
pub fn deadlock(victim: TransactionId, blockers: &[TransactionId]) -> SqlError {
    let name = |id: &TransactionId| format!("{}/{}", id.instance, id.number);
    let blockers: Vec<String> = blockers.iter().take(BLOCKERS_NAMED_MAX).map(name).collect();
    SqlError::new(SqlState::DeadlockDetected, "deadlock detected")
        .with_detail(format!(
            "Transaction {} waits for transaction {}, which directly or indirectly waits for it.",
            name(&victim),
            blockers.join(" or ")
        ))
        .with_hint("Retry the transaction.")
}

#[cfg(test)]
mod tests;
