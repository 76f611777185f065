//! How long turns take, and what made the long ones long.
//!
//! A turn that lasts answers nobody: clients wait, and a leader whose heartbeats are late loses its lead. The
//! histogram shows how often that happens, the longest turn of each kind of work what to look for, and a turn of
//! [`STALL`] or more is logged with what the instance counted in it (after Seastar's reports of stalled reactors):
//!
//! ```text
//! WARN a turn took long: nothing else was done meanwhile took_ms=312 work="apply" units=100000
//! ```
//!
//! The clock also counts time in which the machine ran something else on this core. Such a turn has done little
//! for its length, and its work is called `other`, as is what nobody counts.

use std::time::Duration;

use basalt_core::base::histogram::Histogram;
use basalt_core::cluster::admin::metrics;
use basalt_core::runtime::{Mono, TurnWork, WorkKind};

/// A turn as long as this is logged: a heartbeat is late by then.
pub const STALL: Duration = Duration::from_millis(50);
/// Between two log lines about the same kind of work.
const QUIET: Duration = Duration::from_secs(10);
/// What was counted explains a turn if it takes at least this part of its time.
const EXPLAINED_PART: u32 = 8;

/// The times of one reactor's turns since its start.
#[derive(Debug, Default)]
pub struct TurnTimes {
    all: Histogram,
    other: OfKind,
    kinds: [OfKind; WorkKind::ALL.len()],
}

/// Turns that one kind of work took most of.
#[derive(Clone, Copy, Debug, Default)]
struct OfKind {
    longest: Duration,
    /// When one of them was logged last.
    logged: Option<Mono>,
    /// Long ones since then.
    unlogged: u64,
}

impl TurnTimes {
    /// Notes a turn that ended at `now`, and logs it if it was long.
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
                "a turn took long: nothing else was done meanwhile"
            );
        }
    }

    /// Appends the histogram and the longest turns in Prometheus' text format.
    pub fn render(&self, out: &mut String) {
        let name = "net_turn_seconds";
        metrics::histogram(out, name, "Time of a turn, in which nothing else is done.", &self.all);
        let kinds = WorkKind::ALL.into_iter().map(|kind| (kind.name(), &self.kinds[kind as usize]));
        let longest = kinds.chain([("other", &self.other)]);
        metrics::seconds_by_label(
            out,
            "net_longest_turn_seconds",
            "The longest turn so far, by the work that took most of it.",
            "work",
            longest.map(|(kind, turns)| (kind, turns.longest)),
        );
    }
}

impl OfKind {
    /// Whether a turn is to be logged; then, how many long ones were not since the last that was.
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
        // The machine did something else meanwhile.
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
        assert_eq!(turns.is_to_be_logged(at(11), ms(50)), Some(2), "two were not logged");
    }
}
