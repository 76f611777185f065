//! Compares each read `AS OF SYSTEM TIME` with the history of the transfers.
//!
//! A commit's stamp is the reading of some instance's clock between the transaction's invocation
//! and its acknowledgment. Up to the error of the clocks, a read must therefore have every transfer
//! that was acknowledged before its time, and none that was invoked after it. Whatever the clocks
//! show, all reads of one time must be equal, also across failovers and moves.

use std::collections::BTreeMap;

use super::accounts::check_read;
use crate::clock::EPOCH_US;
use crate::workload::{History, Op, Operation};

/// The largest error of a wall clock in a run that reads the past, in microseconds.
pub const CLOCK_ERROR_US: u64 = 2_000;
/// The largest difference between a stamp and the true time. A stamp can also be slightly ahead of
/// all clocks, to leave room for positions in the change feed.
const STAMP_ERROR_US: u64 = CLOCK_ERROR_US + 100;

/// Checks every read of the past, and returns the first violation.
pub fn check(history: &History) -> Result<(), String> {
    let operations = history.operations();
    let is_transfer = |of: &&Operation<'_>| matches!(of.invocation.op, Op::Transfer { .. });
    let transfers = Vec::from_iter(operations.iter().filter(is_transfer));
    let wall_us = |time_ns: u64| EPOCH_US + time_ns / 1_000;
    let mut first_reads = BTreeMap::new();
    for read in operations.iter().filter(|of| matches!(of.invocation.op, Op::ReadPast { .. })) {
        let Some(rows) = history.rows_read(read) else { continue };
        let Some((time_us, None)) = rows.last() else {
            return Err(format!("{rows:?} has no time"));
        };
        let time_us = time_us.cast_unsigned();
        let fail = |reason| format!("as of {} us, {reason}", time_us.saturating_sub(EPOCH_US));
        let first = *first_reads.entry(time_us).or_insert(rows);
        if first != rows {
            return Err(fail(format!("the accounts were read as {first:?} and as {rows:?}")));
        }
        // The setup creates the table, and fills it some time before the first operation.
        if rows.len() == 1 && time_us <= wall_us(operations[0].invocation.time_ns) + STAMP_ERROR_US
        {
            continue;
        }
        let began = transfers
            .partition_point(|of| wall_us(of.invocation.time_ns) <= time_us + STAMP_ERROR_US);
        let precedes = |transfer: &Operation<'_>| {
            let is_earlier = |end_ns| wall_us(end_ns) + STAMP_ERROR_US < time_us;
            transfer.completion.is_some_and(|(end, _)| is_earlier(end.time_ns))
        };
        check_read(rows, &transfers[..began], precedes).map_err(fail)?;
    }
    Ok(())
}
