//! Checks the linearizability of registers in which every write has a unique value.
//!
//! With unique values, the problem has an exact and fast solution (Gibbons and Korach, "Testing
//! Shared Memories", 1997). A *cluster* is a write together with the reads that returned its value.
//! Its *zone* is the interval between the earliest end and the latest start of its operations:
//!
//! ```text
//!   forward zone (earliest end < latest start): the register must hold the value throughout
//!   backward zone (otherwise): the register must hold the value at some instant in the zone
//! ```
//!
//! A history is linearizable if and only if no read precedes its write, no two forward zones
//! overlap, and no backward zone is contained in a forward zone. A pair of rows counts as one
//! register. A write with an unknown outcome is ignored if its value was never read, and otherwise
//! may end at any time.

use std::collections::{BTreeMap, BTreeSet};

use super::cross_check;
use crate::workload::{History, Op, Operation, Outcome, Rows};

/// The initial value of every register, modeled as a write that ended before the history began.
const INITIAL_VALUE: i64 = 0;

/// A write to a register and the reads that returned its value, which must be adjacent in any
/// linearization. All times are positions in the history.
#[derive(Clone, Copy, Debug)]
struct ValueCluster {
    value: i64,
    write_start: u64,
    write_end: u64,
    earliest_end: u64,
    latest_start: u64,
    earliest_read_end: u64,
    was_read: bool,
}

impl ValueCluster {
    fn new(value: i64, start: u64, end: u64) -> ValueCluster {
        ValueCluster {
            value,
            write_start: start,
            write_end: end,
            earliest_end: end,
            latest_start: start,
            earliest_read_end: u64::MAX,
            was_read: false,
        }
    }

    fn is_forward(&self) -> bool {
        self.earliest_end < self.latest_start
    }

    /// Returns the interval between the earliest end and the latest start of the write and its
    /// reads (their *zone*), as history positions in ascending order.
    fn zone(&self) -> (u64, u64) {
        let (a, b) = (self.earliest_end, self.latest_start);
        (a.min(b), a.max(b))
    }
}

/// Checks that the history of every register and row pair is linearizable, and cross-checks the
/// verdict with an independent checker.
pub fn check(history: &History) -> Result<(), String> {
    let mut registers: BTreeMap<RegisterId, Register> = BTreeMap::new();
    for operation in history.operations() {
        if let Some((name, call)) = register_op(&operation)? {
            registers.entry(name).or_default().add(call, operation);
        }
    }
    let time = |position: u64| {
        let entry = position.checked_sub(1).and_then(|k| history.entries.get(k as usize));
        entry.map_or(0, |entry| entry.time_ns)
    };
    let verdict = registers.iter().try_for_each(|((table, key), register)| {
        register.check(&time).map_err(|reason| format!("{table} {key}: {reason}"))
    });
    cross_check::cross_check(history, &verdict)?;
    verdict
}

/// The table and key that identify a register.
type RegisterId = (&'static str, u64);

/// One operation on one register.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RegisterOp {
    Write(i64),
    /// A read and the value that it returned, or `None` if it did not succeed.
    Read(Option<i64>),
}

/// Returns the register that `operation` accesses and the access itself, or `None` for an operation
/// on another table. Fails if a successful read returned no value.
fn register_op(operation: &Operation<'_>) -> Result<Option<(RegisterId, RegisterOp)>, String> {
    let seen = match operation.outcome() {
        Some(Outcome::Ok(rows)) => Some(rows),
        _ => None,
    };
    let first = |rows: &Rows| match rows.first() {
        Some((_, Some(value))) => Ok(*value),
        _ => Err(format!("{:?} returned {rows:?}", operation.invocation.op)),
    };
    Ok(match operation.invocation.op {
        Op::Write { key, value } => Some((("register", key), RegisterOp::Write(value))),
        Op::PairWrite { pair, value } => Some((("pair", pair), RegisterOp::Write(value))),
        Op::Read { key } => {
            Some((("register", key), RegisterOp::Read(seen.map(first).transpose()?)))
        }
        Op::PairRead { pair } => {
            Some((("pair", pair), RegisterOp::Read(seen.map(first).transpose()?)))
        }
        _ => None,
    })
}

/// The operations on one register.
#[derive(Default)]
struct Register {
    writes: BTreeMap<i64, ValueCluster>,
    /// The values of writes that definitely failed.
    failed: BTreeSet<i64>,
    /// The successful reads, as (value, start position, end position).
    reads: Vec<(i64, u64, u64)>,
}

