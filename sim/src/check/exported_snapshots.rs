//! Checks that all transactions that share an exported snapshot read the same balances. The
//! exporter's own read is verified by the `accounts` check.

use std::collections::BTreeMap;

use crate::workload::{History, Op};

/// Checks the reads of all exporters and importers, and returns the first mismatch.
pub fn check(history: &History) -> Result<(), String> {
    let mut snapshots = BTreeMap::new();
    for operation in history.operations() {
        let Some(rows) = history.rows_read(&operation) else { continue };
        let (name, balances) = match (operation.invocation.op, rows.as_slice()) {
            (Op::ExportSnapshot { name }, balances) => (name, balances),
            (Op::ImportSnapshot, [balances @ .., (name, None)]) => (*name, balances),
            _ => continue,
        };
        let first = *snapshots.entry(name).or_insert(balances);
        if first != balances {
            return Err(format!("snapshot {name} was read as {first:?} and as {balances:?}"));
        }
    }
    Ok(())
}
