//! An instance's state of verification.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::TransactionId;
use basalt_runtime::Mono;
use basalt_storage::GcPin;

/// The snapshots that await their second request, and the progress of the scrub.
#[derive(Default)]
pub struct VerifyState {
    pub(super) pins: BTreeMap<TransactionId, Pin>,
    /// The scrub interval in seconds, and the number of such intervals since 1970, at the last
    /// check.
    pub(super) period: Option<(u64, u64)>,
    pub(super) is_scrubbing: bool,
    /// The paths of this instance's WAL segments that verifications could not read.
    pub(super) damaged_segments: BTreeSet<String>,
    /// The number of damaged tables and indexes that the last verification has found, if this
    /// instance ran it.
    pub(super) damaged_relations: u64,
}

impl VerifyState {
    /// Returns the paths of this instance's WAL segments that verifications could not read.
    pub fn damaged_segments(&self) -> &BTreeSet<String> {
        &self.damaged_segments
    }

    /// Returns the number of damaged tables and indexes that the last verification has found, or 0
    /// if another instance ran it.
    pub fn damaged_relations(&self) -> u64 {
        self.damaged_relations
    }

    #[cfg(feature = "testing")]
    pub fn pin_count(&self) -> usize {
        self.pins.len()
    }
}

/// The row versions that a replica keeps between the two steps of a comparison.
pub struct Pin {
    pub(super) versions: GcPin,
    /// The number of bucket ownership changes before the versions were pinned.
    pub(super) bucket_changes: u64,
    pub(super) expires: Mono,
}
