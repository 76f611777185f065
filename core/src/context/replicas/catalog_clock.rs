//! Detection of a local catalog that is older than the catalog of another instance.

use basalt_base::CatalogVersion;

/// The highest catalog version that other instances have reported.
///
/// This is a logical clock (Lamport, 1978). Every request and response carries the highest version
/// that its sender knows of. An instance that learns of a row or a commit thus also learns of the
/// schema changes that precede it, even if its own replica of the ring has yet to receive them.
#[derive(Clone, Copy, Default, Debug)]
pub struct CatalogClock {
    reported: CatalogVersion,
    /// The highest reported version that the ring turned out not to have. A recovery from the loss
    /// of a quorum can discard versions, and other instances may still report them.
    lost: CatalogVersion,
}

impl CatalogClock {
    /// Returns the highest version that has been reported and is not known to be lost.
    pub fn reported(&self) -> CatalogVersion {
        self.reported
    }

    /// Records the `version` in a message.
    pub fn observe(&mut self, version: CatalogVersion) {
        if version > self.lost {
            self.reported = self.reported.max(version);
        }
    }

    /// Records that the ring leader does not have the reported `version`.
    pub fn discard(&mut self, version: CatalogVersion) {
        self.lost = self.lost.max(version);
        if self.reported <= self.lost {
            self.reported = CatalogVersion(0);
        }
    }
}
