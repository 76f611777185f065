//! Checks the `items` table, which has a unique column and a secondary index, against a model.
//!
//! Each row is modified only by the client that owns it, so each client's rows can be tracked over
//! time as [`PossibleStates`]. Every read, whether by primary key, by either index or by a full
//! scan, must match a state that was possible while it ran. Clients share the values of the unique
//! column, so a unique violation (SQLSTATE 23505) is accepted only if another row may have held the
//! value during the write.

use std::collections::{BTreeMap, BTreeSet};

use super::ddl::{self, Schema};
use super::possible_states::{PossibleStates, Timeline};
use crate::workload::{
    History, ITEM_ROWS, Item, ItemChange, ItemKey, KEYS_PER_CLIENT, Op, Operation, Outcome, Rows,
    SchemaChange,
};

/// The modeled contents of one client's rows in the `items` table, with `None` for a row that does
/// not exist.
type State = [Option<Item>; ITEM_ROWS];

/// Checks all reads of `items` and all its unique violations, and returns the first mismatch.
pub fn check(history: &History) -> Result<(), String> {
    let operations = history.operations();
    let timelines = timelines(&operations)?;
    let schema = ddl::timeline(&operations)?;
    for operation in &operations {
        let with_context = |reason| {
            format!("c{} {:?}: {reason}", operation.invocation.client, operation.invocation.op)
        };
        match (operation.invocation.op, operation.outcome()) {
            (Op::ItemRead { by }, Some(Outcome::Ok(rows))) => {
                check_read(operation, by, rows, &timelines).map_err(with_context)?;
                check_groups_unique(operation, rows, &schema).map_err(with_context)?;
            }
            (op, Some(Outcome::Fail(reason))) => match conflict(op, reason) {
                Some(Conflict::Unique) => {
                    check_unique_violation(operation, &timelines).map_err(with_context)?
                }
                Some(Conflict::Group) => {
                    // With several replica sets, the index is enforced briefly even if its creation
                    // then fails on duplicate rows.
                    let is_building =
                        operations.iter().any(|other| creates_index_during(other, operation));
                    check_group_violation(operation, &timelines, &schema, is_building)
                        .map_err(with_context)?;
                }
                Some(Conflict::PrimaryKey) | None => {}
            },
            _ => {}
        }
    }
    Ok(())
}