impl Register {
    fn add(&mut self, call: RegisterOp, operation: Operation<'_>) {
        let began = operation.invoked_at;
        let ended = operation.completion.map(|(entry, at)| (&entry.outcome, at));
        match (call, ended) {
            (RegisterOp::Write(value), Some((Outcome::Ok(_), end))) => {
                self.writes.insert(value, ValueCluster::new(value, began, end));
            }
            (RegisterOp::Write(value), Some((Outcome::Fail(_), _))) => {
                self.failed.insert(value);
            }
            (RegisterOp::Write(value), _) => {
                self.writes.insert(value, ValueCluster::new(value, began, u64::MAX));
            }
            (RegisterOp::Read(Some(value)), Some((_, end))) => self.reads.push((value, began, end)),
            (RegisterOp::Read(_), _) => {}
        }
    }

    /// Checks this register's history. `time` converts a history position to nanoseconds for error
    /// messages.
    fn check(&self, time: &dyn Fn(u64) -> u64) -> Result<(), String> {
        let mut clusters = self.writes.clone();
        clusters.insert(INITIAL_VALUE, ValueCluster::new(INITIAL_VALUE, 0, 0));
        for (value, start, end) in &self.reads {
            let Some(cluster) = clusters.get_mut(value) else {
                let label = if self.failed.contains(value) { "failed" } else { "never ran" };
                let when = seconds(time(*end));
                return Err(format!("{value} was read at {when}, but its write {label}"));
            };
            cluster.was_read = true;
            cluster.earliest_end = cluster.earliest_end.min(*end);
            cluster.latest_start = cluster.latest_start.max(*start);
            cluster.earliest_read_end = cluster.earliest_read_end.min(*end);
        }
        let seen: Vec<ValueCluster> = clusters
            .into_values()
            .filter(|cluster| cluster.was_read || cluster.write_end != u64::MAX)
            .collect();
        check_reads_follow_writes(&seen, time)?;
        check_zones(seen).map_err(|(a, b)| describe_conflict(&a, &b, time))
    }
}

fn check_reads_follow_writes(
    clusters: &[ValueCluster],
    time: &dyn Fn(u64) -> u64,
) -> Result<(), String> {
    for cluster in clusters {
        if cluster.earliest_read_end < cluster.write_start {
            return Err(format!(
                "{} was read by {}, before its write began at {}",
                cluster.value,
                seconds(time(cluster.earliest_read_end)),
                seconds(time(cluster.write_start))
            ));
        }
    }
    Ok(())
}

/// Checks that the writes of a register, each grouped with its reads, can be linearized (Gibbons
/// and Korach). The intervals during which the register must hold a value may not overlap, nor
/// contain the whole interval in which another write must take effect. Returns two conflicting
/// groups as the error.
fn check_zones(mut clusters: Vec<ValueCluster>) -> Result<(), (ValueCluster, ValueCluster)> {
    clusters.sort_by_key(|cluster| (cluster.zone(), cluster.value));
    let forward: Vec<&ValueCluster> = clusters.iter().filter(|c| c.is_forward()).collect();
    for pair in forward.windows(2) {
        if pair[1].zone().0 < pair[0].zone().1 {
            return Err((*pair[0], *pair[1]));
        }
    }
    for backward in clusters.iter().filter(|c| !c.is_forward()) {
        let (low, high) = backward.zone();
        // The forward zones are now known to be disjoint, so only the last one that starts before
        // this zone can contain it.
        let before = forward.partition_point(|f| f.zone().0 < low);
        if let Some(around) = before.checked_sub(1).map(|k| forward[k])
            && high < around.zone().1
        {
            return Err((*around, *backward));
        }
    }
    Ok(())
}

fn describe_conflict(a: &ValueCluster, b: &ValueCluster, time: &dyn Fn(u64) -> u64) -> String {
    let describe = |c: &ValueCluster| {
        let (low, high) = c.zone();
        let kind = if c.is_forward() { "must hold from" } else { "must be set between" };
        format!("{} {kind} {} to {}", c.value, seconds(time(low)), seconds(time(high)))
    };
    format!("{}, but {}", describe(a), describe(b))
}

