//! A latency histogram with fixed buckets.

use std::time::Duration;

/// The inclusive upper bounds of the buckets in microseconds, three per decade from 10 µs to 10 s.
pub const BOUNDS_US: [u64; 19] = [
    10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000, 10_000, 20_000, 50_000, 100_000, 200_000,
    500_000, 1_000_000, 2_000_000, 5_000_000, 10_000_000,
];

/// The [percentile](Histogram::percentile_us) that stands for any duration above the last bound.
pub const OVERFLOW_US: u64 = BOUNDS_US[BOUNDS_US.len() - 1] + 1;

/// A histogram of durations. A duration equal to a bound is counted in that bound's bucket.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histogram {
    /// The non-cumulative count for each bound. Durations above the last bound appear only in
    /// `count` and `sum_us`.
    pub buckets: [u64; BOUNDS_US.len()],
    pub count: u64,
    pub sum_us: u64,
}

impl Histogram {
    /// Records one duration.
    pub fn observe(&mut self, time: Duration) {
        let us = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        // Most statements end in the turn in which they began.
        let bucket = if us == 0 { 0 } else { BOUNDS_US.partition_point(|bound| *bound < us) };
        if let Some(count) = self.buckets.get_mut(bucket) {
            *count += 1;
        }
        self.count += 1;
        self.sum_us = self.sum_us.saturating_add(us);
    }

    /// Returns the observations recorded since `earlier`, which must be a previous copy of this
    /// histogram.
    pub fn since(&self, earlier: &Histogram) -> Histogram {
        Histogram {
            buckets: std::array::from_fn(|k| self.buckets[k] - earlier.buckets[k]),
            count: self.count - earlier.count,
            sum_us: self.sum_us - earlier.sum_us,
        }
    }

    /// Returns the upper bound, in microseconds, of the bucket that contains the given percentile.
    /// The result is [`OVERFLOW_US`] if that exceeds the last bound, and 0 for an empty histogram.
    pub fn percentile_us(&self, percent: u64) -> u64 {
        let rank = (self.count * percent).div_ceil(100);
        let cumulative = self.buckets.iter().scan(0, |cumulative, count| {
            *cumulative += count;
            Some(*cumulative)
        });
        let mut bounds = BOUNDS_US.iter().zip(cumulative);
        let found = bounds.find(|(_, cumulative)| *cumulative >= rank).map(|(bound, _)| *bound);
        if self.count == 0 { 0 } else { found.unwrap_or(OVERFLOW_US) }
    }

    /// Returns the mean in microseconds, or 0 for an empty histogram.
    pub fn mean_us(&self) -> u64 {
        self.sum_us.checked_div(self.count).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_is_counted_in_the_smallest_matching_bucket() {
        let mut histogram = Histogram::default();
        for us in [0, 10, 11, 10_000_000, 10_000_001] {
            histogram.observe(Duration::from_micros(us));
        }
        assert_eq!(histogram.buckets[..2], [2, 1]);
        assert_eq!(histogram.buckets[BOUNDS_US.len() - 1], 1);
        assert_eq!((histogram.count, histogram.sum_us), (5, 20_000_022));
        assert_eq!(
            [40, 41, 80, 99].map(|p| histogram.percentile_us(p)),
            [10, 20, 10_000_000, OVERFLOW_US]
        );
        let before = histogram.clone();
        histogram.observe(Duration::from_micros(300));
        let last = histogram.since(&before);
        assert_eq!((last.count, last.mean_us(), last.percentile_us(99)), (1, 300, 500));
        assert_eq!(
            (Histogram::default().mean_us(), Histogram::default().percentile_us(99)),
            (0, 0)
        );
    }
}
