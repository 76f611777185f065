//! The stall detector: measures the duration of turns and attributes slow ones to a kind of work.
//!
//! During a long turn the instance is unresponsive: clients wait, and a leader whose heartbeats are
//! late loses leadership. A histogram shows how often this happens, and the longest turn per kind
//! of work shows where to look. Like Seastar's reactor stall reports, a turn of [`STALL_THRESHOLD`]
//! or more is logged with the work counted in it:
//!
//! ```text
//! WARN event loop stalled took_ms=312 work="apply" units=100000
//! ```
//!
//! The duration includes any time in which the operating system ran something else on this core.
//! Such a turn has little counted work for its length and is attributed to `other`, as is work that
//! is not counted.

use std::time::Duration;

use basalt_core::base::histogram::Histogram;
use basalt_core::cluster::admin::metrics;
use basalt_core::runtime::{Mono, TurnWork, WorkKind};

/// The turn duration that is logged as a stall, because it is enough to delay a heartbeat.
pub const STALL: Duration = Duration::from_millis(50);
/// The minimum interval between stall warnings for the same kind of work.
const QUIET: Duration = Duration::from_secs(10);
/// A turn is attributed to its counted work only if that work's estimated cost is at least the
/// turn's duration divided by this.
const EXPLAINED_PART: u32 = 8;

/// The cumulative turn duration statistics of one reactor.
#[derive(Debug, Default)]
pub struct TurnTimes {
    all: Histogram,
    other: OfKind,
    kinds: [OfKind; WorkKind::ALL.len()],
}

/// The statistics of the turns dominated by one kind of work.
#[derive(Clone, Copy, Debug, Default)]
struct OfKind {
    longest: Duration,
    /// The time of the last stall warning.
    logged: Option<Mono>,
    /// The number of stalls suppressed since the last warning.
    unlogged: u64,
}

impl TurnTimes {
    /// Records a turn that ended at `now`, and logs a warning if it was a stall.
    pub fn observe(&mut self, now: Mono, took: Duration, work: &TurnWork) {
        self.all.observe(took);
        let explains = Duration::from_nanos(work.cost_ns()) >= took / EXPLAINED_PART;
        let dominant = work.dominant().filter(|_| explains);
        let of_kind = match dominant {
            Some((kind, _)) => &mut self.kinds[kind as usize],
            None => &mut self.other,
        };
        of_kind.longest = of_kind.longest.max(took);
        if let Some(unlogged) = of_kind.is_to_be_logged(now, took) {
            let (kind, units) = dominant.map_or(("other", 0), |(kind, units)| (kind.name(), units));
            let took_ms = took.as_millis() as u64;
            tracing::warn!(
                took_ms,
                work = kind,
                units,
                others_since_last_warning = unlogged,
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
            longest.map(|(kind, turns)| (kind, turns.longest)),
        );
    }
}

impl OfKind {
    /// Decides whether to log a turn of duration `took`. If so, returns the number of stalls
    /// suppressed since the last warning.
    fn is_to_be_logged(&mut self, now: Mono, took: Duration) -> Option<u64> {
        if took < STALL {
            return None;
        }
        if self.logged.is_some_and(|logged| now.since(logged) < QUIET) {
            self.unlogged += 1;
            return None;
        }
        self.logged = Some(now);
        Some(std::mem::take(&mut self.unlogged))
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
    fn a_turn_is_told_by_what_took_most_of_it() {
        let mut times = TurnTimes::default();
        times.observe(Mono(0), ms(300), &work(WorkKind::Apply, ms(200)));
        times.observe(Mono(0), ms(70), &work(WorkKind::Apply, ms(70)));
        times.observe(Mono(0), ms(40), &work(WorkKind::Undo, ms(30)));
        // The operating system ran something else during this turn.
        times.observe(Mono(0), ms(900), &work(WorkKind::Undo, ms(1)));
        let mut page = String::new();
        times.render(&mut page);
        for line in [
            "basalt_net_turn_seconds_count 4",
            "basalt_net_turn_seconds_bucket{le=\"0.05\"} 1",
            "basalt_net_longest_turn_seconds{work=\"apply\"} 0.3",
            "basalt_net_longest_turn_seconds{work=\"undo\"} 0.04",
            "basalt_net_longest_turn_seconds{work=\"other\"} 0.9",
            "basalt_net_longest_turn_seconds{work=\"scan\"} 0",
        ] {
            assert!(page.lines().any(|l| l == line), "{line} is not in\n{page}");
        }
    }

    #[test]
    fn long_turns_of_one_kind_are_logged_once_in_ten_seconds() {
        let mut turns = OfKind::default();
        let at = |s: u64| Mono(s * 1_000_000_000);
        assert_eq!(turns.is_to_be_logged(at(1), ms(49)), None);
        assert_eq!(turns.is_to_be_logged(at(1), ms(50)), Some(0));
        assert_eq!(turns.is_to_be_logged(at(2), ms(400)), None);
        assert_eq!(turns.is_to_be_logged(at(10), ms(50)), None);
        assert_eq!(turns.is_to_be_logged(at(11), ms(50)), Some(2), "two stalls were suppressed");
    }
}