fn seconds(ns: u64) -> String {
    format!("{}.{:06} s", ns / 1_000_000_000, ns / 1_000 % 1_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::Entry;
    use basalt_core::runtime::Rng;

    /// Builds a history from (operation, start, end) triples, where the operation is written like
    /// `w5` or `r5`. An end of 0 means an unknown outcome.
    fn history(operations: &[(&str, u64, u64)]) -> History {
        let mut entries = Vec::new();
        for (process, (label, start, end)) in (0..).zip(operations) {
            let value: i64 = label[1..].parse().unwrap();
            let is_read = label.starts_with('r');
            let op = if is_read { Op::Read { key: 1 } } else { Op::Write { key: 1, value } };
            let rows = if is_read { vec![(1, Some(value))] } else { vec![] };
            let entry = |time_ns, outcome| Entry { time_ns, process, client: 0, op, outcome };
            entries.push(entry(*start, Outcome::Invoked));
            if *end > 0 {
                entries.push(entry(*end, Outcome::Ok(rows)));
            }
        }
        entries.sort_by_key(|entry| entry.time_ns);
        History { entries, ..History::default() }
    }

    fn is_linearizable(operations: &[(&str, u64, u64)]) -> bool {
        check(&history(operations)).is_ok()
    }

    #[test]
    fn known_histories() {
        assert!(is_linearizable(&[("w1", 1, 2), ("r1", 3, 4)]));
        assert!(!is_linearizable(&[("w1", 1, 2), ("r0", 3, 4)]), "stale read");
        assert!(is_linearizable(&[("w1", 1, 4), ("r0", 2, 3)]), "concurrent: may be before");
        assert!(!is_linearizable(&[("w1", 1, 9), ("r1", 2, 3), ("r0", 4, 5)]), "seen, then unseen");
        assert!(
            is_linearizable(&[("w1", 1, 0), ("r0", 5, 6), ("r1", 7, 8)]),
            "unknown, took effect late"
        );
        assert!(
            !is_linearizable(&[("w1", 1, 0), ("r1", 5, 6), ("r0", 7, 8)]),
            "unknown, seen, then lost"
        );
        assert!(!is_linearizable(&[("w1", 1, 2), ("w2", 3, 4), ("r1", 5, 6)]), "lost write");
        assert!(!is_linearizable(&[("r1", 1, 2), ("w1", 3, 4)]), "read before the write began");
        assert!(!is_linearizable(&[("r7", 1, 2)]), "value never written");
    }

    /// Decides linearizability by searching for an order of the operations that respects real time
    /// and in which every read returns the latest write.
    fn brute_force(operations: &[(&str, u64, u64)]) -> bool {
        fn go(left: &[(&str, u64, u64)], value: &str) -> bool {
            if left.iter().all(|o| o.0.starts_with('w') && o.2 == 0) {
                return true;
            }
            let first_end = left.iter().filter(|o| o.2 > 0).map(|o| o.2).min().unwrap_or(u64::MAX);
            (0..left.len()).any(|k| {
                let (label, start, _) = left[k];
                if start > first_end || (label.starts_with('r') && &label[1..] != value) {
                    return false;
                }
                let mut rest = left.to_vec();
                rest.remove(k);
                go(&rest, label.strip_prefix('w').unwrap_or(value))
            })
        }
        go(operations, "0")
    }

    #[test]
    fn agrees_with_brute_force_on_random_histories() {
        let (mut good, mut bad) = (0, 0);
        for seed in 0..4_000 {
            let mut rng = Rng::from_u64(seed).fork("linear");
            let names = ["w1", "w2", "w3", "r0", "r1", "r2", "r3"];
            let mut operations = Vec::new();
            let mut times: Vec<u64> = (1..=12).collect();
            crate::faults::budget::shuffle(&mut times, &mut rng);
            for pair in times.chunks(2) {
                let name = names[rng.below(7) as usize];
                let unused = !operations.iter().any(|o: &(&str, u64, u64)| o.0 == name);
                if name.starts_with('r') || unused {
                    let unknown = name.starts_with('w') && rng.below(4) == 0;
                    let (start, end) = (pair[0].min(pair[1]), pair[0].max(pair[1]));
                    operations.push((name, start, if unknown { 0 } else { end }));
                }
            }
            let expected = brute_force(&operations);
            assert_eq!(is_linearizable(&operations), expected, "seed {seed}: {operations:?}");
            if expected { good += 1 } else { bad += 1 }
        }
        assert!(good > 300 && bad > 300, "{good} good, {bad} bad");
    }
}
