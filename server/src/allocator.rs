//! The process's allocator, and what it tells.
//!
//! jemalloc gives freed memory back to the system by itself, loses little between blocks of different sizes, and
//! knows how much it has handed out: an instance holds its `--memory` against that.
//! [`basalt_core::storage::memory`] counts in its size classes.

use std::os::raw::c_char;

use basalt_core::runtime::HeldMemory;
use tikv_jemalloc_ctl::{epoch, stats};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Read by jemalloc when the process starts. Freed pages go back within a second, by a thread of its own.
#[unsafe(export_name = "_rjem_malloc_conf")]
static SETTINGS: Option<&'static c_char> =
    Some(unsafe { &*c"background_thread:true,dirty_decay_ms:1000,muzzy_decay_ms:0".as_ptr() });

/// What the process holds now.
pub fn held() -> HeldMemory {
    // Both fail only where statistics are not compiled in.
    let _ = epoch::advance();
    let bytes = |read: tikv_jemalloc_ctl::Result<usize>| read.map_or(0, |bytes| bytes as u64);
    HeldMemory {
        allocated: bytes(stats::allocated::read()),
        resident: bytes(stats::resident::read()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_allocated_is_told_and_the_settings_are_in_force() {
        let before = held();
        let block = vec![1u8; 64 << 20];
        let after = held();
        // Other tests free memory meanwhile.
        let grown = after.allocated.saturating_sub(before.allocated);
        assert!(grown >= block.len() as u64 / 2, "{before:?} {after:?}");
        assert!(after.resident >= after.allocated);
        assert!(tikv_jemalloc_ctl::background_thread::read().unwrap());
    }
}
