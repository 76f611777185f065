//! The state of memory accounting.

pub mod budgets;

use basalt_runtime::Mono;

use self::budgets::Budgets;

/// An instance's memory budgets and the latest measurement of its memory.
pub struct MemoryState {
    pub budgets: Budgets,
    pub(super) sample: MemorySample,
}

impl MemoryState {
    /// Creates the state of an instance with `limit` bytes of working memory.
    pub fn new(limit: usize) -> MemoryState {
        MemoryState { budgets: Budgets::new(limit), sample: MemorySample::default() }
    }

    /// Returns the bytes that were allocated but not accounted at the latest measurement.
    pub fn uncounted_bytes(&self) -> u64 {
        self.sample.uncounted
    }

    #[cfg(feature = "testing")]
    pub fn set_resident_bytes(&mut self, bytes: u64) {
        self.sample.resident = bytes;
    }
}

/// The latest memory measurement from the host.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemorySample {
    /// The bytes that were allocated but not accounted at the time of the measurement.
    pub(super) uncounted: u64,
    /// The resident set size, in bytes.
    pub(super) resident: u64,
    /// The end of the current period of memory pressure, which a refused allocation starts.
    pub(super) pressure_until: Mono,
}
