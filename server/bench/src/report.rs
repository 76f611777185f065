//! The results of a benchmark, as text or JSON.

use std::fmt;
use std::time::Duration;

use histogram::Histogram;
use serde::Serialize;

/// The results of the steps that were performed.
#[derive(Debug, Serialize)]
pub struct Report {
    workload: &'static str,
    /// The server's version.
    server: String,
    seed: u64,
    pub(crate) load: Option<LoadReport>,
    pub(crate) run: Option<RunReport>,
    pub(crate) checks: Vec<CheckReport>,
}

#[derive(Debug, Serialize)]
pub(crate) struct LoadReport {
    pub rows: u64,
    pub seconds: f64,
}

#[derive(Debug, Serialize)]
pub(crate) struct RunReport {
    pub clients: u16,
    pub routing: bool,
    pub isolation: String,
    pub seconds: f64,
    /// The kinds of operation that occurred.
    pub operations: Vec<OperationReport>,
    pub total: OperationReport,
    /// The growth of the cluster's counters, or `None` if they are not available.
    pub cluster: Option<ClusterCounters>,
}

#[derive(Debug, Serialize)]
pub(crate) struct OperationReport {
    name: &'static str,
    /// The number of completed operations.
    count: u64,
    per_second: f64,
    /// The number of failed attempts at transactions that were run again.
    retries: u64,
    /// The retries as a share of all attempts.
    retry_percent: f64,
    /// The number of further operations, which may or may not have committed.
    unknown_outcomes: u64,
    /// The latencies include retries.
    mean_ms: f64,
    p50_ms: f64,
    p95_ms: f64,
    p99_ms: f64,
    max_ms: f64,
}

/// The columns of `basalt_stat_routing`, summed over the instances.
#[derive(Debug, Serialize)]
pub(crate) struct ClusterCounters {
    pub local_statements: i64,
    pub forwarded_statements: i64,
    pub distributed_statements: i64,
    pub request_messages: i64,
    pub request_bytes: i64,
}

#[derive(Debug, Serialize)]
pub(crate) struct CheckReport {
    pub condition: &'static str,
    pub violations: i64,
}

/// The measurements of one kind of operation.
#[derive(Clone)]
pub(crate) struct Measurements {
    /// The latencies in microseconds, with an error below 1%.
    latencies: Histogram,
    count: u64,
    total: Duration,
    max: Duration,
    pub retries: u64,
    pub unknown_outcomes: u64,
}

impl Measurements {
    pub fn new() -> Measurements {
        let latencies = Histogram::new(7, 64).expect("the precision is below the range");
        let (total, max) = Default::default();
        Measurements { latencies, count: 0, total, max, retries: 0, unknown_outcomes: 0 }
    }

    pub fn record(&mut self, latency: Duration) {
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        self.latencies.increment(micros).expect("the histogram covers all values");
        self.count += 1;
        self.total += latency;
        self.max = self.max.max(latency);
    }

    pub fn merge(&mut self, other: &Measurements) {
        self.latencies.checked_add_assign(&other.latencies).expect("the histograms are alike");
        self.count += other.count;
        self.total += other.total;
        self.max = self.max.max(other.max);
        self.retries += other.retries;
        self.unknown_outcomes += other.unknown_outcomes;
    }

    pub fn is_empty(&self) -> bool {
        self.count + self.unknown_outcomes == 0
    }

    /// Summarizes the measurements, which were taken within `elapsed`.
    pub fn report(&self, name: &'static str, elapsed: Duration) -> OperationReport {
        let max_ms = self.max.as_secs_f64() * 1e3;
        let quantile_ms = |quantile| {
            let bucket = self.latencies.quantile_bucket(quantile).ok().flatten();
            bucket.map_or(0.0, |bucket| (bucket.end() as f64 / 1e3).min(max_ms))
        };
        let attempts = self.count + self.unknown_outcomes + self.retries;
        OperationReport {
            name,
            count: self.count,
            per_second: self.count as f64 / elapsed.as_secs_f64().max(1e-9),
            retries: self.retries,
            retry_percent: 100.0 * self.retries as f64 / attempts.max(1) as f64,
            unknown_outcomes: self.unknown_outcomes,
            mean_ms: self.total.as_secs_f64() * 1e3 / self.count.max(1) as f64,
            p50_ms: quantile_ms(0.5),
            p95_ms: quantile_ms(0.95),
            p99_ms: quantile_ms(0.99),
            max_ms,
        }
    }
}

