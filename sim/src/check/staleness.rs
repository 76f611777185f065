//! Checks reads with `max_staleness` against the simulator's true time.
//!
//! Such a read must return a committed value. If it has a bound, no write that overwrote the value
//! may have been acknowledged more than that long before the read began.

use crate::workload::{History, Op, Operation, Outcome};

/// Checks every successful stale read in `history`, and returns the first violation.
pub fn check(history: &History) -> Result<(), String> {
    let operations = history.operations();
    for read in &operations {
        let (Op::StaleRead { key, bound_ms }, Some(Outcome::Ok(rows))) =
            (read.invocation.op, read.outcome())
        else {
            continue;
        };
        let [(_, Some(value))] = rows[..] else {
            return Err(format!("a stale read of register {key} returned {rows:?}"));
        };
        let writes_key = |write: &&Operation<'_>| matches!(write.invocation.op, Op::Write { key: written, .. } if written == key);
        let writes: Vec<&Operation<'_>> = operations.iter().filter(writes_key).collect();
        let at_ms = read.invocation.time_ns / 1_000_000;
        let fail = |reason| format!("register {key} was {value} at {at_ms} ms, but {reason}");
        let written_at = position_written(&writes, Op::Write { key, value }, read).map_err(fail)?;
        let age_ms = staleness_ns(&writes, written_at, read) as f64 / 1e6;
        if let Some(bound_ms) = bound_ms.filter(|bound_ms| age_ms > *bound_ms as f64) {
            return Err(fail(format!("it was overwritten {age_ms} ms earlier, limit {bound_ms}")));
        }
    }
    Ok(())
}

/// Returns the history position by which `write`, whose value `read` returned, had taken effect:
/// 0 for the initial value, and `u64::MAX` if its outcome is unknown. Fails if it cannot have.
fn position_written(
    writes: &[&Operation<'_>],
    write: Op,
    read: &Operation<'_>,
) -> Result<u64, String> {
    if matches!(write, Op::Write { value: 0, .. }) {
        return Ok(0);
    }
    let found = writes
        .iter()
        .find(|other| other.invocation.op == write && other.invoked_at < read.ended_at());
    let found = found.ok_or("its write had not begun")?;
    match found.outcome() {
        Some(Outcome::Fail(_)) => Err("its write failed".to_owned()),
        Some(Outcome::Ok(_)) => Ok(found.ended_at()),
        _ => Ok(u64::MAX),
    }
}

/// Returns how long before `read` began a write that follows the position `written_at` was
/// acknowledged, or 0 if none was.
fn staleness_ns(writes: &[&Operation<'_>], written_at: u64, read: &Operation<'_>) -> u64 {
    let later = writes.iter().filter(|write| write.invoked_at > written_at);
    let ends = later.filter_map(|write| write.completion.map(|(end, _)| end));
    let acknowledged = ends.filter(|end| matches!(end.outcome, Outcome::Ok(_)));
    acknowledged.map(|end| read.invocation.time_ns.saturating_sub(end.time_ns)).max().unwrap_or(0)
}