/// Builds the timeline of possible states for each client's rows. Fails if a client received a
/// response that no possible state explains.
fn timelines(operations: &[Operation<'_>]) -> Result<BTreeMap<u16, Timeline<State>>, String> {
    let mut clients = BTreeMap::new();
    for operation in operations {
        let (op, client) = (operation.invocation.op, operation.invocation.client);
        if !touches_items(op) {
            continue;
        }
        let (possible, timeline) = clients.entry(client).or_insert_with(|| {
            (PossibleStates::new(State::default(), next_state), Timeline::new(State::default()))
        });
        observe(possible, client, op, operation.outcome()).map_err(|before| {
            let outcome = operation.outcome();
            format!("c{client} {op:?} ended as {outcome:?}, the model allows {before:?} before")
        })?;
        let until = operation.ended_at();
        timeline.push(operation.invoked_at, until, possible.states());
    }
    Ok(clients.into_iter().map(|(client, (_, timeline))| (client, timeline)).collect())
}

fn touches_items(op: Op) -> bool {
    matches!(
        op,
        Op::ItemInsert { .. }
            | Op::ItemUpdate { .. }
            | Op::ItemDelete { .. }
            | Op::ItemDeleteGroup { .. }
            | Op::ItemRead { .. }
    )
}

/// Updates a client's possible states with the outcome of one of its operations. If no state is
/// consistent with the outcome, returns the prior states as the error.
fn observe(
    possible: &mut PossibleStates<State, Op>,
    client: u16,
    op: Op,
    outcome: Option<&Outcome>,
) -> Result<(), BTreeSet<State>> {
    match (op, outcome) {
        (Op::ItemRead { by }, Some(Outcome::Ok(rows))) => {
            let seen = client_rows(client, rows);
            possible.apply(|state| (expected_rows(state, by) == seen).then_some(*state))
        }
        (Op::ItemRead { .. }, _) => Ok(()),
        (_, Some(Outcome::Ok(rows))) => {
            let count = rows.first().map_or(1, |(count, _)| *count);
            possible.apply(|state| apply(state, op).filter(|(_, c)| *c == count).map(|(s, _)| s))
        }
        (_, Some(Outcome::Fail(reason))) => match conflict(op, reason) {
            Some(Conflict::PrimaryKey) => {
                possible.apply(|state| own_row(state, op).is_some().then_some(*state))
            }
            // The primary key is checked first, so it had no conflict.
            Some(Conflict::Unique | Conflict::Group) => {
                let must_exist = matches!(op, Op::ItemUpdate { .. });
                possible
                    .apply(|state| (own_row(state, op).is_some() == must_exist).then_some(*state))
            }
            None => Ok(()),
        },
        _ => {
            possible.add_pending(op);
            Ok(())
        }
    }
}

fn next_state(state: &State, op: &Op) -> Option<State> {
    apply(state, *op).map(|(state, _)| state)
}

/// Applies the write `op` to `state`, one client's modeled rows. Returns the new rows and the
/// number of affected rows, or `None` if the write must fail.
fn apply(state: &State, op: Op) -> Option<(State, i64)> {
    let mut after = *state;
    let count = match op {
        Op::ItemInsert { row, item } => {
            if state[row].is_some() || is_duplicate(state, row, item.u) {
                return None;
            }
            after[row] = Some(item);
            1
        }
        Op::ItemUpdate { row, to } => {
            let Some(item) = &mut after[row] else { return Some((after, 0)) };
            match to {
                ItemChange::U(u) if is_duplicate(state, row, u) => return None,
                ItemChange::U(u) => item.u = u,
                ItemChange::G(g) => item.g = g,
                ItemChange::T(t) => item.t = t,
            }
            1
        }
        Op::ItemDelete { row } => i64::from(after[row].take().is_some()),
        Op::ItemDeleteGroup { g } => {
            let gone = after.iter_mut().filter(|row| row.is_some_and(|item| item.g == Some(g)));
            gone.map(|row| *row = None).count() as i64
        }
        _ => 0,
    };
    Some((after, count))
}

fn is_duplicate(state: &State, row: usize, u: Option<i64>) -> bool {
    let others = (0..ITEM_ROWS).filter(|other| *other != row).filter_map(|other| state[other]);
    u.is_some() && others.into_iter().any(|item| item.u == u)
}

fn own_row(state: &State, op: Op) -> Option<Item> {
    match op {
        Op::ItemInsert { row, .. } | Op::ItemUpdate { row, .. } => state[row],
        _ => None,
    }
}

/// The unique constraint that a write violated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Conflict {
    PrimaryKey,
    Unique,
    /// The unique index on `g`, which the DDL client creates and drops during the run.
    Group,
}

fn conflict(op: Op, reason: &str) -> Option<Conflict> {
    if !touches_items(op) || !reason.starts_with("23505") {
        return None;
    }
    let names = [("items_pkey", Conflict::PrimaryKey), ("items_g_once", Conflict::Group)];
    let named = names.into_iter().find(|(name, _)| reason.contains(name));
    Some(named.map_or(Conflict::Unique, |(_, conflict)| conflict))
}

/// Checks that the unique violation on `items.u` that `operation` received is justified: according
/// to `timelines`, each client's possible rows over time, another row may have held the value.
fn check_unique_violation(
    operation: &Operation<'_>,
    timelines: &BTreeMap<u16, Timeline<State>>,
) -> Result<(), String> {
    let (row, u) = match operation.invocation.op {
        Op::ItemInsert { row, item } => (row, item.u),
        Op::ItemUpdate { row, to: ItemChange::U(u) } => (row, u),
        other => return Err(format!("{other:?} conflicted on u, which it does not set")),
    };
    let Some(u) = u else { return Err("unique violation on NULL".to_owned()) };
    if other_row_matched(operation, row, timelines, |item| item.u == Some(u)) {
        return Ok(());
    }
    Err(format!("unique violation on u = {u}, which no other row can have held"))
}

