//! The stall detector: measures the duration of turns and attributes slow ones to a kind of work.
//!
//! During a long turn the instance is unresponsive: clients wait, and a leader whose heartbeats are
//! late loses leadership. A histogram shows how often this happens, and the longest turn per kind
//! of work shows where to look. Like Seastar's reactor stall reports, a turn of [`STALL_THRESHOLD`]
//! or more is logged with the work counted in it:
//!
//! ```text
//! WARN event loop stalled took_ms=312 cpu_ms=305 work="apply" units=100000
//! ```
//!
//! The duration includes any time in which the operating system ran something else on this core.
//! Such a turn has little counted work for its length and is attributed to `other`, as is work that
//! is not counted. The CPU time of the turn tells the two apart.

use std::time::Duration;

use basalt_core::base::histogram::Histogram;
use basalt_core::cluster::admin::metrics;
use basalt_core::runtime::{Mono, TurnWork, WorkKind};

/// The turn duration that is logged as a stall, because it is enough to delay a heartbeat.
pub const STALL_THRESHOLD: Duration = Duration::from_millis(50);
/// The minimum interval between stall warnings for the same kind of work.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);
/// The threshold for blaming a slow turn on the work that the instance metered: the work's
/// estimated cost must be at least the turn's duration divided by this value. Otherwise the cause
/// is reported as "other".
const ATTRIBUTION_DIVISOR: u32 = 8;
/// The shortest interval between two readings of the CPU time, which is too costly to read in every
/// turn. The CPU time of a turn may include that of the turns in this interval before it.
const CPU_READING_INTERVAL: Duration = Duration::from_millis(2);

/// The cumulative turn duration statistics of one reactor.
#[derive(Debug, Default)]
pub struct StallDetector {
    all: Histogram,
    /// The time of the last reading of the thread's CPU time, and its value.
    cpu_read_at: Mono,
    cpu_reading: Duration,
    other: StallStats,
    kinds: [StallStats; WorkKind::ALL.len()],
}

/// The statistics of the turns dominated by one kind of work.
#[derive(Clone, Copy, Debug, Default)]
struct StallStats {
    longest: Duration,
    longest_cpu: Duration,
    /// The time of the last stall warning.
    last_logged: Option<Mono>,
    /// The number of stalls suppressed since the last warning.
    suppressed: u64,
}

impl StallDetector {
    /// Records an event loop turn that ended at `now` and lasted `took`, and logs a rate-limited
    /// warning if it was a stall. `work`, the work metered during the turn, is used to name the
    /// likely cause. `cpu_time` returns the total CPU time of the thread.
    pub fn observe(
        &mut self,
        now: Mono,
        took: Duration,
        work: &TurnWork,
        cpu_time: impl FnOnce() -> Duration,
    ) {
        self.all.observe(took);
        let explains = Duration::from_nanos(work.cost_ns()) >= took / ATTRIBUTION_DIVISOR;
        let dominant = if explains { work.dominant() } else { None };
        let stats = match dominant {
            Some((kind, _)) => &mut self.kinds[kind as usize],
            None => &mut self.other,
        };
        stats.longest = stats.longest.max(took);
        if now < self.cpu_read_at + CPU_READING_INTERVAL {
            return;
        }
        let before = std::mem::replace(&mut self.cpu_reading, cpu_time());
        let cpu = self.cpu_reading.saturating_sub(before).min(took);
        (self.cpu_read_at, stats.longest_cpu) = (now, stats.longest_cpu.max(cpu));
        if let Some(suppressed) = stats.should_log(now, took) {
            let (kind, units) = dominant.map_or(("other", 0), |(kind, units)| (kind.name(), units));
            let took_ms = took.as_millis() as u64;
            tracing::warn!(
                took_ms,
                cpu_ms = cpu.as_millis() as u64,
                work = kind,
                units,
                others_since_last_warning = suppressed,
                "event loop stalled"
            );
        }
    }

    /// Appends the histogram and the longest turns in Prometheus text format.
    pub fn render(&self, out: &mut String) {
        let name = "net_turn_seconds";
        metrics::histogram(out, name, "Duration of one event loop turn.", &self.all);
        let kinds = WorkKind::ALL.into_iter().map(|kind| (kind.name(), &self.kinds[kind as usize]));
        let longest = kinds.chain([("other", &self.other)]);
        metrics::seconds_by_label(
            out,
            "net_longest_turn_seconds",
            "Longest event loop turn, by dominant kind of work.",
            "work",
            longest.clone().map(|(kind, turns)| (kind, turns.longest)),
        );
        metrics::seconds_by_label(
            out,
            "net_longest_turn_cpu_seconds",
            "Most CPU time of one event loop turn, by dominant kind of work.",
            "work",
            longest.map(|(kind, turns)| (kind, turns.longest_cpu)),
        );
    }
}

impl StallStats {
    /// Decides whether to log a turn of duration `took`. If so, returns the number of stalls
    /// suppressed since the last warning.
    fn should_log(&mut self, now: Mono, took: Duration) -> Option<u64> {
        if took < STALL_THRESHOLD {
            return None;
        }
        if self.last_logged.is_some_and(|logged| now.since(logged) < WARNING_INTERVAL) {
            self.suppressed += 1;
            return None;
        }
        self.last_logged = Some(now);
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use basalt_core::runtime::WorkMeter;

    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn work(kind: WorkKind, took: Duration) -> TurnWork {
        let meter = WorkMeter::default();
        meter.add(kind, (took.as_nanos() as u64 / kind.unit_ns()) as usize);
        meter.take()
    }

    #[test]
    fn turns_are_attributed_to_their_dominant_work() {
        let mut times = StallDetector::default();
        times.observe(Mono(0) + ms(300), ms(300), &work(WorkKind::Apply, ms(200)), || ms(250));
        times.observe(Mono(0) + ms(370), ms(70), &work(WorkKind::Apply, ms(70)), || ms(320));
        times.observe(Mono(0) + ms(410), ms(40), &work(WorkKind::Undo, ms(30)), || ms(360));
        // The operating system ran something else during this turn.
        times.observe(Mono(0) + ms(1_310), ms(900), &work(WorkKind::Undo, ms(1)), || ms(361));
        let mut page = String::new();
        times.render(&mut page);
        for line in [
            "basalt_net_turn_seconds_count 4",
            "basalt_net_turn_seconds_bucket{le=\"0.05\"} 1",
            "basalt_net_longest_turn_seconds{work=\"apply\"} 0.3",
            "basalt_net_longest_turn_seconds{work=\"undo\"} 0.04",
            "basalt_net_longest_turn_seconds{work=\"other\"} 0.9",
            "basalt_net_longest_turn_seconds{work=\"scan\"} 0",
            "basalt_net_longest_turn_cpu_seconds{work=\"apply\"} 0.25",
            "basalt_net_longest_turn_cpu_seconds{work=\"other\"} 0.001",
        ] {
            assert!(page.lines().any(|l| l == line), "{line} is not in\n{page}");
        }
    }

    #[test]
    fn long_turns_of_one_kind_are_logged_once_in_ten_seconds() {
        let mut turns = StallStats::default();
        let at = |s: u64| Mono(s * 1_000_000_000);
        assert_eq!(turns.should_log(at(1), ms(49)), None);
        assert_eq!(turns.should_log(at(1), ms(50)), Some(0));
        assert_eq!(turns.should_log(at(2), ms(400)), None);
        assert_eq!(turns.should_log(at(10), ms(50)), None);
        assert_eq!(turns.should_log(at(11), ms(50)), Some(2), "two stalls were suppressed");
    }
}
