//! Rows that open transactions have changed: whoever wants to change them too waits.
//!
//! Locks live in the memory of the leader and vanish with its lead. They are a courtesy, not what keeps
//! transactions apart: that is the comparison at commit ([`transactions`](super::transactions)). Without them,
//! of all that change one row at the same time one would succeed and the others begin again.
//!
//! So a transaction that changes very many rows locks the first of them only: more would take the leader's time.
//!
//! A row is handed to those that wait for it in the order they came. Who has to wait for somebody who waits, in the
//! end, for him is told at once:
//!
//! ```text
//!   A holds 1, waits for 2      B holds 2, wants 1      1 → A → 2 → B: a deadlock
//! ```
//! Cycles over several leaders are found by the [`instance`](crate::instance)'s `deadlocks`.
//!
//! Several may share a row (`FOR SHARE`): it stays as it is for all of them. Who wants to change it waits for the last one,
//! and may be one of them himself.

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

/// Rows of one transaction that are locked.
const LOCKS_MAX: usize = 10_000;

/// A row that is or was there, or will be.
pub type Row = (TableId, BucketId, Key);

/// Who locks a row, and with which of its statements: going back behind that one gives the row up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Locker {
    pub id: TransactionId,
    pub statement: u64,
    /// It may hold rows of other leaders as well.
    pub is_elsewhere: bool,
    /// Others may lock the row as well who do not change it, either.
    pub shares: bool,
}

impl Locker {
    /// The next statement of a transaction.
    pub fn of(progress: TransactionProgress) -> Locker {
        let TransactionProgress { id, is_elsewhere, .. } = progress;
        Locker { id, statement: progress.done + 1, is_elsewhere, shares: false }
    }

    pub fn sharing(self, shares: bool) -> Locker {
        Locker { shares, ..self }
    }
}

/// How the wait for a row ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Grant {
    /// Nobody else holds it any more.
    Taken,
    /// The transactions that wait do so for one another.
    Deadlock,
}

#[derive(Debug, Default)]
struct Lock {
    /// `None` only while it is handed over.
    holder: Option<TransactionId>,
    /// Transactions that share it with the first one.
    sharers: Vec<TransactionId>,
    is_shared: bool,
    waiting: VecDeque<Waiting>,
}

impl Lock {
    fn holders(&self) -> impl Iterator<Item = TransactionId> {
        self.holder.into_iter().chain(self.sharers.iter().copied())
    }

    /// Whether somebody may have the row beside those that have it.
    fn admits(&self, who: Option<TransactionId>, shares: bool) -> bool {
        self.is_shared && shares || self.holders().all(|holder| Some(holder) == who)
    }

    /// The holders that `who` waits for. Whoever waits in front of it is not among them.
    fn others(&self, who: TransactionId) -> impl Iterator<Item = TransactionId> {
        self.holders().filter(move |holder| *holder != who)
    }

    /// Gives it to one that it admits; `false` if he has it already.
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
    /// See [`RowWait::number`].
    number: u64,
    resolver: Resolver<Grant>,
}

/// A transaction that waits for a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowWait {
    pub who: TransactionId,
    /// Counts the waits of its leader.
    pub number: u64,
    /// Who has the row, then the last one that came for it before.
    pub blockers: Vec<TransactionId>,
}

wire_struct!(RowWait { who, number, blockers });

/// All locks of one leader.
#[derive(Debug, Default)]
pub struct RowLocks {
    rows: BTreeMap<Row, Lock>,
    /// The rows that each transaction has, with the statement that took them.
    held: BTreeMap<TransactionId, Vec<(u64, Row)>>,
    /// The one row that each of those that wait waits for.
    wanted: BTreeMap<TransactionId, Row>,
    /// The number of the latest wait, and of the latest one of a transaction that may hold rows elsewhere.
    waits: u64,
    spanning_waits: u64,
    work: WorkMeter,
}

/// Stands in the place of a row's bucket where a value is locked that only one row may have.
const UNIQUE_VALUES: BucketId = BucketId(u16::MAX);

/// The row that a write is about.
fn row_of(write: &RowWrite) -> Row {
    (write.table, write.bucket, Key::new(&write.key))
}

