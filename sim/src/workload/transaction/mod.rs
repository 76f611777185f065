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
//! - [`draw`] generates the transactions of a plan.
//! - [`conversation`] chooses each statement and interprets its reply.
//!
//! The history stores the reads as [`Rows`](super::Rows), with one entry per element.
//! [`Transaction::micro_ops`] reassembles them into lists.

mod conversation;
#[cfg(test)]
mod engine;
mod generate;

use serde::{Deserialize, Serialize};

pub(super) use conversation::Conversation;
#[cfg(test)]
pub use engine::{Flaw, run_in_memory};
pub use generate::{draw_slow_transactions, draw_transactions};

/// One element that was read, as (step index × `LISTS` + key, element). `None` marks a missing row.
type Row = (i64, Option<i64>);

/// The maximum number of steps in a transaction.
pub const STEPS_MAX: usize = 8;
/// The number of list keys. Setup creates rows for the first `SETUP_LISTS` keys, and the others get
/// a row with their first append.
pub const LISTS: u8 = 16;
pub const LISTS_OF_SETUP: u8 = 4;
/// The number of groups that the keys are divided into. The group column has a secondary index.
pub const LIST_GROUPS: u8 = 3;
/// The exclusive upper bound on a transaction's retries, each of which appends different elements.
pub const ATTEMPTS_MAX: u32 = 16;

