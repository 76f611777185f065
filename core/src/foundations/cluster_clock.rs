//! The cluster's time: the wall-clock time on which the instances agree.
//!
//! Commit stamps never decrease, and they spread from one replica set to the others. A single
//! commit with a clock that is a day ahead would therefore give all commits of the next day a wrong
//! time, and a restore to a point in time depends on those times.
//!
//! ```text
//!   every instance ── its clocks, in each status report ──►  ring leader: takes the median
//!                  ◄── a correction, if it needs one ──────
//! ```
//! An instance keeps the cluster's time as an offset from its monotonic clock, so a jump of its
//! wall clock has no effect even before the next report. It uses its wall clock while that is
//! within [`CLOCK_TOLERANCE_US`] of the cluster's time, and otherwise the cluster's time.
//!
//! Of two disagreeing halves, the one that continues the previous time wins. Without a previous
//! time the earlier one does, because stamps can catch up but cannot go back. The median bounds the
//! effect of a faulty minority, as in Gusella and Zatti's Berkeley algorithm (1989).

use std::collections::BTreeMap;

use basalt_base::format::FormatVersion;
use basalt_base::{InstanceId, wire_struct};
use basalt_cluster::governor::CLOCK_TOLERANCE_US;
use basalt_runtime::{Mono, Now, Wall};

/// The format that added the clocks to the messages.
pub const SINCE: FormatVersion = FormatVersion(4);
/// The error of an instance's copy of the cluster's time at which it gets a correction.
const CORRECTION_US: u64 = CLOCK_TOLERANCE_US / 4;
/// The change in the difference between an instance's two clocks that shows a jump or a restart.
const JUMP_US: u64 = 100_000;
/// The drift between two monotonic clocks that is allowed for per report.
const DRIFT_US: i64 = 1_000;

// An *epoch* is the wall-clock time, in microseconds, at which a monotonic clock read 0. It stays
// constant while both clocks run normally. The arithmetic wraps, because peers supply the values.

fn micros(mono: Mono) -> i64 {
    (mono.0 / 1_000).cast_signed()
}

fn epoch_of(now: Now) -> i64 {
    now.wall.0.cast_signed().wrapping_sub(micros(now.mono))
}

/// An instance's clocks at one instant, as part of its status report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockReading {
    pub mono_us: i64,
    /// The epoch of the instance's own wall clock.
    pub local_epoch: i64,
    /// The epoch of the cluster's time, or `None` if the instance has not learned it yet.
    pub cluster_epoch: Option<i64>,
}

impl ClockReading {
    /// Returns whether one process has taken this reading before `other`. A restart can set the
    /// monotonic clock back too, but then moves the epoch ahead.
    pub fn precedes(self, other: ClockReading) -> bool {
        self.mono_us < other.mono_us
            && self.local_epoch.abs_diff(other.local_epoch)
                < self.mono_us.abs_diff(other.mono_us).min(CLOCK_TOLERANCE_US)
    }
}

/// The cluster's time for the instance that has sent a reading with `local_epoch`. It is relative
/// to that instance's monotonic clock, so a delay of the message does not affect it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockCorrection {
    pub local_epoch: i64,
    pub cluster_epoch: i64,
}

wire_struct!(ClockReading { mono_us, local_epoch, cluster_epoch });
wire_struct!(ClockCorrection { local_epoch, cluster_epoch });

/// An instance's own clocks, and its copy of the cluster's time.
#[derive(Debug, Default)]
pub struct ClusterClock {
    /// The host's clocks in the current turn.
    local: Now,
    /// The epoch of the cluster's time, or `None` until it is known.
    epoch: Option<i64>,
    /// When the cluster's time last jumped ahead.
    jumped_at: Option<Mono>,
    /// Whether the cluster's time has been set back since then.
    is_set_back: bool,
}

impl ClusterClock {
    /// Records the host's clocks, and returns the time that the instance must use.
    #[inline]
    pub fn advance(&mut self, local: Now) -> Now {
        self.local = local;
        match self.epoch {
            Some(epoch)
                if epoch.abs_diff(epoch_of(local)) > CLOCK_TOLERANCE_US
                    && !basalt_runtime::canary!(TrustOwnClock) =>
            {
                let wall = Wall(epoch.wrapping_add(micros(local.mono)).max(0).cast_unsigned());
                Now { wall, ..local }
            }
            _ => local,
        }
    }

    /// Returns whether the instance has learned the cluster's time.
    pub fn is_agreed(&self) -> bool {
        self.epoch.is_some()
    }

    /// Returns the microseconds by which the wall clock is ahead of the cluster's time, or 0 if
    /// that is unknown.
    pub fn offset_us(&self) -> i64 {
        self.epoch.map_or(0, |epoch| epoch_of(self.local).wrapping_sub(epoch))
    }

    /// Returns the microseconds since the last jump ahead, if that was a mistake which has been
    /// corrected. Returns `None` otherwise, or if the jump preceded the start of this process.
    pub fn since_wrong_jump_us(&self) -> Option<u64> {
        let at = self.jumped_at.filter(|_| self.is_set_back);
        at.map(|at| self.local.mono.since(at).as_micros() as u64)
    }

    fn set_epoch(&mut self, epoch: i64) {
        match self.epoch.replace(epoch).filter(|old| old.abs_diff(epoch) > CLOCK_TOLERANCE_US) {
            Some(old) if old < epoch => {
                (self.jumped_at, self.is_set_back) = (Some(self.local.mono), false);
            }
            Some(_) => self.is_set_back = true,
            None => {}
        }
    }

