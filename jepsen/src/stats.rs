//! Performance statistics of a history: latency, throughput and periods of unavailability.

use crate::history::{History, NEVER, Outcome};

/// Outcome counts of the operations that completed in one time window, and the latency of the
/// successful ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WindowStats {
    pub ok: usize,
    pub failed: usize,
    pub unknown: usize,
    pub latency: Latency,
}

/// Latency percentiles in nanoseconds. All are 0 if no operation succeeded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Latency {
    pub p50_ns: i64,
    pub p99_ns: i64,
    pub max_ns: i64,
}

/// Groups operations by completion time into consecutive windows of `width_ns`, starting at time 0,
/// and returns the statistics of each window. Operations that never completed are not counted.
pub fn window_stats(history: &History, width_ns: i64) -> Vec<WindowStats> {
    let ended = history.operations().filter(|(_, operation)| operation.completed != NEVER);
    let mut windows: Vec<(WindowStats, Vec<i64>)> = Vec::new();
    for (_, operation) in ended {
        let window = (operation.completed_ns.max(0) / width_ns) as usize;
        if windows.len() <= window {
            windows.resize_with(window + 1, Default::default);
        }
        let (stats, latencies) = &mut windows[window];
        match operation.outcome {
            Outcome::Ok => {
                stats.ok += 1;
                latencies.push(operation.completed_ns - operation.invoked_ns);
            }
            Outcome::Fail => stats.failed += 1,
            Outcome::Info => stats.unknown += 1,
        }
    }
    let finished = windows.into_iter().map(|(stats, latencies)| WindowStats {
        latency: Latency::from_samples(latencies),
        ..stats
    });
    finished.collect()
}

impl Latency {
    fn from_samples(mut latencies: Vec<i64>) -> Latency {
        latencies.sort_unstable();
        let at = |percent: usize| {
            let rank = (latencies.len() * percent).div_ceil(100).max(1);
            latencies.get(rank - 1).copied().unwrap_or(0)
        };
        Latency { p50_ns: at(50), p99_ns: at(99), max_ns: at(100) }
    }
}

/// The sorted completion times of all successful operations, in nanoseconds.
pub struct SuccessTimes(Vec<i64>);

impl SuccessTimes {
    pub fn from_history(history: &History) -> SuccessTimes {
        let ok = history.operations().filter(|(_, operation)| operation.outcome == Outcome::Ok);
        let mut times: Vec<i64> = ok.map(|(_, operation)| operation.completed_ns).collect();
        times.sort_unstable();
        SuccessTimes(times)
    }

    /// Returns the length of the longest interval between `from_ns` and `until_ns` in which no
    /// operation succeeded.
    pub fn longest_gap_ns(&self, from_ns: i64, until_ns: i64) -> i64 {
        let first = self.0.partition_point(|&time| time < from_ns);
        let inside = self.0[first..].iter().copied().take_while(|&time| time < until_ns);
        let mut last = from_ns;
        let gaps = inside.chain([until_ns]).map(|time| time - std::mem::replace(&mut last, time));
        gaps.max().unwrap_or(0)
    }

    /// Returns the longest stall before `until_ns`. A stall is the length of an interval without a
    /// successful operation, minus its overlap with the `(start, end)` intervals in `faults`.
    pub fn longest_stall_ns(&self, faults: &[(i64, i64)], until_ns: i64) -> i64 {
        let inside = self.0.iter().copied().take_while(|&time| time < until_ns);
        let mut last = 0;
        let stalls = inside.chain([until_ns]).map(|time| {
            let from = std::mem::replace(&mut last, time);
            let inside = |&(begins, ends): &(i64, i64)| (ends.min(time) - begins.max(from)).max(0);
            time - from - faults.iter().map(inside).sum::<i64>()
        });
        stalls.max().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::{Atom, Function, Step};

    /// Returns a history whose operations all start at time 0 and complete with the given times and
    /// outcomes.
    fn history(ends: &[(i64, Outcome)]) -> History {
        let mut history = History::new();
        let step = Step::Append { key: Atom::NIL, value: Atom::from(1) };
        for (process, &(end_ns, outcome)) in (0..).zip(ends) {
            let id = history.invoke(Atom::from(process), 0, Function::Add, &[step]);
            history.complete(id, end_ns, outcome, &[step]);
        }
        history
    }

    #[test]
    fn operations_are_counted_by_completion_time() {
        let ends = [(5, Outcome::Ok), (7, Outcome::Ok), (8, Outcome::Fail), (31, Outcome::Info)];
        let windows = window_stats(&history(&ends), 10);
        let latency = Latency { p50_ns: 5, p99_ns: 7, max_ns: 7 };
        assert_eq!(windows[0], WindowStats { ok: 2, failed: 1, unknown: 0, latency });
        assert_eq!(windows[1..3], [WindowStats::default(); 2]);
        assert_eq!(windows[3], WindowStats { unknown: 1, ..WindowStats::default() });
    }

    #[test]
    fn gap_is_clamped_to_requested_interval() {
        let ends = [(10, Outcome::Ok), (50, Outcome::Fail), (60, Outcome::Ok), (65, Outcome::Ok)];
        let successes = SuccessTimes::from_history(&history(&ends));
        assert_eq!(successes.longest_gap_ns(0, 100), 50);
        assert_eq!(successes.longest_gap_ns(20, 64), 40);
        assert_eq!(successes.longest_gap_ns(62, 100), 35);
        assert_eq!(successes.longest_gap_ns(70, 100), 30);
    }

    #[test]
    fn stall_excludes_fault_intervals() {
        let ends = [(10, Outcome::Ok), (60, Outcome::Ok), (65, Outcome::Ok)];
        let successes = SuccessTimes::from_history(&history(&ends));
        assert_eq!(successes.longest_stall_ns(&[], 100), 50);
        assert_eq!(successes.longest_stall_ns(&[(5, 30), (40, 50)], 100), 35, "the last one");
        assert_eq!(successes.longest_stall_ns(&[(5, 30), (40, 50), (70, 90)], 100), 20);
    }
}