impl Report {
    pub(crate) fn new(workload: &'static str, server: String, seed: u64) -> Report {
        Report { workload, server, seed, load: None, run: None, checks: Vec::new() }
    }

    /// Returns whether no consistency condition was found to be violated.
    pub fn is_consistent(&self) -> bool {
        self.checks.iter().all(|check| check.violations == 0)
    }

    /// Returns the report as one line of JSON.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a report has only strings as keys")
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let server = self.server.split(" on ").next().unwrap_or_default();
        writeln!(f, "{} on {server}, seed {}", self.workload, self.seed)?;
        if let Some(LoadReport { rows, seconds }) = &self.load {
            writeln!(f, "Loaded {rows} rows in {seconds:.1} s.")?;
        }
        if let Some(run) = &self.run {
            write!(f, "{run}")?;
        }
        for check in self.checks.iter().filter(|check| check.violations > 0) {
            writeln!(f, "VIOLATED {} times: {}", check.violations, check.condition)?;
        }
        if !self.checks.is_empty() {
            let passed = self.checks.iter().filter(|check| check.violations == 0).count();
            writeln!(f, "{passed} of {} consistency checks passed.", self.checks.len())?;
        }
        Ok(())
    }
}

impl fmt::Display for RunReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RunReport { clients, seconds, isolation, total, .. } = self;
        let routing = if self.routing { "on" } else { "off" };
        writeln!(
            f,
            "Ran {clients} clients for {seconds:.1} s at {isolation}, routing {routing}.\n"
        )?;
        write!(
            f,
            "{:<12} {:>9} {:>10} {:>7} {:>7}",
            "operation", "count", "per second", "retries", "retried"
        )?;
        let latencies = ["mean ms", "p50 ms", "p95 ms", "p99 ms", "max ms"];
        latencies.iter().try_for_each(|heading| write!(f, " {heading:>8}"))?;
        writeln!(f)?;
        for row in self.operations.iter().chain((self.operations.len() != 1).then_some(total)) {
            let OperationReport { name, count, per_second, retries, retry_percent, .. } = row;
            write!(
                f,
                "{name:<12} {count:>9} {per_second:>10.1} {retries:>7} {retry_percent:>6.1}%"
            )?;
            let latencies = [row.mean_ms, row.p50_ms, row.p95_ms, row.p99_ms, row.max_ms];
            latencies.iter().try_for_each(|ms| write!(f, " {ms:>8.2}"))?;
            writeln!(f)?;
        }
        writeln!(f)?;
        if total.unknown_outcomes > 0 {
            writeln!(f, "{} further operations had an unknown outcome.", total.unknown_outcomes)?;
        }
        let Some(cluster) = &self.cluster else { return Ok(()) };
        writeln!(
            f,
            "Statements: {} local, {} forwarded, {} distributed.",
            cluster.local_statements, cluster.forwarded_statements, cluster.distributed_statements
        )?;
        let average = |sum: i64| sum as f64 / total.count.max(1) as f64;
        let (messages, bytes) = (average(cluster.request_messages), average(cluster.request_bytes));
        writeln!(f, "Between instances, per operation: {messages:.2} messages, {bytes:.0} bytes.")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_measurements_are_summarized() {
        let (mut all, mut slow) = (Measurements::new(), Measurements::new());
        (1..=50).for_each(|ms| all.record(Duration::from_millis(ms)));
        (51..=100).for_each(|ms| slow.record(Duration::from_millis(ms)));
        slow.retries = 25;
        all.merge(&slow);
        let report = all.report("all", Duration::from_secs(4));
        assert_eq!((report.per_second, report.retry_percent, report.max_ms), (25.0, 20.0, 100.0));
        for (actual, expected) in
            [(report.mean_ms, 50.5), (report.p50_ms, 50.0), (report.p99_ms, 99.0)]
        {
            assert!((actual / expected - 1.0).abs() < 0.01, "{actual} for {expected}");
        }
    }
}
