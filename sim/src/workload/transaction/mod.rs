//! The list-append workload: multi-statement transactions over append-only lists.
//!
//! An [`Append`](Step::Append) adds a unique element to a key's list, and a read returns whole
//! lists, which reveals the order of all appends (Kingsbury and Alvaro, *Elle*, 2020). A
//! transaction is a single [`Op`](super::Op), regardless of its number of statements:
//!
//! ```text
//!   BEGIN   append 3   savepoint   append 0   read 0   roll back   read all   COMMIT
//!           element 8              element 10 [… 10]               3: [… 8], and no 10 anywhere
//! ```
//!
//! - [`generate`] generates the transactions of a plan.
//! - [`driver`] chooses each statement and interprets its reply.
//!
//! The history stores the reads as [`Rows`](super::Rows), with one entry per element.
//! [`Transaction::micro_ops`] reassembles them into lists.

pub mod driver;
pub mod generate;

use serde::{Deserialize, Serialize};

pub(super) use driver::TransactionDriver;
pub(super) use generate::generate_contended_transactions;
pub use generate::{add_long_updates, add_slow_transactions, generate_transactions};

/// The history's record of one list element that a transaction read, as (step index × `LISTS` +
/// list key, element). An element of `None` means that the list had no row.
pub type Row = (i64, Option<i64>);

/// The maximum number of steps in a transaction.
pub const STEPS_MAX: usize = 8;
/// The number of list keys. Setup creates rows for the first `SETUP_LISTS` keys, and the others get
/// a row with their first append.
pub const LISTS: u8 = 16;
pub const SETUP_LISTS: u8 = 4;
/// The number of groups that the keys are divided into. The group column has a secondary index.
pub const LIST_GROUPS: u8 = 3;
/// The exclusive upper bound on a transaction's retries, each of which appends different elements.
pub const ATTEMPTS_MAX: u32 = 16;

/// A list-append transaction, or a single autocommit statement of that workload.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Transaction {
    /// The base of the values that this transaction appends to lists. The step at index `k` appends
    /// `first + k`, which is unique in the run.
    pub first: u32,
    /// The steps in order, padded with `None`.
    pub steps: [Option<Step>; STEPS_MAX],
    pub ending: Ending,
    /// The average pause between statements during the fault phase, in microseconds.
    pub pause_us: u32,
}

/// One step of a list-append transaction. Arguments are list keys, except in `ReadGroup`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    Append(u8),
    /// Deletes the list's row, searches for it through the group index, and reinserts it with one
    /// more element.
    Renew(u8),
    Read(u8),
    /// Reads a list with `FOR UPDATE`.
    Lock(u8),
    /// Reads the lists in a half-open key range.
    ReadRange(u8, u8),
    ReadGroup(u8),
    ReadAll,
    Savepoint,
    /// Runs a statement that always fails. The next step must be `RollBack`.
    Stumble,
    /// Runs a cast that fails with an error that quotes the list, which counts as a read.
    StumbleOver(u8),
    /// Rolls back to the most recent savepoint. All savepoints have the same name.
    RollBack,
    /// Releases the most recent savepoint.
    Release,
}

/// The way in which a transaction ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Ending {
    Commit,
    /// The transaction rolls back intentionally, so none of its writes may ever be visible.
    RollBack,
    /// The transaction is a single statement in autocommit mode.
    Alone,
}

/// An append or a read within a transaction, in the form that the checker uses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MicroOp {
    Append {
        key: u8,
        element: i64,
    },
    /// A read. `list` is `None` if the result is unknown, and empty if the key has no row.
    Read {
        key: u8,
        list: Option<Vec<i64>>,
    },
}

impl Step {
    /// Returns whether the step reads the list `key`.
    pub fn reads(self, key: u8) -> bool {
        match self {
            Step::Read(wanted) | Step::Lock(wanted) | Step::StumbleOver(wanted) => key == wanted,
            // The delete returns the row itself, and the following query reads the rest of its
            // group.
            Step::Renew(wanted) => group_of(key) == group_of(wanted),
            Step::ReadRange(from, to) => (from..to).contains(&key),
            Step::ReadGroup(group) => group_of(key) == group,
            Step::ReadAll => true,
            Step::Append(_) | Step::Savepoint | Step::Stumble | Step::RollBack | Step::Release => {
                false
            }
        }
    }

