//! Checks that a database has exactly the rows of its template and those inserted into it later.
//!
//! Only one client changes the databases, so their contents can be tracked over time as
//! [`PossibleStates`]. Every read and every error must fit a state that was possible while it ran.

use std::collections::{BTreeMap, BTreeSet};

use super::possible_states::{PossibleStates, Timeline};
use crate::workload::{
    DATABASES, DUPLICATE_DATABASE, DatabaseAction, History, Op, Operation, Outcome,
    UNDEFINED_DATABASE,
};

/// The contents of one database.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Contents {
    #[default]
    Absent,
    Empty,
    /// The IDs in its table.
    Table(BTreeSet<i64>),
}

type State = [Contents; DATABASES];

/// An action on the database `number`.
#[derive(Clone, Copy, Debug)]
struct Step {
    number: usize,
    action: DatabaseAction,
}

/// Checks the outcomes of all operations on databases, and returns the first violation.
pub fn check(history: &History) -> Result<(), String> {
    let operations = history.operations();
    let steps = || operations.iter().filter_map(|operation| Some((operation, step_of(operation)?)));
    let mut possible = PossibleStates::new(State::default(), |state, step| next(state, *step));
    let mut timeline = Timeline::new(State::default());
    for (operation, step) in steps().filter(|(_, step)| !step.action.is_read()) {
        let outcome = operation.outcome();
        match outcome {
            Some(Outcome::Ok(_)) => {
                possible.apply(|state| next(state, step)).map_err(|before| {
                    format!("{step:?} succeeded, but the model allows {before:?} before")
                })?
            }
            Some(Outcome::Fail(_)) => {}
            _ => possible.add_pending(step),
        }
        timeline.push(operation.invoked_at, operation.ended_at(), possible.states());
    }
    let mut connected_at = BTreeMap::new();
    for (operation, step) in steps() {
        let (client, until) = (operation.invocation.client, operation.ended_at());
        if step.action == DatabaseAction::Connect {
            connected_at.insert(client, operation.invoked_at);
        }
        let Some(outcome) = operation.outcome() else { continue };
        // A session outlives its database on an instance that has not learned of the drop.
        let is_dropped = |state: &State| state[step.number] == Contents::Absent;
        let may_be_orphaned = matches!(outcome, Outcome::Fail(_))
            && connected_at
                .get(&client)
                .is_some_and(|at| timeline.any_during(*at, until, is_dropped))
            && step.action.is_inside();
        let fits = |state: &State| explains(state, step, outcome);
        if !may_be_orphaned && !timeline.any_during(operation.invoked_at, until, fits) {
            return Err(format!(
                "c{client} {step:?} ended as {outcome:?}, which the model excludes"
            ));
        }
    }
    Ok(())
}

fn step_of(operation: &Operation<'_>) -> Option<Step> {
    let Op::Database { number, action } = operation.invocation.op else { return None };
    Some(Step { number, action })
}

/// Returns the state after `step`, or `None` if the step must fail.
fn next(state: &State, Step { number, action }: Step) -> Option<State> {
    let mut after = state.clone();
    after[number] = match (action, &state[number]) {
        (DatabaseAction::Create { template: None }, Contents::Absent) => Contents::Empty,
        (DatabaseAction::Create { template: Some(from) }, Contents::Absent) => {
            Some(state[from].clone()).filter(|copy| *copy != Contents::Absent)?
        }
        (DatabaseAction::Create { .. }, _) | (_, Contents::Absent) => return None,
        (DatabaseAction::Drop { .. }, _) => Contents::Absent,
        (DatabaseAction::CreateTable, Contents::Empty) => Contents::Table(BTreeSet::new()),
        (DatabaseAction::Insert { .. }, Contents::Empty) => return None,
        (DatabaseAction::Insert { id }, Contents::Table(ids)) => {
            Contents::Table(ids | &[id].into())
        }
        (_, unchanged) => unchanged.clone(),
    };
    Some(after)
}

/// Returns whether `step` can return the rows or the error of `outcome` in `state`.
fn explains(state: &State, Step { number, action }: Step, outcome: &Outcome) -> bool {
    let contents = &state[number];
    match (outcome, action) {
        (Outcome::Ok(rows), DatabaseAction::Read) => {
            *contents == Contents::Table(rows.iter().map(|(id, _)| *id).collect())
        }
        (Outcome::Fail(error), _) if error.starts_with(DUPLICATE_DATABASE) => {
            *contents != Contents::Absent
        }
        (Outcome::Fail(error), _) if error.starts_with(UNDEFINED_DATABASE) => match action {
            DatabaseAction::Create { template } => {
                template.is_some_and(|from| state[from] == Contents::Absent)
            }
            _ => *contents == Contents::Absent,
        },
        (Outcome::Fail(error), _) if error.starts_with("42P01") => *contents == Contents::Empty,
        _ => true,
    }
}
