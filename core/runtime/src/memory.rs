//! Memory accounting and admission control for writes.
//!
//! Sizes are rounded to the size classes of jemalloc, the server's allocator. A leader rejects
//! growth at 85% of the memory limit but admits deletes up to 95%, so that a full table can still
//! be emptied. Entries that are already in the log are always applied.

use basalt_base::{SqlError, SqlResult, SqlState, wire_struct};

/// Returns the bytes that jemalloc allocates for a request of `len` bytes. Its size classes are 8,
/// multiples of 16 up to 128, and then four classes per power of two.
#[inline]
pub const fn allocation_bytes(len: usize) -> u64 {
    let len = len as u64;
    // The distance between classes is a power of two, so a mask rounds up without a division.
    let distance = match len {
        0..=8 => 8,
        9..=128 => 16,
        _ => 1 << ((len - 1).ilog2() - 2),
    };
    (len + distance - 1) & !(distance - 1)
}

/// The purpose of a memory request, which determines its admission threshold.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemoryDemand {
    Growth,
    /// Short-lived memory: tombstones awaiting garbage collection, and the working memory of a
    /// statement.
    Delete,
}

impl MemoryDemand {
    /// Returns the percentage of the memory limit up to which this demand is admitted.
    fn percent(self) -> u64 {
        match self {
            MemoryDemand::Growth => 85,
            MemoryDemand::Delete => 95,
        }
    }

    /// Returns the text that ends the detail of an out-of-memory error (53200) and names this
    /// demand's admission threshold. The simulator's clients see only protocol messages, and match
    /// this text to tell which threshold was exceeded.
    pub fn detail_suffix(self) -> String {
        format!("more would exceed {}% of the limit.", self.percent())
    }
}

/// An instance is nearly full when its room for growth is below 1/64 of its memory limit.
const NEARLY_FULL_DIVISOR: u64 = 64;

/// A request for additional memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MemoryRequest {
    pub bytes: u64,
    pub demand: MemoryDemand,
}

impl MemoryRequest {
    /// Combines two memory requests by adding their bytes. The result's demand is
    /// [`MemoryDemand::Growth`] if that of either request is.
    #[inline]
    pub fn plus(self, other: MemoryRequest) -> MemoryRequest {
        let grows = self.demand == MemoryDemand::Growth || other.demand == MemoryDemand::Growth;
        let demand = if grows { MemoryDemand::Growth } else { MemoryDemand::Delete };
        MemoryRequest { bytes: self.bytes + other.bytes, demand }
    }
}

/// The memory usage of an instance, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MemoryUse {
    pub limit: u64,
    /// The memory that the instance accounts for: rows, logs and statements.
    pub counted: u64,
    /// The bytes allocated, including memory that the instance does not account for. Never less
    /// than `counted`.
    pub held: u64,
    /// The resident set size, or 0 if it is not measured.
    pub resident: u64,
}

wire_struct!(MemoryUse { limit, counted, held, resident });

impl MemoryUse {
    /// Checks whether the requested memory may be allocated, and fails with SQLSTATE `53200` if
    /// not. Only leaders perform this check.
    pub fn admit(self, MemoryRequest { bytes: extra, demand }: MemoryRequest) -> SqlResult<()> {
        let MemoryUse { limit, held, resident, .. } = self;
        let fragmented = resident > limit && demand == MemoryDemand::Growth;
        if extra <= self.available(demand) && !fragmented {
            return Ok(());
        }
        crate::sometimes!("memory: request rejected by the leader");
        let detail = if fragmented {
            format!("The process takes {resident} of {limit} bytes, and {held} are in use.")
        } else {
            format!("{held} of {limit} bytes are in use, and {extra} {}", demand.detail_suffix())
        };
        Err(SqlError::new(SqlState::OutOfMemory, "out of memory")
            .with_detail(detail)
            .with_hint("Delete rows, or start the instances with more --memory."))
    }

    /// Returns whether an incoming bucket migration could run out of memory, although small writes
    /// may still fit.
    #[inline]
    pub fn is_nearly_full(self) -> bool {
        let MemoryUse { limit, resident, .. } = self;
        limit > 0
            && (self.available(MemoryDemand::Growth) < limit / NEARLY_FULL_DIVISOR
                || resident > limit)
    }

    /// Returns the bytes that may still be allocated for `demand`.
    #[inline]
    pub fn available(self, demand: MemoryDemand) -> u64 {
        let allowed = u128::from(self.limit) * u128::from(demand.percent()) / 100;
        (allowed as u64).saturating_sub(self.held)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_counted_in_size_classes() {
        let classes = [0, 1, 9, 17, 128, 129, 161, 257, 456, 513, 20_000].map(allocation_bytes);
        assert_eq!(classes, [0, 8, 16, 32, 128, 160, 192, 320, 512, 640, 20_480]);
    }

    fn wanted(bytes: u64, demand: MemoryDemand) -> MemoryRequest {
        MemoryRequest { bytes, demand }
    }

    #[test]
    fn growth_stops_at_85_percent_and_deletes_at_95() {
        let held = |held| MemoryUse { limit: 1000, held, ..MemoryUse::default() };
        assert!(held(800).admit(wanted(50, MemoryDemand::Growth)).is_ok());
        let refused = held(800).admit(wanted(51, MemoryDemand::Growth)).unwrap_err();
        assert_eq!(refused.state, SqlState::OutOfMemory);
        assert!(held(900).admit(wanted(50, MemoryDemand::Delete)).is_ok());
        assert!(held(900).admit(wanted(51, MemoryDemand::Delete)).is_err());
        assert!(held(u64::MAX).admit(wanted(1, MemoryDemand::Growth)).is_err());
    }

    #[test]
    fn fragmented_process_admits_only_deletes() {
        let full = MemoryUse { limit: 1000, counted: 300, held: 400, resident: 1001 };
        let refused = full.admit(wanted(1, MemoryDemand::Growth)).unwrap_err();
        assert!(refused.fields.detail.unwrap().contains("1001 of 1000 bytes, and 400 are in use"));
        assert!(full.admit(wanted(1, MemoryDemand::Delete)).is_ok());
        assert!(
            MemoryUse { resident: 1000, ..full }.admit(wanted(1, MemoryDemand::Growth)).is_ok()
        );
    }
}