    /// Returns the key of the list that the step appends to, if any.
    pub fn appends_to(self) -> Option<u8> {
        match self {
            Step::Append(key) | Step::Renew(key) => Some(key),
            _ => None,
        }
    }
}

/// Returns the value of the indexed group column for `key`.
pub fn group_of(key: u8) -> u8 {
    key % LIST_GROUPS
}

impl Transaction {
    /// Creates a block that runs the first [`STEPS_MAX`] of `steps` without pauses, and commits.
    pub fn block(first: u32, steps: &[Step]) -> Transaction {
        let steps = std::array::from_fn(|index| steps.get(index).copied());
        Transaction { first, steps, ending: Ending::Commit, pause_us: 0 }
    }

    /// Creates a transaction that runs `step` as a single autocommit statement. `first` is the
    /// value to append, if the step appends.
    pub fn autocommit(first: u32, step: Step) -> Transaction {
        Transaction { ending: Ending::Alone, ..Transaction::block(first, &[step]) }
    }

    /// Creates a `READ ONLY` transaction that reads all lists, which needs a global snapshot.
    pub fn report(first: u32) -> Transaction {
        Transaction::block(first, &[Step::ReadAll])
    }

    pub fn is_report(&self) -> bool {
        *self == Transaction::report(self.first)
    }

    /// Returns this transaction with the elements reserved for retry number `attempt`.
    pub fn attempt(self, attempt: u32) -> Transaction {
        Transaction { first: self.first + attempt * STEPS_MAX as u32, ..self }
    }

    /// Returns the steps with their indexes.
    pub fn steps(&self) -> impl Iterator<Item = (usize, Step)> {
        self.steps.into_iter().map_while(|step| step).enumerate()
    }

    pub fn appends(&self) -> bool {
        self.steps().any(|(_, step)| step.appends_to().is_some())
    }

    /// Returns whether the transaction runs at REPEATABLE READ. Those that do start with a query
    /// and keep an append, so that they are strictly serializable if they commit.
    pub fn is_repeatable_read(&self) -> bool {
        let starts_with_query =
            matches!(self.steps[0], Some(Step::Read(_) | Step::ReadRange(..) | Step::ReadGroup(_)));
        starts_with_query
            && self.ending == Ending::Commit
            && self.appends()
            && self.steps().all(|(_, step)| step != Step::RollBack)
    }

    /// Returns whether the transaction starts by locking the only row that it accesses, so that it
    /// cannot have a serialization conflict.
    pub fn locks_its_only_row(&self) -> bool {
        let Some(Step::Lock(key)) = self.steps[0] else { return false };
        let is_within = |step: Step| match step {
            Step::Append(to) | Step::Read(to) | Step::Lock(to) | Step::StumbleOver(to) => to == key,
            Step::Savepoint | Step::Stumble | Step::RollBack | Step::Release => true,
            Step::Renew(_) | Step::ReadRange(..) | Step::ReadGroup(_) | Step::ReadAll => false,
        };
        key < SETUP_LISTS
            && self.ending != Ending::Alone
            && self.steps().all(|(_, step)| is_within(step))
    }

    /// Returns the element that the step at `index` appends.
    pub fn element(&self, index: usize) -> i64 {
        i64::from(self.first) + index as i64
    }

    /// Returns whether the data or concurrent transactions can make this transaction abort with
    /// SQLSTATE `code`.
    pub fn may_fail_with(&self, code: &str) -> bool {
        match code {
            INTENTIONAL_ROLLBACK => self.ending == Ending::RollBack,
            "23505" => self.appends(),
            "40001" | "40P01" => self.ending != Ending::Alone,
            _ => false,
        }
    }

