//! Collection of the metrics served at `/metrics`.
//!
//! Durations are differences between turn times, so a statement that completes in the turn in which
//! it arrived has zero latency. A statement that waits for a commit is timed until the turn that
//! releases its response.

use std::collections::{BTreeMap, VecDeque};

use basalt_base::histogram::Histogram;
use basalt_base::{GroupId, LogIndex, Term, format};
use basalt_cluster::activity::{LOAD_PERIOD, LOAD_SAMPLES_MAX, LoadSample};
use basalt_cluster::admin::metrics::Metrics;
use basalt_consensus::group::Group;
use basalt_runtime::{Mono, Now};

use crate::foundations::message::{Body, Msg, RequestKind, ResponseKind};

/// The capacity, in bytes, that the buffer for measuring messages keeps between uses.
const ENCODING_BYTES_KEPT: usize = 512 << 10;

/// The metrics collected since this process started.
#[derive(Debug, Default)]
pub struct MetricsCollector {
    /// The counters and histograms. Gauges are filled in when the metrics are requested.
    pub metrics: Metrics,
    /// The startup time on the monotonic clock.
    pub booted: Mono,
    /// The startup time, in microseconds since 2000-01-01 UTC.
    pub started: i64,
    /// The statements whose responses wait for a commit, ordered by log index.
    waiting: VecDeque<PendingStatement>,
    /// For each group, the last term in which this instance was the leader and the number of terms
    /// that it has led.
    terms_led: BTreeMap<GroupId, (Term, u64)>,
    /// The sequence number and start time of the WAL batch being written.
    batch: (u64, Mono),
    recent: LoadHistory,
    /// The buffer in which messages are encoded to measure them.
    encoding: Vec<u8>,
}

/// The statement load of recent sampling periods, for the cluster page's charts.
#[derive(Debug, Default)]
struct LoadHistory {
    loads: VecDeque<LoadSample>,
    /// The end of the current period.
    pub until: Mono,
    /// The cumulative statement count at the start of the current period.
    statements: u64,
    times: Histogram,
}

#[derive(Debug)]
struct PendingStatement {
    position: LogIndex,
    began: Mono,
    writes: bool,
}

impl MetricsCollector {
    pub fn booted(&mut self, now: Now) {
        (self.booted, self.started) = (now.mono, now.wall.since_2000());
        self.recent.until = now.mono + LOAD_PERIOD;
    }

    pub fn uptime_seconds(&self, now: Mono) -> u64 {
        now.since(self.booted).as_secs()
    }

    pub fn elections_won(&self, group: GroupId) -> u64 {
        self.terms_led.get(&group).map_or(0, |(_, times)| *times)
    }

    /// Records the latency of a statement that started at `began`. The measurement ends at `now`,
    /// or, if `position` is given, when that log index commits. `writes` is whether the statement
    /// modified data.
    #[inline(always)]
    pub fn record_statement(
        &mut self,
        now: Mono,
        began: Mono,
        position: Option<LogIndex>,
        writes: bool,
    ) {
        let Some(position) = position else {
            self.metrics.statement_time.observe(now.since(began));
            return;
        };
        let later = self.waiting.iter().rev().take_while(|w| w.position > position).count();
        let at = self.waiting.len() - later;
        self.waiting.insert(at, PendingStatement { position, began, writes });
    }

    /// Records the latencies of the statements that waited for indexes up to `committed`. `None`
    /// means that this instance is not the leader, so the waiting statements are dropped
    /// unmeasured.
    pub fn record_commit(&mut self, now: Mono, committed: Option<LogIndex>) {
        let Some(committed) = committed else {
            self.waiting.clear();
            return;
        };
        while let Some(done) = self.waiting.pop_front_if(|w| w.position <= committed) {
            let latency = now.since(done.began);
            self.metrics.statement_time.observe(latency);
            if done.writes {
                self.metrics.commit_time.observe(latency);
            }
        }
    }

    /// Counts an outgoing message if it serves a statement.
    pub fn record_message(&mut self, msg: &Msg) {
        self.metrics.routing.request_messages += u64::from(serves_statement(msg.body()));
    }

    /// Counts and returns the size of a request or response that serves a statement, and returns
    /// `None` for any other `body`. The host passes messages within one process as values, so the
    /// size is estimated, or measured by encoding the body.
    pub fn record_bytes(&mut self, body: &Body) -> Option<usize> {
        if !body.is_rpc() || !serves_statement(body) {
            return None;
        }
        let bytes = body.estimated_bytes().unwrap_or_else(|| self.encoded_bytes(body));
        self.metrics.routing.request_bytes += bytes as u64;
        Some(bytes)
    }

    fn encoded_bytes(&mut self, body: &Body) -> usize {
        self.encoding =
            format::append_frame(std::mem::take(&mut self.encoding), |w| body.write_rpc(w));
        let bytes = self.encoding.len();
        self.encoding.clear();
        self.encoding.shrink_to(ENCODING_BYTES_KEPT);
        bytes
    }

    /// Returns the load of the recent periods, oldest first.
    pub fn loads(&self) -> Vec<LoadSample> {
        self.recent.loads.iter().copied().collect()
    }

    pub fn is_period_over(&self, now: Mono) -> bool {
        now >= self.recent.until
    }

    /// Closes the current sampling period. `statements` is the cumulative statement count.
    pub fn end_period(&mut self, now: Mono, statements: u64) {
        let recent = &mut self.recent;
        let times = self.metrics.statement_time.since(&recent.times);
        let mut load = LoadSample {
            statements: statements - recent.statements,
            mean_us: times.mean_us(),
            p99_us: times.percentile_us(99),
        };
        recent.statements = statements;
        recent.times = self.metrics.statement_time.clone();
        // Record zero load for periods in which no turn ran.
        while recent.until <= now {
            recent.until = recent.until + LOAD_PERIOD;
            recent.loads.push_back(std::mem::take(&mut load));
            if recent.loads.len() > LOAD_SAMPLES_MAX {
                recent.loads.pop_front();
            }
        }
    }

    /// Counts a won election if this instance leads `group` in a term that it has not led before.
    pub fn record_leadership(&mut self, group: &Group) {
        if !group.is_leader() {
            return;
        }
        let (term, times) = self.terms_led.entry(group.id()).or_default();
        if *term != group.term() {
            *term = group.term();
            *times += 1;
        }
    }

    /// Notes the start time of a WAL batch if `batches`, the number of batches started, has
    /// changed.
    pub fn record_wal_batch(&mut self, now: Mono, batches: u64) {
        if self.batch.0 != batches {
            self.batch = (batches, now);
        }
    }

    /// Records the sync latency of the WAL batch that has just become durable.
    pub fn record_wal_sync(&mut self, now: Mono) {
        self.metrics.wal_sync_time.observe(now.since(self.batch.1));
    }
}

/// Returns whether a message is a request or a response, other than one that collects the counters.
fn serves_statement(body: &Body) -> bool {
    match body {
        Body::Request(request) => {
            !matches!(request.kind, RequestKind::Activity | RequestKind::Statistics { .. })
        }
        Body::Response(response) => !matches!(response.kind, ResponseKind::Activity(_)),
        Body::CancelRequest { .. } => true,
        _ => false,
    }
}
