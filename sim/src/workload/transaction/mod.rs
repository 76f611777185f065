//! Transactions of several statements, over lists that only grow.
//!
//! An [`Append`](Step::Append) adds an element of its own to the list of a key, a read gives whole lists, so
//! that the order of all appends shows (Kingsbury and Alvaro, *Elle*, 2020). One transaction is one
//! [`Op`](super::Op), however many statements it takes:
//!
//! ```text
//!   BEGIN   append 3   savepoint   append 0   read 0   roll back   read all   COMMIT
//!           element 8              element 10 [… 10]               3: [… 8], and no 10 anywhere
//! ```
//! - [`draw`]: the transactions of a seed.
//! - [`conversation`]: which statement comes next, and what its reply means.
//!
//! What its reads saw is kept as [`Rows`](super::Rows), an entry an element; [`Transaction::facts`] makes lists of them.

mod conversation;
#[cfg(test)]
mod engine;
mod generate;

use serde::{Deserialize, Serialize};

pub(super) use conversation::Conversation;
#[cfg(test)]
pub use engine::{Flaw, run_in_memory};
pub use generate::{draw_slow_transactions, draw_transactions};

/// An element that was read, with its key and the place of the step.
type Row = (i64, Option<i64>);

/// Steps of a transaction, at most.
pub const STEPS_MAX: usize = 8;
/// Keys of lists are below this. The first few have a row from the beginning, the others get one with their
/// first element.
pub const LISTS: u8 = 16;
pub const LISTS_OF_SETUP: u8 = 4;
/// Every key is in one of so many groups, by which there is an index.
pub const LIST_GROUPS: u8 = 3;
/// A transaction is begun anew fewer times than this, each time with other elements.
pub const ATTEMPTS_MAX: u32 = 16;

/// A transaction, or a single statement of the same kind.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Transaction {
    /// The step at place `k` appends `first + k`, which nothing else of the run ever appends.
    pub first: u32,
    /// One after the other, then nothing.
    pub steps: [Option<Step>; STEPS_MAX],
    pub ending: Ending,
    /// Average pause between its statements while faults rage.
    pub pause_us: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    Append(u8),
    /// Deletes the list's row, looks for it by its group, and adds it again with one more element.
    Renew(u8),
    Read(u8),
    /// Reads a list and locks its row.
    Lock(u8),
    /// Keys from the first up to the second, which is left out.
    ReadRange(u8, u8),
    ReadGroup(u8),
    ReadAll,
    Savepoint,
    /// A statement that fails whatever the data; only a roll back can follow.
    Stumble,
    /// A statement that fails with an error that tells the list.
    StumbleOver(u8),
    /// To the last savepoint: all have the same name.
    RollBack,
    /// Forgets the last savepoint.
    Release,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Ending {
    Commit,
    /// By choice: nothing of it is ever seen.
    RollBack,
    /// It is a single statement and ends with it.
    Alone,
}

/// What a transaction did to a list or saw of it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Fact {
    Append {
        key: u8,
        element: i64,
    },
    /// `None`: nobody was told. A key without a row is read as empty.
    Read {
        key: u8,
        list: Option<Vec<i64>>,
    },
}

impl Step {
    /// Whether the step reads the list of a key.
    pub fn reads(self, key: u8) -> bool {
        match self {
            Step::Read(wanted) | Step::Lock(wanted) | Step::StumbleOver(wanted) => key == wanted,
            // The row itself as it is deleted, then what else is in its group.
            Step::Renew(wanted) => group_of(key) == group_of(wanted),
            Step::ReadRange(from, to) => (from..to).contains(&key),
            Step::ReadGroup(group) => group_of(key) == group,
            Step::ReadAll => true,
            Step::Append(_) | Step::Savepoint | Step::Stumble | Step::RollBack | Step::Release => {
                false
            }
        }
    }

    /// The list to which it appends.
    pub fn appends_to(self) -> Option<u8> {
        match self {
            Step::Append(key) | Step::Renew(key) => Some(key),
            _ => None,
        }
    }
}

pub fn group_of(key: u8) -> u8 {
    key % LIST_GROUPS
}

impl Transaction {
    /// A single statement.
    pub fn alone(first: u32, step: Step) -> Transaction {
        let mut steps = [None; STEPS_MAX];
        steps[0] = Some(step);
        Transaction { first, steps, ending: Ending::Alone, pause_us: 0 }
    }

    /// The same with other elements.
    pub fn attempt(self, attempt: u32) -> Transaction {
        Transaction { first: self.first + attempt * STEPS_MAX as u32, ..self }
    }

    /// The steps with their places.
    pub fn steps(&self) -> impl Iterator<Item = (usize, Step)> {
        self.steps.into_iter().map_while(|step| step).enumerate()
    }

    pub fn appends(&self) -> bool {
        self.steps().any(|(_, step)| step.appends_to().is_some())
    }

    /// Whether it first locks the only row that it reads or changes: no other transaction can come in between.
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

    pub fn element(&self, place: usize) -> i64 {
        i64::from(self.first) + place as i64
    }

    /// Whether the data or other transactions may be such that it ends without effect with this SQLSTATE.
    pub fn may_be_refused(&self, code: &str) -> bool {
        match code {
            CHOSEN => self.ending == Ending::RollBack,
            "23505" => self.appends(),
            "40001" | "40P01" => self.ending != Ending::Alone,
            _ => false,
        }
    }

    /// What it did and saw, in order; nothing of what it rolled back itself. Without `rows`, what it asks.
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

    /// Whether each read of a list ends in what the transaction had appended to it until then.
    pub fn sees_itself(&self, rows: &[Row]) -> Result<(), String> {
        for (place, step) in self.steps() {
            for key in (0..LISTS).filter(|key| step.reads(*key)) {
                let list: Vec<i64> = list_seen(rows, place, key).collect();
                let own: Vec<i64> = self.own(key, place).map(|(_, element)| element).collect();
                if !list.ends_with(&own) {
                    return Err(format!("it read {key} as {list:?}, after it appended {own:?}"));
                }
            }
        }
        Ok(())
    }

    /// What it has appended to a list when it comes to the step at `until`, with the places.
    fn own(&self, key: u8, until: usize) -> impl Iterator<Item = (usize, i64)> {
        let appends =
            self.steps().take(until).filter(move |(_, step)| step.appends_to() == Some(key));
        let held = appends.filter(move |(place, _)| self.holds(*place, until));
        held.map(|(place, _)| (place, self.element(place)))
    }

    /// Whether what the step at `place` did is still there when it comes to the one at `until`.
    fn holds(&self, place: usize, until: usize) -> bool {
        let back_to = |at: usize| self.savepoint(at).unwrap_or(at);
        let mut later = self.steps().take(until).skip(place + 1);
        !later.any(|(at, step)| step == Step::RollBack && back_to(at) < place)
    }

    /// The place of the last savepoint that there is when it comes to the step at `until`.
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

/// Stands for a SQLSTATE where a transaction was rolled back by choice.
const CHOSEN: &str = "ROLLBACK";

/// One element of a list that the step at `place` read.
fn element_seen(place: usize, key: u8, element: i64) -> Row {
    (place as i64 * i64::from(LISTS) + i64::from(key), Some(element))
}

/// The append at `place` found no row to add to.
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
            "what it asked"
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
        assert!(transaction.holds(3, 4), "until then it is there");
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
        assert!(!is_guarded(&[Lock(LISTS_OF_SETUP)]), "it may have no row");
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
