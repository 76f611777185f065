//! Checks statements that touch thousands of rows against a model that tracks each client's row
//! count and the sum of its values.

use std::collections::BTreeMap;

use super::possible_states::PossibleStates;
use crate::workload::{History, Op, Outcome, Rows};

/// A client's row count and the sum of its rows' update counters.
type State = (i64, i64);
type Model = PossibleStates<State, Op>;

/// Replays each client's bulk operations against its model, and returns the first mismatch.
pub fn check(history: &History) -> Result<(), String> {
    let mut clients: BTreeMap<u16, Model> = BTreeMap::new();
    for operation in history.operations() {
        let (op, client) = (operation.invocation.op, operation.invocation.client);
        let with_context = |reason| format!("c{client} {op:?}: {reason}");
        match (op, operation.outcome()) {
            (Op::BulkReadAll, Some(Outcome::Ok(rows))) => {
                check_final_read(&mut clients, rows).map_err(with_context)?;
            }
            (Op::BulkReadAll, _) => {}
            (op, outcome) if op.is_bulk() => {
                let model = clients.entry(client).or_insert_with(model);
                if let Some(rows) = history.rows_read(&operation).filter(|_| op == Op::BulkBlock) {
                    check_block_read(model, client_state(client, rows)).map_err(with_context)?;
                }
                observe(model, client, op, outcome).map_err(with_context)?;
            }
            _ => {}
        }
    }
    Ok(())
}

fn model() -> Model {
    PossibleStates::new((0, 0), |state, op| Some(next_state(*state, *op).0))
}

/// Returns a client's expected row count and counter sum after the bulk operation `op`, and the
/// number of rows that `op` writes.
fn next_state((count, sum): State, op: Op) -> (State, i64) {
    match op {
        Op::BulkInsert { rows, .. } => ((count + rows as i64, sum), rows as i64),
        Op::BulkUpdate => ((count, sum + count), count),
        Op::BulkBlock => ((count, sum + 2 * count), count),
        Op::BulkDelete => ((0, 0), count),
        _ => ((count, sum), 0),
    }
}

/// Updates `model`, the possible states of the rows of `client`, with the outcome of `op`, which is
/// `None` if it never completed. Fails if no possible state explains the outcome.
fn observe(
    model: &mut Model,
    client: u16,
    op: Op,
    outcome: Option<&Outcome>,
) -> Result<(), String> {
    match (op, outcome) {
        (Op::BulkRead, Some(Outcome::Ok(rows))) => {
            let seen = client_state(client, rows);
            expect_state(model, seen)
        }
        (Op::BulkBlock, Some(Outcome::Ok(rows))) => {
            let seen = client_state(client, rows);
            let sees =
                |state: &State| Some(next_state(*state, op).0).filter(|after| *after == seen);
            model
                .apply(sees)
                .map_err(|before| format!("read {seen:?}, possible prior states: {before:?}"))
        }
        (Op::BulkRead, _) | (_, Some(Outcome::Fail(_))) => Ok(()),
        (_, Some(Outcome::Ok(rows))) => {
            let written = rows.first().map(|(count, _)| *count);
            let fits = |state: &State| {
                let (after, count) = next_state(*state, op);
                written.is_none_or(|written| written == count).then_some(after)
            };
            model
                .apply(fits)
                .map_err(|before| format!("wrote {written:?} rows, expected one of {before:?}"))
        }
        _ => {
            model.add_pending(op);
            Ok(())
        }
    }
}

/// Checks that a transaction block, whether or not it commits, has `seen` a possible state of
/// `model` with its own updates applied.
fn check_block_read(model: &mut Model, seen: State) -> Result<(), String> {
    model
        .apply(|state| (next_state(*state, Op::BulkBlock).0 == seen).then_some(*state))
        .map_err(|before| format!("read {seen:?}, possible prior states: {before:?}"))
}

fn expect_state(model: &mut Model, seen: State) -> Result<(), String> {
    model
        .apply(|state| (*state == seen).then_some(seen))
        .map_err(|before| format!("{seen:?} rows and updates, the model allows {before:?}"))
}