/// A list-append transaction, or a single autocommit statement of that workload.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Transaction {
    /// The first element. The step at index `k` appends `first + k`, which is unique in the run.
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
pub enum Fact {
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
    /// Creates a transaction that runs `step` as a single autocommit statement.
    pub fn alone(first: u32, step: Step) -> Transaction {
        let mut steps = [None; STEPS_MAX];
        steps[0] = Some(step);
        Transaction { first, steps, ending: Ending::Alone, pause_us: 0 }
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

    /// Returns whether the transaction starts by locking the only row that it accesses, so that it
    /// cannot have a serialization conflict.
    pub fn is_guarded(&self) -> bool {
        let Some(Step::Lock(key)) = self.steps[0] else { return false };
        let is_within = |step: Step| match step {
            Step::Append(to) | Step::Read(to) | Step::Lock(to) | Step::StumbleOver(to) => to == key,
            Step::Savepoint | Step::Stumble | Step::RollBack | Step::Release => true,
            Step::Renew(_) | Step::ReadRange(..) | Step::ReadGroup(_) | Step::ReadAll => false,
        };
        key < LISTS_OF_SETUP
            && self.ending != Ending::Alone
            && self.steps().all(|(_, step)| is_within(step))
    }

    /// Returns the element that the step at `index` appends.
    pub fn element(&self, place: usize) -> i64 {
        i64::from(self.first) + place as i64
    }

    /// Returns whether the data or concurrent transactions can make this transaction abort with
    /// SQLSTATE `code`.
    pub fn may_be_refused(&self, code: &str) -> bool {
        match code {
            CHOSEN => self.ending == Ending::RollBack,
            "23505" => self.appends(),
            "40001" | "40P01" => self.ending != Ending::Alone,
            _ => false,
        }
    }

    /// Returns the transaction's reads and appends in order, omitting the appends that it rolled
    /// back to a savepoint. `rows` is the recorded result. Without it, the reads have unknown
    /// values.
    pub fn facts(&self, rows: Option<&[Row]>) -> Vec<Fact> {
        let mut facts = Vec::new();
        for (place, step) in self.steps() {
            if let Step::Append(key) = step
                && rows.is_some_and(|rows| rows.contains(&missing(place, key)))
            {
                facts.push(Fact::Read { key, list: Some(Vec::new()) });
            }
            for key in (0..LISTS).filter(|key| step.reads(*key)) {
                let passing = self.own(key, place).filter(|(at, _)| !self.holds(*at, STEPS_MAX));
                let passing: Vec<i64> = passing.map(|(_, element)| element).collect();
                let list = rows.map(|rows| {
                    let all = list_seen(rows, place, key);
                    all.filter(|element| !passing.contains(element)).collect()
                });
                facts.push(Fact::Read { key, list });
            }
            if let Some(key) = step.appends_to()
                && self.holds(place, STEPS_MAX)
            {
                facts.push(Fact::Append { key, element: self.element(place) });
            }
        }
        facts
    }

    /// Returns the reads of the first `steps` steps as those of a read-only transaction, that is,
    /// without the transaction's own elements.
    ///
    /// # Errors
    /// As [`Transaction::sees_itself`].
    pub fn external_reads(mut self, steps: usize, rows: &[Row]) -> Result<Vec<Fact>, String> {
        self.steps[steps..].fill(None);
        self.sees_itself(rows)?;
        let mut facts = self.facts(Some(rows));
        facts.retain_mut(|fact| {
            let Fact::Read { key, list: Some(list) } = fact else { return false };
            list.retain(|element| self.own(*key, steps).all(|(_, own)| own != *element));
            true
        });
        Ok(facts)
    }

    /// Checks that the transaction read its own writes: each list that it read must end with its
    /// earlier appends to that list.
    pub fn sees_itself(&self, rows: &[Row]) -> Result<(), String> {
        for (place, step) in self.steps() {
            for key in (0..LISTS).filter(|key| step.reads(*key)) {
                let list: Vec<i64> = list_seen(rows, place, key).collect();
                let own: Vec<i64> = self.own(key, place).map(|(_, element)| element).collect();
                if !list.ends_with(&own) {
                    return Err(format!("read list {key} as {list:?} after appending {own:?}"));
                }
            }
        }
        Ok(())
    }

    /// Returns the (step index, element) of each append to `key` that is in effect just before step
    /// `until`.
    fn own(&self, key: u8, until: usize) -> impl Iterator<Item = (usize, i64)> {
        let appends =
            self.steps().take(until).filter(move |(_, step)| step.appends_to() == Some(key));
        let held = appends.filter(move |(place, _)| self.holds(*place, until));
        held.map(|(place, _)| (place, self.element(place)))
    }

    /// Returns whether the effect of the step at `index` has not been rolled back before step
    /// `until`.
    fn holds(&self, place: usize, until: usize) -> bool {
        let back_to = |at: usize| self.savepoint(at).unwrap_or(at);
        let mut later = self.steps().take(until).skip(place + 1);
        !later.any(|(at, step)| step == Step::RollBack && back_to(at) < place)
    }

    /// Returns the index of the most recent savepoint that exists just before step `until`.
    fn savepoint(&self, until: usize) -> Option<usize> {
        let mut savepoints = Vec::new();
        for (place, step) in self.steps().take(until) {
            match step {
                Step::Savepoint => savepoints.push(place),
                Step::Release => drop(savepoints.pop()),
                _ => {}
            }
        }
        savepoints.pop()
    }
}

/// The placeholder SQLSTATE for an intentional rollback.
const CHOSEN: &str = "ROLLBACK";

/// Returns the history entry for one element of list `key`, read by the step at `index`.
fn element_seen(place: usize, key: u8, element: i64) -> Row {
    (place as i64 * i64::from(LISTS) + i64::from(key), Some(element))
}

/// Returns the history entry that records that the append at `index` found no row.
fn missing(place: usize, key: u8) -> Row {
    (element_seen(place, key, 0).0, None)
}

fn list_seen(rows: &[Row], place: usize, key: u8) -> impl Iterator<Item = i64> {
    let (wanted, _) = missing(place, key);
    rows.iter().filter(move |(at, _)| *at == wanted).filter_map(|(_, element)| *element)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn transaction(steps: &[Step]) -> Transaction {
        let mut all = [None; STEPS_MAX];
        all.iter_mut().zip(steps).for_each(|(to, step)| *to = Some(*step));
        Transaction { first: 100, steps: all, ending: Ending::Commit, pause_us: 0 }
    }

    fn read(key: u8, list: &[i64]) -> Fact {
        Fact::Read { key, list: Some(list.to_vec()) }
    }

    #[test]
    fn what_was_rolled_back_is_no_fact_and_what_was_read_of_it_neither() {
        use Step::{Append, Read, RollBack, Savepoint};
        let steps =
            [Append(3), Savepoint, Append(3), Read(3), RollBack, Append(3), Read(3), Savepoint];
        let transaction = transaction(&steps);
        let seen = |place, list: &[i64]| {
            list.iter().map(|element| element_seen(place, 3, *element)).collect::<Vec<Row>>()
        };
        let rows = [seen(3, &[7, 100, 102]), seen(6, &[7, 100, 105])].concat();
        assert_eq!(transaction.sees_itself(&rows), Ok(()));
        let append = |element| Fact::Append { key: 3, element };
        assert_eq!(
            transaction.facts(Some(&rows)),
            [append(100), read(3, &[7, 100]), append(105), read(3, &[7, 100, 105])]
        );
        let unknown = Fact::Read { key: 3, list: None };
        assert_eq!(
            transaction.facts(None),
            [append(100), unknown.clone(), append(105), unknown],
            "the invocation"
        );
        let still_there = [seen(3, &[7, 100, 102]), seen(6, &[7, 100, 102, 105])].concat();
        assert!(transaction.sees_itself(&still_there).is_err());
        assert_eq!(transaction.facts(Some(&still_there))[3], read(3, &[7, 100, 102, 105]));
        let never_there = [seen(3, &[7, 100]), seen(6, &[7, 100, 105])].concat();
        assert!(transaction.sees_itself(&never_there).is_err());
    }

    #[test]
    fn a_roll_back_goes_to_the_last_savepoint_only() {
        use Step::{Append, RollBack, Savepoint};
        let steps = [Savepoint, Append(1), Savepoint, Append(1), RollBack, Append(1)];
        let transaction = transaction(&steps);
        let held = [1, 3, 5].map(|place| transaction.holds(place, STEPS_MAX));
        assert_eq!(held, [true, false, true]);
        assert!(transaction.holds(3, 4), "in effect until the rollback");
    }

    #[test]
    fn a_released_savepoint_uncovers_the_one_before_it() {
        use Step::{Append, Release, RollBack, Savepoint};
        let steps = [Savepoint, Append(1), Savepoint, Append(1), Release, Append(1), RollBack];
        let held = |steps: &[Step], places: &[usize]| -> Vec<bool> {
            places.iter().map(|place| transaction(steps).holds(*place, STEPS_MAX)).collect()
        };
        assert_eq!(held(&steps, &[1, 3, 5]), [false, false, false]);
        let steps = [Append(1), Savepoint, Append(1), Savepoint, RollBack, Release, Append(1)];
        assert_eq!(held(&steps, &[0, 2, 6]), [true, true, true]);
    }

    #[test]
    fn who_locks_the_only_row_first_is_guarded() {
        use Step::{Append, Lock, Read, ReadAll, Savepoint};
        let is_guarded = |steps: &[Step]| transaction(steps).is_guarded();
        assert!(is_guarded(&[Lock(1), Read(1), Savepoint, Append(1)]));
        assert!(!is_guarded(&[Read(1), Lock(1), Append(1)]));
        assert!(!is_guarded(&[Lock(1), Append(2)]));
        assert!(!is_guarded(&[Lock(1), ReadAll]));
        assert!(!is_guarded(&[Lock(LISTS_OF_SETUP)]), "the row may not exist");
    }

    #[test]
    fn a_renewed_list_was_read_with_its_group_and_then_appended_to() {
        let transaction = transaction(&[Step::Renew(1)]);
        let rows = [element_seen(0, 1, 7), element_seen(0, 4, 9)];
        let facts = transaction.facts(Some(&rows));
        let groups = usize::from(LISTS).div_ceil(usize::from(LIST_GROUPS));
        assert_eq!(facts[..2], [read(1, &[7]), read(4, &[9])]);
        assert_eq!(facts.last(), Some(&Fact::Append { key: 1, element: 100 }));
        assert!(facts.len() <= groups + 1, "{facts:?}");
    }

    #[test]
    fn a_list_that_is_not_there_is_read_as_empty() {
        let transaction = transaction(&[Step::ReadRange(4, 6), Step::Append(5)]);
        let rows = vec![element_seen(0, 4, 9), missing(1, 5)];
        assert_eq!(
            transaction.facts(Some(&rows)),
            [read(4, &[9]), read(5, &[]), read(5, &[]), Fact::Append { key: 5, element: 101 }]
        );
    }
}