/// What a write keeps from others: its row, and the unique values that are new to it.
pub fn rows_of(store: &Store, write: &RowWrite) -> impl Iterator<Item = Row> {
    let unique = store.new_unique_keys(write).into_iter();
    let table = write.table;
    std::iter::once(row_of(write))
        .chain(unique.map(move |key| (table, UNIQUE_VALUES, Key::new(&key))))
}

/// The bucket of a row; `None` for a unique value.
pub fn bucket_of(row: &Row) -> Option<BucketId> {
    Some(row.1).filter(|bucket| *bucket != UNIQUE_VALUES)
}

impl RowLocks {
    /// No locks yet; taking and releasing them counts on this meter.
    pub fn with_work(work: &WorkMeter) -> RowLocks {
        RowLocks { work: work.clone(), ..RowLocks::default() }
    }

    /// The first of these rows that `who` cannot have alone.
    pub fn in_the_way(
        &self,
        rows: impl Iterator<Item = Row>,
        who: Option<TransactionId>,
    ) -> Option<Row> {
        self.in_the_way_of(rows, who, false)
    }

    /// The first of these rows that `who` cannot have, alone or, if it `shares` them, beside others.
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

    /// Takes rows that nobody is in the way of, as long as `who` has not too many.
    pub fn take(&mut self, rows: impl Iterator<Item = Row>, who: Locker) {
        let room = LOCKS_MAX.saturating_sub(self.held_by(who.id));
        for row in rows.take(room) {
            self.work.add(WorkKind::Lock, 1);
            let lock = self.rows.entry(row.clone()).or_default();
            assert!(lock.admits(Some(who.id), who.shares), "a row that somebody else holds");
            if lock.grant(who) {
                self.held.entry(who.id).or_default().push((who.statement, row));
            }
        }
    }

    /// Whether anybody holds a row of these buckets.
    pub fn has_any_in(&self, buckets: &BTreeSet<BucketId>) -> bool {
        self.rows.keys().any(|(_, bucket, _)| buckets.contains(bucket))
    }

    /// The buckets of the rows that `who` holds.
    pub fn buckets_of(&self, who: TransactionId) -> BTreeSet<BucketId> {
        let held = self.held.get(&who).into_iter().flatten();
        held.filter_map(|(_, row)| bucket_of(row)).collect()
    }

    /// How many rows `who` holds.
    pub fn held_by(&self, who: TransactionId) -> usize {
        self.held.get(&who).map_or(0, Vec::len)
    }

