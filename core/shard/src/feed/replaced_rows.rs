//! The state of a replica that reads cold rows before it can apply an entry.

use basalt_storage::cold::ColdWait;
use basalt_storage::lsm::Pins;

/// The disk reads for the rows that the next entry replaces, or for a stored entry itself.
#[derive(Debug, Default)]
pub struct ReplacedRowReads {
    /// The reads that have yet to be started.
    pub wanted: Option<ColdWait>,
    /// Whether the entry waits for reads, started or not.
    pub is_waiting: bool,
    /// The blocks that have been read for the entry.
    pub pins: Pins,
    /// Whether to record the entry without the rows that could not be read.
    pub skips_missing: bool,
}
