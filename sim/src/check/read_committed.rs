//! Checks the guarantees that hold at READ COMMITTED: no update is lost, and a unique value is
//! stored only once. Foreign keys are checked by counting orphaned rows in `sequences_fk`.
//!
//! A counter must also show exactly the rewrites of its table that have committed.

use std::collections::BTreeMap;

use crate::workload::{
    BlockDdl, COUNTER_SHIFT, COUNTERS, History, Op, Operation, Outcome, Position, RaceAction,
    TableChange,
};

/// A committed increment of a counter, with its positions in the history.
#[derive(Clone, Copy)]
struct Increment {
    value: i64,
    invoked_at: u64,
    completed_at: u64,
}

/// The increments of one counter.
#[derive(Default)]
struct Counter {
    committed: Vec<Increment>,
    /// The number of increments that did not definitely fail.
    possible: i64,
}

impl Counter {
    fn check(&mut self) -> Result<(), String> {
        self.committed.sort_by_key(|increment| increment.value);
        for (at, Increment { value, invoked_at, .. }) in self.committed.iter().enumerate() {
            if !(1..=self.possible).contains(value) {
                return Err(format!("reached {value} after at most {} increments", self.possible));
            }
            for higher in &self.committed[at + 1..] {
                if higher.value == *value || higher.completed_at < *invoked_at {
                    let earlier = higher.value;
                    return Err(format!("lost an update: it became {earlier} and then {value}"));
                }
            }
        }
        Ok(())
    }
}

/// Returns the place of the rewrite that shifts the counters, if `operation` may have committed
/// one.
fn shift_of(operation: &Operation<'_>) -> Option<Position> {
    let Op::Race { race } = operation.invocation.op else { return None };
    let BlockDdl { change, position } = race.ddl?;
    let has_failed = matches!(operation.outcome(), Some(Outcome::Fail(_)));
    (change == TableChange::ShiftCounters && position != Position::RolledBack && !has_failed)
        .then_some(position)
}

/// Checks that the committed block `reader` may have seen the effect of `seen` of the `shifts`.
fn check_shifts(
    seen: i64,
    reader: &Operation<'_>,
    shifts: &[&Operation<'_>],
) -> Result<(), String> {
    let own = i64::from(shift_of(reader) == Some(Position::BeforeWrites));
    let (mut certain, mut possible) = (own, own);
    for shift in shifts.iter().filter(|shift| shift.invoked_at != reader.invoked_at) {
        let is_acknowledged = matches!(shift.outcome(), Some(Outcome::Ok(_)));
        certain += i64::from(is_acknowledged && shift.ended_at() < reader.invoked_at);
        possible += i64::from(shift.invoked_at < reader.ended_at());
    }
    if !(certain..=possible).contains(&seen) {
        return Err(format!("shows {seen} rewrites, but {certain} to {possible} had committed"));
    }
    Ok(())
}

/// Checks the results of all racing transaction blocks, and returns the first violation.
pub fn check(history: &History) -> Result<(), String> {
    let mut counters = BTreeMap::<i64, Counter>::new();
    let mut claims = BTreeMap::new();
    let operations = history.operations();
    let shifts: Vec<_> = operations.iter().filter(|other| shift_of(other).is_some()).collect();
    for operation in &operations {
        let Op::Race { race } = operation.invocation.op else { continue };
        match (race.action, operation.outcome()) {
            (_, Some(Outcome::Fail(_))) => {}
            (RaceAction::Increment { upserted, locked }, _) => {
                for key in [upserted, locked] {
                    counters.entry(key).or_default().possible += 1;
                }
                let Some(Outcome::Ok(rows)) = operation.outcome() else { continue };
                for (key, value) in rows {
                    let (value, invoked_at) = (value.unwrap_or_default(), operation.invoked_at);
                    if *key >= COUNTERS as i64 {
                        check_shifts(value / COUNTER_SHIFT, operation, &shifts)
                            .map_err(|error| format!("counter {key} {error}"))?;
                    }
                    let value = if *key >= COUNTERS as i64 { value % COUNTER_SHIFT } else { value };
                    let increment =
                        Increment { value, invoked_at, completed_at: operation.ended_at() };
                    counters.entry(*key).or_default().committed.push(increment);
                }
            }
            (RaceAction::Claim { id, u }, Some(Outcome::Ok(_))) => {
                if let Some(other) = claims.insert(u, id) {
                    return Err(format!("rows {other} and {id} both have the unique value {u}"));
                }
            }
            _ => {}
        }
    }
    counters.iter_mut().try_for_each(|(key, counter)| {
        counter.check().map_err(|error| format!("counter {key} {error}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::Race;

    fn op(action: RaceAction) -> Op {
        Op::Race { race: Race { action, is_read_committed: true, pause_us: 0, ddl: None } }
    }

    #[test]
    fn lost_and_invented_increments_are_detected() {
        let run = |values: &[i64]| {
            let increment = op(RaceAction::Increment { upserted: 0, locked: 3 });
            let committed = |value: &i64| (0, increment, Outcome::Ok(vec![(0, Some(*value))]));
            check(&History::sequential(values.iter().map(committed)))
        };
        assert_eq!(run(&[1, 2, 3]), Ok(()));
        assert!(run(&[1, 2, 2]).is_err(), "lost");
        assert!(run(&[2, 1]).is_err(), "decreasing");
        assert!(run(&[1, 3]).is_err(), "invented");
    }

    #[test]
    fn counters_show_the_committed_rewrites() {
        let run = |rewritten: Outcome, value: i64| {
            let ddl =
                BlockDdl { change: TableChange::ShiftCounters, position: Position::AfterWrites };
            let action = RaceAction::RemoveParent { p: 0 };
            let race = Race { action, is_read_committed: true, pause_us: 0, ddl: Some(ddl) };
            let increment = op(RaceAction::Increment { upserted: 0, locked: 3 });
            let read = Outcome::Ok(vec![(3, Some(value))]);
            check(&History::sequential([(0, Op::Race { race }, rewritten), (1, increment, read)]))
        };
        assert_eq!(run(Outcome::Ok(vec![]), COUNTER_SHIFT + 1), Ok(()));
        assert_eq!(run(Outcome::Info(String::new()), 1), Ok(()));
        assert!(run(Outcome::Ok(vec![]), 1).is_err(), "lost");
        assert!(run(Outcome::Fail("40001".to_owned()), COUNTER_SHIFT + 1).is_err(), "aborted");
    }

    #[test]
    fn a_unique_value_is_committed_once() {
        let run = |second: Outcome| {
            let claim = |id| op(RaceAction::Claim { id, u: 7 });
            check(&History::sequential([(0, claim(1), Outcome::Ok(vec![])), (1, claim(2), second)]))
        };
        assert_eq!(run(Outcome::Fail("23505".to_owned())), Ok(()));
        assert!(run(Outcome::Ok(vec![])).is_err());
    }
}