    pub fn reading(&self) -> ClockReading {
        let (mono_us, local_epoch) = (micros(self.local.mono), epoch_of(self.local));
        ClockReading { mono_us, local_epoch, cluster_epoch: self.epoch }
    }

    /// Adopts the ring leader's `correction`, unless it was meant for an earlier process, whose
    /// monotonic clock had another origin.
    pub fn correct(&mut self, correction: ClockCorrection) {
        if correction.local_epoch.abs_diff(epoch_of(self.local)) <= JUMP_US {
            self.set_epoch(correction.cluster_epoch);
        }
    }
}

/// The latest reading of one instance, on the ring leader.
#[derive(Clone, Copy, Debug)]
struct Sample {
    reading: ClockReading,
    /// The microseconds by which the instance's monotonic clock is ahead of the leader's.
    mono_offset: i64,
    /// The leader's monotonic time at which the reading arrived.
    arrived_us: i64,
    /// Whether two readings have arrived about as far apart as they were taken. Until then, all of
    /// them may have waited in a queue, so the sample must not move the cluster's time.
    is_confirmed: bool,
}

impl Sample {
    /// Converts an epoch of the instance's monotonic clock to one of the leader's.
    fn to_leader(self, epoch: i64) -> i64 {
        epoch.wrapping_add(self.mono_offset)
    }
}

/// The clocks of all instances, as the ring leader has observed them in its term.
#[derive(Debug, Default)]
pub struct ClockSamples {
    samples: BTreeMap<InstanceId, Sample>,
}

impl ClockSamples {
    /// Records the `reading` of the instance `id`, which has arrived at `now`.
    pub fn record(&mut self, id: InstanceId, reading: ClockReading, now: Mono) {
        let (arrived_us, mut is_confirmed) = (micros(now), false);
        let mut mono_offset = reading.mono_us.wrapping_sub(arrived_us);
        // A delayed report makes the clock seem behind, so the least delayed one counts.
        if let Some(previous) = self.samples.get(&id)
            && previous.reading.local_epoch.abs_diff(reading.local_epoch) <= JUMP_US
        {
            mono_offset = mono_offset.max(previous.mono_offset.wrapping_sub(DRIFT_US));
            let interval_us = reading.mono_us.wrapping_sub(previous.reading.mono_us);
            is_confirmed = previous.is_confirmed
                || interval_us > 0 && arrived_us - previous.arrived_us >= interval_us / 2;
        }
        self.samples.insert(id, Sample { reading, mono_offset, arrived_us, is_confirmed });
    }

    /// Sets the leader's `clock` to the median of the instances that satisfy `is_reporting`,
    /// provided that there are at least `quorum` of them, which must not be 0.
    pub fn agree(
        &self,
        clock: &mut ClusterClock,
        quorum: usize,
        is_reporting: impl Fn(InstanceId) -> bool,
    ) {
        let samples = self.samples.iter().filter(|(id, _)| is_reporting(**id));
        // Until the first agreement, an unconfirmed sample also counts if it is close to the
        // leader's own clock, so that a starting cluster need not wait for confirmations.
        let own = (!clock.is_agreed()).then(|| epoch_of(clock.local));
        let is_usable = |sample: &&Sample| {
            let epoch = sample.to_leader(sample.reading.local_epoch);
            sample.is_confirmed || own.is_some_and(|own| own.abs_diff(epoch) <= CORRECTION_US)
        };
        let samples = samples.map(|(_, sample)| sample).filter(is_usable);
        let mut epochs: Vec<i64> =
            samples.clone().map(|sample| sample.to_leader(sample.reading.local_epoch)).collect();
        if epochs.len() < quorum {
            return;
        }
        epochs.sort_unstable();
        let (earlier, later) = (epochs[(epochs.len() - 1) / 2], epochs[epochs.len() / 2]);
        let mut known =
            samples.filter_map(|sample| Some(sample.to_leader(sample.reading.cluster_epoch?)));
        let previous = clock.epoch.or_else(|| known.next()).unwrap_or(earlier);
        let is_later_closer = later.abs_diff(previous) < earlier.abs_diff(previous);
        clock.set_epoch(if is_later_closer { later } else { earlier });
    }

    /// Returns the correction that the instance `id` needs in order to agree with the leader's
    /// `clock`, if any.
    pub fn correction(&self, id: InstanceId, clock: &ClusterClock) -> Option<ClockCorrection> {
        let Sample { reading, mono_offset, is_confirmed, .. } = self.samples.get(&id)?;
        let cluster_epoch = clock.epoch?.wrapping_sub(*mono_offset);
        // A delayed report makes a correct clock seem behind. Correcting it would move the
        // instance's commit stamps ahead by the delay, so a later report must confirm the reading.
        let behind_us = cluster_epoch.wrapping_sub(reading.local_epoch);
        if !is_confirmed && behind_us > CORRECTION_US.cast_signed() {
            return None;
        }
        let is_wrong = |known: i64| *is_confirmed && known.abs_diff(cluster_epoch) > CORRECTION_US;
        let correction = ClockCorrection { local_epoch: reading.local_epoch, cluster_epoch };
        reading.cluster_epoch.is_none_or(is_wrong).then_some(correction)
    }

    /// Returns the microseconds by which the wall clock of `id` is ahead of the time that the
    /// instance uses, or 0 if that is unknown.
    pub fn offset_us(&self, id: InstanceId) -> i64 {
        let offset =
            |reading: ClockReading| Some(reading.local_epoch.wrapping_sub(reading.cluster_epoch?));
        self.samples.get(&id).and_then(|sample| offset(sample.reading)).unwrap_or(0)
    }
}
