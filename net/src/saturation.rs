//! Detects an instance whose thread has little idle time left.

use std::time::Duration;

use basalt_core::runtime::Mono;

/// The period over which the load is averaged, so that a burst or one long statement does not
/// count.
const PERIOD: Duration = Duration::from_secs(60);
/// The share of a period spent in turns from which the thread is saturated. It is well below 100,
/// because the thread also reads its sockets between turns.
const BUSY_PERCENT_MIN: u128 = 75;
/// The minimum interval between two reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(600);

/// The time that one reactor has spent in turns during the current period.
#[derive(Debug, Default)]
pub struct SaturationDetector {
    started: Option<Mono>,
    busy: Duration,
    reported: Option<Mono>,
}

impl SaturationDetector {
    /// Records a turn. If it ends a saturated period and a report is due, returns the percentage of
    /// that period that was spent in turns.
    pub fn observe(&mut self, began: Mono, ended: Mono) -> Option<u8> {
        self.busy += ended.since(began);
        let elapsed = ended.since(*self.started.get_or_insert(began));
        if elapsed < PERIOD {
            return None;
        }
        self.started = Some(ended);
        let percent = std::mem::take(&mut self.busy).as_nanos() * 100 / elapsed.as_nanos();
        let is_due = self.reported.is_none_or(|at| ended.since(at) >= REPORT_INTERVAL);
        if percent < BUSY_PERCENT_MIN || !is_due {
            return None;
        }
        self.reported = Some(ended);
        Some(percent.min(100) as u8)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sustained_load_is_reported_every_ten_minutes() {
        // One turn begins every second, and `busy_ms` gives its duration.
        let reports = |busy_ms: fn(u64) -> u64| {
            let mut detector = SaturationDetector::default();
            let report = |second: u64| {
                let began = Mono(0) + Duration::from_secs(second);
                let ended = began + Duration::from_millis(busy_ms(second));
                detector.observe(began, ended).map(|percent| (second, percent))
            };
            Vec::from_iter((0..1_000).filter_map(report))
        };
        assert_eq!(reports(|_| 900), [(60, 90), (660, 90)]);
        assert_eq!(reports(|_| 700), []);
        assert_eq!(reports(|second| if second % 60 < 30 { 1_000 } else { 1 }), []);
    }
}