/// Checks that the unique violation on `items.g` that `operation` received is justified. The unique
/// index must have been possible in `schema` or under construction (`is_building`), and another row
/// in the clients' `timelines` must possibly have held the value.
fn check_group_violation(
    operation: &Operation<'_>,
    timelines: &BTreeMap<u16, Timeline<State>>,
    schema: &Timeline<Schema>,
    is_building: bool,
) -> Result<(), String> {
    let (row, g) = match operation.invocation.op {
        Op::ItemInsert { row, item } => (row, item.g),
        Op::ItemUpdate { row, to: ItemChange::G(g) } => (row, g),
        other => return Err(format!("{other:?} conflicted on g, which it does not set")),
    };
    let (from, until) = interval(operation);
    if !is_building && !schema.any_during(from, until, |schema| schema.unique_g) {
        return Err("unique violation on an index that did not exist".to_owned());
    }
    if g.is_some() && other_row_matched(operation, row, timelines, |item| item.g == g) {
        return Ok(());
    }
    Err(format!("unique violation on g = {g:?}, which no other row can have held"))
}

/// Returns whether any row in the clients' `timelines` may have satisfied `predicate` while
/// `operation` ran, ignoring the row that the operation writes, which is its client's row number
/// `row`.
fn other_row_matched(
    operation: &Operation<'_>,
    row: usize,
    timelines: &BTreeMap<u16, Timeline<State>>,
    predicate: impl Fn(Item) -> bool,
) -> bool {
    let (from, until) = interval(operation);
    timelines.iter().any(|(client, timeline)| {
        timeline.any_during(from, until, |state| {
            let is_own = |at: usize| *client == operation.invocation.client && at == row;
            (0..ITEM_ROWS).any(|at| !is_own(at) && state[at].is_some_and(&predicate))
        })
    })
}

/// Returns whether `operation` creates the unique index on `items (g)` and overlaps `other` in
/// time.
fn creates_index_during(operation: &Operation<'_>, other: &Operation<'_>) -> bool {
    let ((from, until), (started_at, ended_at)) = (interval(operation), interval(other));
    let creates_index = operation.invocation.op == Op::Schema { change: SchemaChange::CreateOnce };
    creates_index && from <= ended_at && started_at <= until
}

/// Checks that the `rows` read by `operation` have no duplicates in column `g`, if `schema` shows
/// that the unique index on `g` existed throughout the read.
fn check_groups_unique(
    operation: &Operation<'_>,
    rows: &Rows,
    schema: &Timeline<Schema>,
) -> Result<(), String> {
    let (from, until) = interval(operation);
    if schema.any_during(from, until, |schema| !schema.unique_g) {
        return Ok(());
    }
    let groups: Vec<i64> = items(rows).filter_map(|(_, item)| item.g).collect();
    let distinct: BTreeSet<&i64> = groups.iter().collect();
    if distinct.len() == groups.len() {
        return Ok(());
    }
    Err(format!("two rows have the same g, which a unique index forbids: {rows:?}"))
}

/// Checks that the `rows` that `operation` read with the predicate `by` match, for each client, a
/// state that its timeline allows during the read.
fn check_read(
    operation: &Operation<'_>,
    by: ItemKey,
    rows: &Rows,
    timelines: &BTreeMap<u16, Timeline<State>>,
) -> Result<(), String> {
    let clients = check_no_duplicates(rows)?;
    let (from, until) = interval(operation);
    if let Some(unknown) = clients.iter().find(|client| !timelines.contains_key(*client)) {
        return Err(format!("found a row of c{unknown}, which wrote none: {rows:?}"));
    }
    for (client, timeline) in timelines {
        if matches!(by, ItemKey::Row(_)) && *client != operation.invocation.client {
            continue;
        }
        let seen = client_rows(*client, rows);
        if !timeline.any_during(from, until, |state| expected_rows(state, by) == seen) {
            return Err(format!("c{client} cannot have had the rows {seen:?}"));
        }
    }
    Ok(())
}

