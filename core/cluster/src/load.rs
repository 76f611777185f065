//! The load of a replica set, which its leader measures for the
//! [load balancer](crate::governor::balance_load).
//!
//! Load is the number of rows that are looked up or written, plus that of scans within one bucket.
//! Unlike CPU time, it is the same for the same work on any machine.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use basalt_base::{BucketId, TierBuckets, wire_struct};
use basalt_runtime::Mono;

/// The number of intervals into which the period of the measurement is divided.
const INTERVALS: u32 = 6;
/// The share of its replica set's accesses from which a bucket or a home is reported.
const HOT_PERCENT: u64 = 2;

/// The accesses per second to the buckets of one replica set, over the last period.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicasetLoad {
    pub accesses: u64,
    /// The accesses per second in the quietest interval of the period.
    pub lowest: u64,
    /// The buckets and homes with at least [`HOT_PERCENT`] of the accesses, busiest first.
    pub hot_spots: Vec<HotSpot>,
    /// Whether the leader and its buckets have stayed the same for the whole period.
    pub is_steady: bool,
}

/// One bucket, or all buckets of a home, with the accesses per second to them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HotSpot {
    pub first: BucketId,
    pub last: BucketId,
    pub accesses: u64,
}

wire_struct!(ReplicasetLoad { accesses, lowest, hot_spots, is_steady });
wire_struct!(HotSpot { first, last, accesses });

/// The number of accesses to each bucket.
pub type AccessCounts = BTreeMap<BucketId, u64>;

/// The accesses to one replica in the intervals of the last period.
#[derive(Debug, Default)]
pub struct LoadWindow {
    /// The finished intervals, oldest first, with their lengths.
    intervals: VecDeque<(Duration, AccessCounts)>,
    /// The start of the current interval, and the epoch at that time.
    start: Option<(Mono, Epoch)>,
    /// The number of intervals since the one in which the epoch has last changed.
    steady_intervals: u32,
    /// The load in the finished intervals.
    pub load: ReplicasetLoad,
}

/// The conditions that must stay the same for a measurement to predict the future load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Epoch {
    /// The term in which the replica leads, if it does.
    pub term: Option<basalt_base::Term>,
    /// A number that changes whenever the replica set gains or loses a bucket.
    pub ownership: u64,
}

impl LoadWindow {
    /// Returns whether the current interval of a measurement over `period` is over at `now`. A
    /// change of the `epoch` makes the load unsteady at once.
    pub fn is_due(&mut self, now: Mono, period: Duration, epoch: Epoch) -> bool {
        let (start, known) = *self.start.get_or_insert((now, epoch));
        self.load.is_steady &= known == epoch;
        now.since(start) >= period / INTERVALS
    }

    /// Ends the current interval at `now`, and updates the load. `counts` are the accesses in that
    /// interval, and `homes` the homes that contain tables.
    pub fn end_interval(
        &mut self,
        now: Mono,
        epoch: Epoch,
        counts: AccessCounts,
        homes: &[TierBuckets],
    ) {
        let (start, known) = self.start.replace((now, epoch)).unwrap_or((now, epoch));
        self.steady_intervals =
            if known == epoch { self.steady_intervals.saturating_add(1) } else { 0 };
        if self.intervals.len() == INTERVALS as usize {
            self.intervals.pop_front();
        }
        self.intervals.push_back((now.since(start), counts));
        self.load = self.summarize(homes);
    }

    fn summarize(&self, homes: &[TierBuckets]) -> ReplicasetLoad {
        let rate = |count: u64, time: Duration| count * 1_000 / (time.as_millis() as u64).max(1);
        let mut by_bucket = AccessCounts::new();
        for (bucket, count) in self.intervals.iter().flat_map(|(_, counts)| counts) {
            *by_bucket.entry(*bucket).or_default() += count;
        }
        let total: u64 = by_bucket.values().sum();
        // Every replica set has the rows of global tables, so they cannot move.
        by_bucket.remove(&BucketId::GLOBAL);
        let mut by_spot = BTreeMap::<(BucketId, BucketId), u64>::new();
        for (bucket, count) in by_bucket {
            let home = homes.iter().find(|home| home.contains(bucket));
            *by_spot
                .entry(home.map_or((bucket, bucket), |home| (home.first(), home.last())))
                .or_default() += count;
        }
        let period: Duration = self.intervals.iter().map(|(time, _)| *time).sum();
        let hot = by_spot.into_iter().filter(|(_, count)| count * 100 >= total * HOT_PERCENT);
        let mut hot_spots: Vec<HotSpot> = hot
            .map(|((first, last), count)| HotSpot { first, last, accesses: rate(count, period) })
            .collect();
        hot_spots.sort_by_key(|spot| Reverse(spot.accesses));
        let rates = self.intervals.iter().map(|(time, counts)| rate(counts.values().sum(), *time));
        ReplicasetLoad {
            accesses: rate(total, period),
            lowest: rates.min().unwrap_or(0),
            hot_spots,
            is_steady: self.steady_intervals >= INTERVALS,
        }
    }
}