    /// Returns the transaction's reads and appends in order, omitting the appends that it rolled
    /// back to a savepoint. `rows` is the recorded result. Without it, the reads have unknown
    /// values.
    pub fn micro_ops(&self, rows: Option<&[Row]>) -> Vec<MicroOp> {
        let mut micro_ops = Vec::new();
        for (index, step) in self.steps() {
            if let Step::Append(key) = step
                && rows.is_some_and(|rows| rows.contains(&missing(index, key)))
            {
                micro_ops.push(MicroOp::Read { key, list: Some(Vec::new()) });
            }
            for key in (0..LISTS).filter(|key| step.reads(*key)) {
                let rolled_back =
                    self.own_appends(key, index).filter(|(at, _)| !self.survives(*at, STEPS_MAX));
                let rolled_back: Vec<i64> = rolled_back.map(|(_, element)| element).collect();
                let list = rows.map(|rows| {
                    let all = list_seen(rows, index, key);
                    all.filter(|element| !rolled_back.contains(element)).collect()
                });
                micro_ops.push(MicroOp::Read { key, list });
            }
            if let Some(key) = step.appends_to()
                && self.survives(index, STEPS_MAX)
            {
                micro_ops.push(MicroOp::Append { key, element: self.element(index) });
            }
        }
        micro_ops
    }

    /// Returns the reads of the first `steps` steps, whose recorded results are `rows`, with the
    /// transaction's own appended elements removed. They can then be checked as a read-only
    /// transaction.
    ///
    /// # Errors
    ///
    /// Fails if a list that was read does not end with the transaction's earlier appends to it.
    pub fn external_reads(mut self, steps: usize, rows: &[Row]) -> Result<Vec<MicroOp>, String> {
        self.steps[steps..].fill(None);
        self.check_own_writes(rows)?;
        let mut micro_ops = self.micro_ops(Some(rows));
        micro_ops.retain_mut(|fact| {
            let MicroOp::Read { key, list: Some(list) } = fact else { return false };
            list.retain(|element| self.own_appends(*key, steps).all(|(_, own)| own != *element));
            true
        });
        Ok(micro_ops)
    }

    /// Checks that the transaction read its own writes: in its recorded results `rows`, each list
    /// must end with the transaction's earlier appends to that list.
    pub fn check_own_writes(&self, rows: &[Row]) -> Result<(), String> {
        for (index, step) in self.steps() {
            for key in (0..LISTS).filter(|key| step.reads(*key)) {
                let list: Vec<i64> = list_seen(rows, index, key).collect();
                let own: Vec<i64> =
                    self.own_appends(key, index).map(|(_, element)| element).collect();
                if !list.ends_with(&own) {
                    return Err(format!("read list {key} as {list:?} after appending {own:?}"));
                }
            }
        }
        Ok(())
    }

    /// Returns the (step index, element) of each append to `key` that is in effect just before step
    /// `until`.
    fn own_appends(&self, key: u8, until: usize) -> impl Iterator<Item = (usize, i64)> {
        let appends =
            self.steps().take(until).filter(move |(_, step)| step.appends_to() == Some(key));
        let held = appends.filter(move |(index, _)| self.survives(*index, until));
        held.map(|(index, _)| (index, self.element(index)))
    }

    /// Returns whether the effect of the step at `index` has not been rolled back before step
    /// `until`.
    pub fn survives(&self, index: usize, until: usize) -> bool {
        let back_to = |at: usize| self.savepoint(at).unwrap_or(at);
        let mut later = self.steps().take(until).skip(index + 1);
        !later.any(|(at, step)| step == Step::RollBack && back_to(at) < index)
    }

    /// Returns the index of the most recent savepoint that exists just before step `until`.
    fn savepoint(&self, until: usize) -> Option<usize> {
        let mut savepoints = Vec::new();
        for (index, step) in self.steps().take(until) {
            match step {
                Step::Savepoint => savepoints.push(index),
                Step::Release => drop(savepoints.pop()),
                _ => {}
            }
        }
        savepoints.pop()
    }
}

/// The placeholder SQLSTATE for an intentional rollback.
const INTENTIONAL_ROLLBACK: &str = "ROLLBACK";

/// Returns the history entry that records that the step at `index` saw `element` in list `key`.
pub fn element_seen(index: usize, key: u8, element: i64) -> Row {
    (index as i64 * i64::from(LISTS) + i64::from(key), Some(element))
}

/// Returns the history entry that records that the append step at `index` found no row for list
/// `key`.
pub fn missing(index: usize, key: u8) -> Row {
    (element_seen(index, key, 0).0, None)
}

fn list_seen(rows: &[Row], index: usize, key: u8) -> impl Iterator<Item = i64> {
    let (wanted, _) = missing(index, key);
    rows.iter().filter(move |(at, _)| *at == wanted).filter_map(|(_, element)| *element)
}
