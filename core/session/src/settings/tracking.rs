//! The settings of statement statistics and of the slow statement log.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use basalt_cluster::parameters::LOG_MIN_DURATION;

use super::Settings;
use super::definitions::{TRACK, TRACK_UTILITY, position};

/// The cluster's current value of `log_min_duration_statement` in milliseconds, which applies to
/// every session that has not set its own. A negative value disables the log.
pub type ClusterLogThreshold = Rc<Cell<i64>>;

/// The settings that determine how a session's statements are recorded.
#[derive(Clone, Debug)]
pub struct TrackingSettings {
    pub tracks_queries: bool,
    pub tracks_utilities: bool,
    /// The session's own `log_min_duration_statement`, if it has one.
    own_threshold_ms: Option<i64>,
    cluster_threshold_ms: Option<ClusterLogThreshold>,
}

impl TrackingSettings {
    pub(super) const DEFAULT: TrackingSettings = TrackingSettings {
        tracks_queries: true,
        tracks_utilities: true,
        own_threshold_ms: None,
        cluster_threshold_ms: None,
    };

    /// Returns the effective value of `log_min_duration_statement`.
    #[inline]
    pub(super) fn threshold_ms(&self) -> i64 {
        let cluster = || self.cluster_threshold_ms.as_ref().map_or(-1, |shared| shared.get());
        self.own_threshold_ms.unwrap_or_else(cluster)
    }
}

impl Settings {
    /// Makes `threshold` the default of `log_min_duration_statement`.
    pub fn follow_log_threshold(&mut self, threshold: ClusterLogThreshold) {
        self.tracking.cluster_threshold_ms = Some(threshold);
    }

    #[inline]
    pub fn tracking(&self) -> &TrackingSettings {
        &self.tracking
    }

    /// Returns the duration from which a statement is logged, or `None` if none is.
    #[inline]
    pub fn log_threshold(&self) -> Option<Duration> {
        u64::try_from(self.tracking.threshold_ms()).ok().map(Duration::from_millis)
    }

    pub(super) fn refresh_tracking(&mut self) {
        // Every transaction block refreshes the settings, so avoid searching for them each time.
        static POSITIONS: std::sync::LazyLock<[usize; 3]> =
            std::sync::LazyLock::new(|| [TRACK, TRACK_UTILITY, LOG_MIN_DURATION].map(position));
        let [track, utility, threshold] = POSITIONS
            .map(|at| self.overrides.current.builtin.get(&at).or_else(|| self.startup.get(&at)));
        self.tracking.tracks_queries = track.is_none_or(|value| value != "none");
        self.tracking.tracks_utilities =
            self.tracking.tracks_queries && utility.is_none_or(|value| value == "on");
        self.tracking.own_threshold_ms = threshold.and_then(|value| value.parse().ok());
    }
}