/// Checks that a read has no duplicate primary key or `u`, and returns the clients whose rows it
/// contains.
fn check_no_duplicates(rows: &Rows) -> Result<BTreeSet<u16>, String> {
    let items: Vec<(i64, Item)> = items(rows).collect();
    let keys: BTreeSet<i64> = items.iter().map(|(key, _)| *key).collect();
    let uniques: Vec<i64> = items.iter().filter_map(|(_, item)| item.u).collect();
    let distinct: BTreeSet<&i64> = uniques.iter().collect();
    if !rows.len().is_multiple_of(3) || keys.len() * 3 != rows.len() {
        return Err(format!("duplicate primary key: {rows:?}"));
    }
    if distinct.len() < uniques.len() {
        return Err(format!("duplicate value in the unique column: {items:?}"));
    }
    Ok(keys.into_iter().map(|key| (key / KEYS_PER_CLIENT) as u16).collect())
}

/// Decodes the result of a read into (primary key, item) pairs.
fn items(rows: &Rows) -> impl Iterator<Item = (i64, Item)> {
    rows.chunks_exact(3).map(|row| (row[0].0, Item { u: row[0].1, g: row[1].1, t: row[2].1 }))
}

/// Extracts one client's rows from the result of a read.
fn client_rows(client: u16, rows: &Rows) -> State {
    let mut seen = State::default();
    for (key, item) in items(rows) {
        let row = (key % KEYS_PER_CLIENT) as usize;
        if key / KEYS_PER_CLIENT == i64::from(client) && row < ITEM_ROWS {
            seen[row] = Some(item);
        }
    }
    seen
}

/// Returns the rows of `state` that a read with the predicate `by` must return.
fn expected_rows(state: &State, by: ItemKey) -> State {
    std::array::from_fn(|row| state[row].filter(|item| by.matches(row, *item)))
}

