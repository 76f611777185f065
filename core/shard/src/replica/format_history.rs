//! The format of a replica set at each index of its log.

use basalt_base::LogIndex;
use basalt_base::format::FormatVersion;

/// The formats that the log has switched to. Each is paired with the index of its entry, or with 0
/// if it comes from a snapshot, and both ascend.
#[derive(Debug)]
pub(super) struct FormatHistory(Vec<(LogIndex, FormatVersion)>);

impl FormatHistory {
    pub(super) fn new(format: FormatVersion) -> FormatHistory {
        FormatHistory(vec![(LogIndex(0), format)])
    }

    pub(super) fn switch(&mut self, index: LogIndex, format: FormatVersion) {
        assert!(format > self.at(index), "entry {index} returns to format {format}");
        self.0.push((index, format));
    }

    /// Forgets the switches by entries after `index`, which are rolled back.
    pub(super) fn undo_above(&mut self, index: LogIndex) {
        self.0.retain(|(at, _)| *at <= index);
    }

    pub(super) fn at(&self, index: LogIndex) -> FormatVersion {
        self.0.iter().rfind(|(at, _)| *at <= index).map_or(FormatVersion::BASE, |last| last.1)
    }
}
