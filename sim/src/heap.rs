//! The simulator's allocator, which measures the memory that a turn allocates.
//!
//! The measurement includes caches that outlive a run, so only checks may depend on it.

#![allow(unsafe_code, reason = "allocations are counted")]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;

use mimalloc::MiMalloc;

thread_local! {
    /// The bytes that were allocated since the last [`start`], less those that were freed.
    static GROWTH: Cell<isize> = const { Cell::new(0) };
}

/// An allocator that counts the bytes of each thread. Simulations allocate many small objects, so
/// it uses mimalloc, which increases throughput by about 10%.
pub struct CountingAllocator;

#[inline]
fn count(allocated: usize, freed: usize) {
    GROWTH.set(GROWTH.get().wrapping_add_unsigned(allocated).wrapping_sub_unsigned(freed));
}

// SAFETY: All calls are passed on unchanged.
unsafe impl GlobalAlloc for CountingAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size(), 0);
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size(), 0);
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn realloc(&self, address: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size, layout.size());
        unsafe { MiMalloc.realloc(address, layout, size) }
    }

    #[inline]
    unsafe fn dealloc(&self, address: *mut u8, layout: Layout) {
        count(0, layout.size());
        unsafe { MiMalloc.dealloc(address, layout) }
    }
}

/// Starts a measurement on this thread.
pub fn start() {
    GROWTH.set(0);
}

/// Returns the bytes by which the thread's heap has grown since [`start`]. That is 0 unless
/// [`CountingAllocator`] is the global allocator.
pub fn growth() -> u64 {
    GROWTH.get().try_into().unwrap_or(0)
}
