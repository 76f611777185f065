//! Compares each read `AS OF SYSTEM TIME` with the history of the transfers.
//!
//! A commit's stamp is the reading of some instance's clock between the transaction's invocation
//! and its acknowledgment. A read must therefore have every transfer that was acknowledged before
//! any instance had reached its time, and none that was invoked after all had passed it. The bounds
//! follow the times that the instances have used, so they also hold while clocks are wrong. Whatever
//! the clocks show, all reads of one time must be equal, also across failovers and moves.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use super::accounts::check_read;
use crate::clock::EPOCH_US;
use crate::workload::history::WrongTime;
use crate::workload::snapshots::{FUTURE_TIME, OLD_FORMAT};
use crate::workload::{History, Op, Operation, Outcome};

/// The largest error of a wall clock without a fault in a run that reads the past, in
/// microseconds.
pub const CLOCK_ERROR_US: u64 = 2_000;
/// The largest difference between a stamp and the true time while no clock is wrong. A stamp can also be slightly ahead of
/// all clocks, to leave room for positions in the change feed.
const STAMP_ERROR_US: u64 = CLOCK_ERROR_US + 100;

fn true_us(time_ns: u64) -> u64 {
    EPOCH_US + time_ns / 1_000
}

/// Records that an instance has used the wall-clock time `used_us` at `time_ns`, if that is wrong.
pub fn record_time(history: &mut History, time_ns: u64, used_us: u64) {
    if used_us.abs_diff(true_us(time_ns)) > CLOCK_ERROR_US {
        history.wrong_times.push(WrongTime { time_ns, used_us });
    }
}

/// Returns the possible stamps of a commit between `start_ns` and `end_ns`, in microseconds.
fn possible_stamps(history: &History, start_ns: u64, end_ns: u64) -> RangeInclusive<u64> {
    let (mut first, mut last) = (true_us(start_ns) - STAMP_ERROR_US, true_us(end_ns));
    for wrong in history.wrong_times.iter().take_while(|wrong| wrong.time_ns <= end_ns) {
        // Stamps never decrease, so a clock that was ahead has a lasting effect.
        last = last.max(wrong.used_us);
        if wrong.time_ns >= start_ns {
            first = first.min(wrong.used_us);
        }
    }
    first..=last + STAMP_ERROR_US
}

/// Checks that a refusal of `read`, other than for lack of history, has its cause.
fn check_refusal(history: &History, read: &Operation<'_>) -> Result<(), String> {
    match read.outcome() {
        Some(Outcome::Fail(error))
            if error.starts_with(FUTURE_TIME) && history.wrong_times.is_empty()
                || error.starts_with(OLD_FORMAT) && !error.contains("upgrade") =>
        {
            Err(format!("a read of the past was refused without a cause: {error}"))
        }
        _ => Ok(()),
    }
}

/// Checks every read of the past, and returns the first violation.
pub fn check(history: &History) -> Result<(), String> {
    let operations = history.operations();
    let Some(first) = operations.first() else { return Ok(()) };
    let filled_us = *possible_stamps(history, 0, first.invocation.time_ns).end();
    let is_transfer = |of: &&Operation<'_>| matches!(of.invocation.op, Op::Transfer { .. });
    let transfers = Vec::from_iter(operations.iter().filter(is_transfer).map(|transfer| {
        // A transfer without an acknowledgment can commit at any later time.
        let acknowledged =
            transfer.completion.filter(|(end, _)| matches!(end.outcome, Outcome::Ok(_)));
        let end_ns = acknowledged.map_or(u64::MAX, |(end, _)| end.time_ns);
        (transfer, possible_stamps(history, transfer.invocation.time_ns, end_ns))
    }));
    let mut first_reads = BTreeMap::new();
    for read in operations.iter().filter(|of| matches!(of.invocation.op, Op::ReadPast { .. })) {
        check_refusal(history, read)?;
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
        if rows.len() == 1 && time_us <= filled_us {
            continue;
        }
        let possible = transfers.iter().filter(|(_, stamps)| *stamps.start() <= time_us);
        let certain = transfers.iter().filter(|(_, stamps)| *stamps.end() < time_us);
        let certain = BTreeSet::from_iter(certain.map(|(transfer, _)| transfer.invoked_at));
        let possible = Vec::from_iter(possible.map(|(transfer, _)| *transfer));
        check_read(rows, &possible, |transfer| certain.contains(&transfer.invoked_at))
            .map_err(fail)?;
    }
    Ok(())
}