/// Extracts the row count and counter sum of `client` from the read result `rows`, which has those
/// two entries per client. Missing values count as 0.
fn client_state(client: u16, rows: &Rows) -> State {
    let mut values =
        rows.iter().filter(|(owner, _)| *owner == i64::from(client)).map(|(_, value)| *value);
    let mut value = || values.next().flatten().unwrap_or(0);
    (value(), value())
}

/// Checks that `rows`, the final read of the `bulk` table, matches a possible state of each of the
/// `clients` and has no rows of any other client.
fn check_final_read(clients: &mut BTreeMap<u16, Model>, rows: &Rows) -> Result<(), String> {
    let is_known =
        |owner: i64| u16::try_from(owner).is_ok_and(|client| clients.contains_key(&client));
    if let Some((owner, _)) = rows.iter().find(|(owner, _)| !is_known(*owner)) {
        return Err(format!("found rows of c{owner}, which wrote none"));
    }
    for (client, model) in clients {
        expect_state(model, client_state(*client, rows))
            .map_err(|reason| format!("c{client}: {reason}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const INSERT: Op = Op::BulkInsert { first: 1, rows: 50 };

    fn run(operations: &[(Op, Outcome)]) -> Result<(), String> {
        let entries = operations.iter().cloned().map(|(op, outcome)| (1, op, outcome));
        check(&History::sequential(entries))
    }

    fn wrote(op: Op, rows: i64) -> (Op, Outcome) {
        (op, Outcome::Ok(vec![(rows, None)]))
    }

    fn read(op: Op, count: i64, sum: i64) -> (Op, Outcome) {
        (op, Outcome::Ok(vec![(1, Some(count)), (1, Some(sum))]))
    }

    #[test]
    fn every_row_is_written_once() {
        let insert = (INSERT, Outcome::Ok(vec![]));
        let update = wrote(Op::BulkUpdate, 50);
        let all = [insert.clone(), update.clone(), read(Op::BulkRead, 50, 50)];
        assert_eq!(run(&all), Ok(()));
        assert!(run(&[insert.clone(), update.clone(), read(Op::BulkRead, 50, 49)]).is_err());
        assert!(run(&[insert.clone(), wrote(Op::BulkUpdate, 49)]).is_err());
        let gone = (Op::BulkReadAll, Outcome::Ok(vec![]));
        assert_eq!(run(&[insert.clone(), wrote(Op::BulkDelete, 50), gone.clone()]), Ok(()));
        assert!(run(&[insert, gone]).is_err());
    }

    #[test]
    fn transaction_updates_every_row_twice_and_reads_its_writes() {
        let insert = (INSERT, Outcome::Ok(vec![]));
        let then = |sum, left| {
            run(&[insert.clone(), read(Op::BulkBlock, 50, sum), read(Op::BulkRead, 50, left)])
        };
        assert_eq!(then(100, 100), Ok(()));
        assert!(then(50, 50).is_err(), "one update is gone");
        assert!(then(100, 50).is_err(), "partly committed");
        let refused = (Op::BulkBlock, Outcome::Fail("40001".to_owned()));
        assert_eq!(run(&[insert.clone(), refused.clone(), read(Op::BulkRead, 50, 0)]), Ok(()));
        assert!(run(&[insert, refused, read(Op::BulkRead, 50, 100)]).is_err());
    }

    #[test]
    fn rows_read_by_a_failed_transaction_are_checked() {
        let check_after = |sum| {
            let failed = (1, Op::BulkBlock, Outcome::Fail("40001".to_owned()));
            let mut history = History::sequential([(1, INSERT, Outcome::Ok(vec![])), failed]);
            let rows = vec![(1, Some(50)), (1, Some(sum))];
            history.block_reads.insert(2, crate::workload::BlockReads { steps: 4, rows });
            check(&history)
        };
        assert_eq!(check_after(100), Ok(()));
        assert!(check_after(99).is_err());
    }

    #[test]
    fn statement_with_unknown_outcome_is_atomic() {
        let insert = (INSERT, Outcome::Ok(vec![]));
        let unknown = (Op::BulkUpdate, Outcome::Info(String::new()));
        let then = |sum| run(&[insert.clone(), unknown.clone(), read(Op::BulkReadAll, 50, sum)]);
        assert_eq!([then(0), then(50)], [Ok(()), Ok(())]);
        assert!(then(25).is_err());
    }
}