    /// Resolves when `row` is `who`'s; at once if nobody holds it any more. [`RowLocks::stop_waiting`] must follow.
    ///
    /// # Errors
    /// `40P01`: whoever holds it waits for `who`.
    pub fn wait(
        &mut self,
        spawner: &Spawner,
        row: Row,
        who: Locker,
    ) -> SqlResult<Completion<Grant>> {
        // It waits for one row at a time. An earlier attempt of the same statement gives up, and leaves its place to this one.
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
                basalt_runtime::sometimes!("transaction: waits for another one's row");
                self.waits += 1;
                if who.is_elsewhere {
                    self.spanning_waits = self.waits;
                }
                // Who has it already can only be the next one.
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

    /// Whether one of those that have a row waits, over others, for `who`.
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

    /// How many wait for a row before `who` does.
    fn place_of(&self, who: TransactionId, row: &Row) -> Option<usize> {
        self.rows.get(row)?.waiting.iter().position(|waiting| waiting.who.id == who)
    }

    /// `who` waits no more, whether it got the row or not.
    pub fn stop_waiting(&mut self, who: TransactionId) {
        let Some(row) = self.wanted.remove(&who) else { return };
        if let Some(lock) = self.rows.get_mut(&row) {
            lock.waiting.retain(|waiting| waiting.who.id != who);
        }
        // It may have been in the way of those that share the row.
        self.admit_next(&row);
    }

    /// Tells `who` that it waits for itself, if it still waits as it did by this number.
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

    /// Whether anybody waits.
    pub fn has_waiting(&self) -> bool {
        !self.wanted.is_empty()
    }

    /// The number of the latest wait of a transaction that may hold rows of other leaders.
    pub fn latest_spanning_wait(&self) -> u64 {
        self.spanning_waits
    }

    /// Transactions that others wait for: they hold a row that is wanted, or get it before somebody else.
    pub fn blocking(&self) -> BTreeSet<TransactionId> {
        let rows: BTreeSet<&Row> = self.wanted.values().collect();
        let locks = rows.into_iter().filter_map(|row| self.rows.get(row));
        let blocking = |lock: &Lock| {
            let before_last = lock.waiting.iter().rev().skip(1).map(|waiting| waiting.who.id);
            before_last.chain(lock.holders()).collect::<Vec<_>>()
        };
        locks.flat_map(blocking).collect()
    }

    /// Gives up all rows of `who`.
    pub fn release(&mut self, who: TransactionId) {
        self.stop_waiting(who);
        self.held.remove(&who).into_iter().flatten().for_each(|(_, row)| self.hand_over(&row, who));
    }

    /// Gives up the rows that `who` took behind its first `done` statements.
    pub fn release_above(&mut self, who: TransactionId, done: u64) {
        let Some(held) = self.held.get_mut(&who) else { return };
        let later: Vec<_> = held.extract_if(.., |(statement, _)| *statement > done).collect();
        later.into_iter().for_each(|(_, row)| self.hand_over(&row, who));
    }

    /// A row that `who` gives up goes to the one that has waited for it longest.
    fn hand_over(&mut self, row: &Row, who: TransactionId) {
        self.work.add(WorkKind::Lock, 1);
        let Some(lock) = self.rows.get_mut(row) else { return };
        if !lock.waiting.is_empty() && basalt_runtime::canary!(KeepRowLock) {
            return;
        }
        lock.release(who);
        self.admit_next(row);
    }

    /// Gives a row to those that have waited for it longest, as far as they can have it together.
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

    /// What each of those that wait wants.
    pub fn wanted(&self) -> BTreeMap<TransactionId, WantedLock> {
        let wanted = |(row, wait): (&Row, RowWait)| {
            let RowWait { who, blockers, .. } = wait;
            (who, WantedLock { transaction: who, table: row.0, blockers })
        };
        self.waits_of_rows().map(wanted).collect()
    }

    /// Who waits for whom.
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

    /// Rows that are held.
    pub fn count(&self) -> usize {
        self.rows.len()
    }
}

/// `40P01`.
pub fn deadlock() -> SqlError {
    SqlError::new(SqlState::DeadlockDetected, "deadlock detected")
        .with_detail(
            "Another transaction waits for a row of this one, and has the row that this one wants.",
        )
        .with_hint("Retry the transaction.")
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use basalt_base::InstanceId;

    /// Runs lines `who verb row`: `take` and `share` (what happens), `wait` and `wait-to-share`, `release`, `stop`, and
    /// `back` to before its last statement; `refuse` has the number of the wait in place of the row. After each, who holds
    /// what.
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
                        Some(_) => said = "in the way".to_owned(),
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
            ("2 take a", "in the way[a:1]"),
            ("2 take b", "[a:1, b:2]"),
            ("3 wait a", "[a:1 <3, b:2]"),
            ("2 wait a", "[a:1 <3 <2, b:2]"),
            ("3 wait a", "[a:1 <3 <2, b:2]"),
            ("1 wait b", "40P01[a:1 <3 <2, b:2]"),
            ("1 release", "[a:3 <2, b:2]"),
            ("3 take a", "[a:3 <2, b:2]"),
            // 2 waits for what 3 has.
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
            ("3 take a", "in the way[a:1+2]"),
            ("3 wait a", "[a:1+2 <3]"),
            ("1 release", "[a:2 <3]"),
            // It has the row already, and comes first.
            ("2 take a", "[a:2 <3]"),
            ("4 share a", "in the way[a:2 <3]"),
            ("4 wait-to-share a", "[a:2 <3 <4]"),
            ("5 wait-to-share a", "[a:2 <3 <4 <5]"),
            ("3 stop", "[a:2 <4 <5]"),
            ("2 release", "[a:4+5]"),
            // Each waits for the other to let go.
            ("4 take a", "in the way[a:4+5]"),
            ("4 wait a", "[a:4+5 <4]"),
            ("5 wait a", "40P01[a:4+5 <4]"),
            ("5 release", "[a:4]"),
            ("5 share a", "in the way[a:4]"),
            ("5 wait a", "[a:4 <5]"),
            ("4 release", "[a:5]"),
            ("5 release", "[]"),
            // A circle over two rows.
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