/// Returns the history positions at which an operation began and ended. The end is `u64::MAX` if it
/// never completed.
fn interval(operation: &Operation<'_>) -> (u64, u64) {
    (operation.invoked_at, operation.ended_at())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a history in which the given operations run sequentially.
    fn run(operations: &[(u16, Op, Outcome)]) -> Result<(), String> {
        check(&History::sequential(operations.iter().cloned()))
    }

    fn insert(client: u16, u: i64) -> (u16, Op, Outcome) {
        let item = Item { u: Some(u), g: Some(1), t: None };
        (client, Op::ItemInsert { row: 0, item }, Outcome::Ok(vec![]))
    }

    fn read(client: u16, by: ItemKey, seen: &[(i64, i64)]) -> (u16, Op, Outcome) {
        let row = |(key, u): &(i64, i64)| [(*key, Some(*u)), (*key, Some(1)), (*key, None)];
        (client, Op::ItemRead { by }, Outcome::Ok(seen.iter().flat_map(row).collect()))
    }

    fn refused(client: u16, u: i64, name: &str) -> (u16, Op, Outcome) {
        let (client, op, _) = insert(client, u);
        (client, op, Outcome::Fail(format!("23505 duplicate key of \"{name}\"")))
    }

    const ALL: ItemKey = ItemKey::All;

    #[test]
    fn every_reader_sees_the_owners_writes() {
        let first = insert(1, 7);
        assert!(run(&[first.clone(), read(2, ALL, &[(1_000, 7)])]).is_ok());
        assert!(run(&[first.clone(), read(1, ItemKey::Row(0), &[(1_000, 8)])]).is_err(), "other");
        assert!(
            run(&[first.clone(), read(2, ItemKey::Group(1), &[])]).is_err(),
            "not in the index"
        );
        assert!(run(&[first.clone(), read(2, ItemKey::U(8), &[(1_000, 7)])]).is_err(), "extra row");
        let delete = |count| (1, Op::ItemDelete { row: 0 }, Outcome::Ok(vec![(count, None)]));
        assert!(run(&[first.clone(), delete(1), read(2, ALL, &[])]).is_ok());
        assert!(
            run(&[first.clone(), delete(1), read(2, ALL, &[(1_000, 7)])]).is_err(),
            "resurrected"
        );
        assert!(run(&[first.clone(), delete(0)]).is_err(), "a wrong count");
        let group = |count| (1, Op::ItemDeleteGroup { g: 1 }, Outcome::Ok(vec![(count, None)]));
        assert!(run(&[first.clone(), group(1), delete(0)]).is_ok());
        assert!(run(&[first, group(2)]).is_err());
    }

    #[test]
    fn unique_violation_requires_a_possible_duplicate() {
        let both = [insert(1, 7), insert(2, 7)];
        let all = read(3, ALL, &[(1_000, 7), (2_000, 7)]);
        assert!(run(&[both[0].clone(), both[1].clone(), all]).is_err(), "duplicate");
        assert!(run(&[insert(1, 7), refused(2, 7, "items_u_key")]).is_ok());
        assert!(run(&[insert(1, 7), refused(2, 8, "items_u_key")]).is_err(), "unused value");
        assert!(run(&[insert(1, 7), refused(1, 8, "items_pkey")]).is_ok());
        assert!(run(&[insert(1, 7), refused(2, 8, "items_pkey")]).is_err(), "no such row");
        let to_own = (
            1,
            Op::ItemUpdate { row: 0, to: ItemChange::U(Some(7)) },
            refused(1, 7, "items_u_key").2,
        );
        assert!(run(&[insert(1, 7), to_own]).is_err(), "a row cannot conflict with itself");
    }

    #[test]
    fn unique_index_cannot_be_built_over_duplicates() {
        use crate::workload::SchemaChange::CreateOnce;
        let made = |outcome| (9, Op::Schema { change: CreateOnce }, outcome);
        let done = || made(Outcome::Ok(Vec::new()));
        let both = [insert(1, 7), insert(2, 8)];
        let all = read(3, ALL, &[(1_000, 7), (2_000, 8)]);
        let then = |made| run(&[both[0].clone(), both[1].clone(), made, all.clone()]);
        assert!(then(done()).unwrap_err().contains("forbids"), "they have the same g");
        assert_eq!(then(made(Outcome::Fail("23505 they have the same g".to_owned()))), Ok(()));
        let refused = |client| refused(client, 9, "items_g_once");
        assert_eq!(run(&[insert(1, 7), done(), refused(2)]), Ok(()));
        assert!(run(&[insert(1, 7), refused(2)]).is_err(), "there is no index");
        assert!(run(&[done(), refused(2)]).is_err(), "there is no other row");
    }

    #[test]
    fn index_is_enforced_while_its_failing_build_runs() {
        let create = Op::Schema { change: SchemaChange::CreateOnce };
        let refused = refused(2, 9, "items_g_once");
        let failed = Outcome::Fail("23505 they have the same g".to_owned());
        let mut history = History::sequential([insert(1, 7), (9, create, failed), refused]);
        assert!(check(&history).is_err());
        // Move the end of the build after the write, so that the two operations overlap.
        history.entries[3..].rotate_left(1);
        assert_eq!(check(&history), Ok(()));
    }

    #[test]
    fn write_with_unknown_outcome_persists_once_seen() {
        let (client, op, _) = insert(1, 7);
        let unknown = (client, op, Outcome::Info(String::new()));
        let (none, one) = (read(1, ALL, &[]), read(1, ALL, &[(1_000, 7)]));
        assert!(run(&[unknown.clone(), none.clone(), one.clone()]).is_ok());
        assert!(run(&[unknown.clone(), one, none]).is_err(), "undone");
        assert!(run(&[unknown, refused(2, 7, "items_u_key")]).is_ok());
    }
}
