//! The bank checker. Transfers only move money between accounts, so every read of all balances must
//! have the same total.

use crate::history::{Atom, Function, History, OperationId, Outcome, StepKind};
use crate::verdict::{Anomaly, AnomalyKind, CheckError, CheckOptions, Statistics, Verdict};

/// The invariants that [`check_bank`] enforces.
#[derive(Clone, Copy, Debug, Default)]
pub struct BankOptions {
    /// The expected sum of all balances. If `None`, the sum in the first nonempty read is used.
    pub total: Option<i64>,
    /// Whether negative balances are accepted.
    pub allow_negative: bool,
}

/// Checks that every successful read has the expected total and, unless they are allowed, no
/// negative balances.
///
/// # Errors
/// Fails if a balance is not an integer.
pub fn check_bank(
    history: &History,
    bank: &BankOptions,
    options: &CheckOptions,
) -> Result<Verdict, CheckError> {
    let mut found = Vec::new();
    let mut expected =
        bank.total.map(|total| (i128::from(total), "the expected total is".to_string()));
    for (id, operation) in history.operations() {
        if operation.outcome != Outcome::Ok {
            continue;
        }
        let Some(balances) = balances(history, id)? else { continue };
        if balances.is_empty() && expected.is_none() {
            continue;
        }
        let total = balances.iter().map(|(_, balance)| i128::from(*balance)).sum();
        let (wanted, source) =
            expected.get_or_insert_with(|| (total, format!("the first read, T{}, totals", id.0)));
        if total != *wanted {
            let description = format!("the balances add up to {total}, but {source} {wanted}");
            found.push(bank_anomaly(history, AnomalyKind::WrongTotal, id, description));
        }
        for (account, balance) in balances.iter().filter(|(_, balance)| *balance < 0) {
            if !bank.allow_negative {
                let name = history.names.text(*account);
                let description = format!("account {name} has balance {balance}");
                found.push(bank_anomaly(history, AnomalyKind::NegativeBalance, id, description));
            }
        }
    }
    let statistics = Statistics {
        operations: history.operation_count(),
        keys: history.key_count(),
        ..Statistics::default()
    };
    Ok(Verdict::new(found, options, &[], statistics))
}

type Balances = Vec<(Atom, i64)>;

/// Returns the account balances that an operation read, or `None` if it is not a read.
fn balances(history: &History, id: OperationId) -> Result<Option<Balances>, CheckError> {
    let mut balances = Vec::new();
    let operation = history.operation(id);
    for step in history.steps_of(operation) {
        if step.kind != StepKind::Read {
            return Ok(None);
        }
        let Some(balance) = step.atom().as_integer() else {
            let description = history.describe(id);
            return Err(CheckError(format!("balance is not an integer: {description}")));
        };
        balances.push((history.key_atom(step.key), balance));
    }
    // A read that returned no accounts still counts, because its total may be wrong.
    let is_read = operation.function == Function::Read || !balances.is_empty();
    Ok(is_read.then_some(balances))
}

fn bank_anomaly(
    history: &History,
    kind: AnomalyKind,
    id: OperationId,
    description: String,
) -> Anomaly {
    let explanation = vec![history.describe(id), description];
    Anomaly { kind, operations: vec![id], explanation, cycle: Vec::new() }
}
