//! What `/metrics` counts, where it happens.
//!
//! Times are differences of turn times: a statement that is answered in the turn it arrived in took
//! none. What waits for a commit is timed until the turn that lets its reply go.

use std::collections::{BTreeMap, VecDeque};

use basalt_base::histogram::Histogram;
use basalt_base::{GroupId, LogIndex, Term};
use basalt_cluster::activity::{LOAD_PERIOD, LOADS_MAX, Load};
use basalt_cluster::admin::metrics::Metrics;
use basalt_consensus::group::Group;
use basalt_runtime::{Mono, Now};

/// Counters of this life of the instance.
#[derive(Debug, Default)]
pub struct Counting {
    /// What only grows; gauges are filled in when somebody asks.
    pub metrics: Metrics,
    booted: Mono,
    /// The same by the calendar, in microseconds since 2000-01-01 UTC.
    pub started: i64,
    /// Statements whose replies wait for a position of the log, by position.
    waiting: VecDeque<Waiting>,
    /// The last term in which this member led each group, and how many there were.
    led: BTreeMap<GroupId, (Term, u64)>,
    /// The log's batch under way: its number, and since when.
    batch: (u64, Mono),
    recent: Recent,
}

/// What was done in the last periods, for plots.
#[derive(Debug, Default)]
struct Recent {
    loads: VecDeque<Load>,
    /// End of the period under way.
    pub until: Mono,
    /// When it began.
    statements: u64,
    times: Histogram,
}

#[derive(Debug)]
struct Waiting {
    position: LogIndex,
    began: Mono,
    writes: bool,
}

impl Counting {
    pub fn booted(&mut self, now: Now) {
        (self.booted, self.started) = (now.mono, now.wall.since_2000());
        self.recent.until = now.mono + LOAD_PERIOD;
    }

    pub fn uptime_seconds(&self, now: Mono) -> u64 {
        now.since(self.booted).as_secs()
    }

    pub fn elections_won(&self, group: GroupId) -> u64 {
        self.led.get(&group).map_or(0, |(_, times)| *times)
    }

    /// A statement that began at `began` was answered, or will be once `position` is committed.
    pub fn statement(&mut self, now: Mono, began: Mono, position: Option<LogIndex>, writes: bool) {
        let Some(position) = position else {
            self.metrics.statement_time.observe(now.since(began));
            return;
        };
        let later = self.waiting.iter().rev().take_while(|w| w.position > position).count();
        let at = self.waiting.len() - later;
        self.waiting.insert(at, Waiting { position, began, writes });
    }

    /// The rows' group has committed up to `committed`; `None`: this member does not lead it, and
    /// whoever still waits is told that its outcome is unknown.
    pub fn committed(&mut self, now: Mono, committed: Option<LogIndex>) {
        let Some(committed) = committed else {
            self.waiting.clear();
            return;
        };
        while self.waiting.front().is_some_and(|w| w.position <= committed) {
            let Some(done) = self.waiting.pop_front() else { break };
            let took = now.since(done.began);
            self.metrics.statement_time.observe(took);
            if done.writes {
                self.metrics.commit_time.observe(took);
            }
        }
    }

    /// The last one last.
    pub fn loads(&self) -> Vec<Load> {
        self.recent.loads.iter().copied().collect()
    }

    pub fn is_period_over(&self, now: Mono) -> bool {
        now >= self.recent.until
    }

    /// A period is over; so far there were so many `statements`.
    pub fn end_period(&mut self, now: Mono, statements: u64) {
        let recent = &mut self.recent;
        let times = self.metrics.statement_time.since(&recent.times);
        let mut load = Load {
            statements: statements - recent.statements,
            mean_us: times.mean_us(),
            p99_us: times.percentile_us(99),
        };
        recent.statements = statements;
        recent.times = self.metrics.statement_time.clone();
        // In periods without a turn nothing was done.
        while recent.until <= now {
            recent.until = recent.until + LOAD_PERIOD;
            recent.loads.push_back(std::mem::take(&mut load));
            if recent.loads.len() > LOADS_MAX {
                recent.loads.pop_front();
            }
        }
    }

    pub fn look_at(&mut self, group: &Group) {
        if !group.is_leader() {
            return;
        }
        let (term, times) = self.led.entry(group.id()).or_default();
        if *term != group.term() {
            *term = group.term();
            *times += 1;
        }
    }

    /// The log has begun `batches` batches.
    pub fn log_written(&mut self, now: Mono, batches: u64) {
        if self.batch.0 != batches {
            self.batch = (batches, now);
        }
    }

    /// The log's batch under way is durable.
    pub fn log_durable(&mut self, now: Mono) {
        self.metrics.wal_sync_time.observe(now.since(self.batch.1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[test]
    fn each_period_has_its_own_figures_and_old_ones_go() {
        let mut counting = Counting::default();
        counting.booted(Now::default());
        let at = |seconds: u64| Mono(seconds * 1_000 * MS);
        counting.statement(Mono(9 * MS), Mono(0), None, false);
        counting.end_period(at(5), 1);
        counting.end_period(at(15), 4);
        let statements: Vec<_> = counting.loads().iter().map(|load| load.statements).collect();
        assert_eq!(statements, [1, 3, 0]);
        assert_eq!(counting.loads()[0], Load { statements: 1, mean_us: 9_000, p99_us: 10_000 });
        assert_eq!(counting.loads()[1].mean_us, 0);
        counting.end_period(at(3_600), 9);
        assert_eq!(counting.loads().len(), LOADS_MAX);
    }

    #[test]
    fn a_reply_is_timed_until_its_position_is_committed() {
        let mut counting = Counting::default();
        for (position, began, writes) in [(5, 0, true), (4, 1, false), (6, 2, true)] {
            counting.statement(Mono(2 * MS), Mono(began * MS), Some(LogIndex(position)), writes);
        }
        counting.committed(Mono(3 * MS), Some(LogIndex(4)));
        assert_eq!(counting.metrics.statement_time.sum_us, 2_000);
        assert_eq!(counting.metrics.commit_time.count, 0);
        counting.committed(Mono(4 * MS), Some(LogIndex(5)));
        assert_eq!(
            (counting.metrics.commit_time.count, counting.metrics.commit_time.sum_us),
            (1, 4_000)
        );
        counting.committed(Mono(9 * MS), None);
        counting.committed(Mono(9 * MS), Some(LogIndex(9)));
        assert_eq!(counting.metrics.statement_time.count, 2, "a lost reply is not timed");
    }
}
