//! The global allocator and its memory statistics.
//!
//! The server uses jemalloc because it returns freed memory to the operating system, has low
//! fragmentation, and reports its allocated bytes, which an instance compares with its `--memory`
//! limit. The storage layer's memory accounting uses jemalloc's size classes.

use std::os::raw::c_char;

use basalt_core::runtime::AllocatorMemory;
use tikv_jemalloc_ctl::{epoch, stats};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Options that jemalloc reads at startup. A background thread returns freed pages to the operating
/// system within about one second.
#[unsafe(export_name = "_rjem_malloc_conf")]
static SETTINGS: Option<&'static c_char> =
    Some(unsafe { &*c"background_thread:true,dirty_decay_ms:1000,muzzy_decay_ms:0".as_ptr() });

/// Returns the bytes currently allocated and resident in this process, according to jemalloc.
pub fn memory_usage() -> AllocatorMemory {
    // Refreshing and reading the statistics fail only if jemalloc was built without them.
    let _ = epoch::advance();
    let bytes = |read: tikv_jemalloc_ctl::Result<usize>| read.map_or(0, |bytes| bytes as u64);
    AllocatorMemory {
        allocated: bytes(stats::allocated::read()),
        resident: bytes(stats::resident::read()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocations_are_reported_and_options_apply() {
        let before = memory_usage();
        let block = vec![1u8; 64 << 20];
        let after = memory_usage();
        // Allow some slack, because concurrent tests may free memory.
        let grown = after.allocated.saturating_sub(before.allocated);
        assert!(grown >= block.len() as u64 / 2, "{before:?} {after:?}");
        assert!(after.resident >= after.allocated);
        assert!(tikv_jemalloc_ctl::background_thread::read().unwrap());
    }
}
