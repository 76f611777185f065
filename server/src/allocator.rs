//! The global allocator and its memory statistics.
//!
//! The server uses jemalloc because it returns freed memory to the operating system, has low
//! fragmentation, and reports its allocated bytes, which an instance compares with its `--memory`
//! limit. The storage layer's memory accounting uses jemalloc's size classes.
//!
//! A page fault costs many times as much as filling the page. [`Allocator`] avoids two sources of
//! them, and one slow path:
//!
//! - jemalloc moves a growing block by copying it to new pages, so a vector that grows past 64 MiB
//!   would stall its instance for 100 ms. Huge blocks therefore have mappings of their own, which
//!   the kernel moves without copying.
//! - jemalloc clears a reused block of 16 KiB or more by returning its pages to the operating
//!   system. Buffers for disk reads and compression are such blocks, so we write the zeros.
//! - jemalloc first tries to resize a block in place, which fails for a growing vector and costs
//!   more than copying a small one.
//!
//! Returning pages to the operating system is slow too. An instance would
//! stall whenever a large session ended, so a separate thread, the *reclaimer*, makes those calls.

#![allow(unsafe_code, reason = "an allocator manages raw memory")]

use std::alloc::{GlobalAlloc, Layout};
use std::os::raw::c_char;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicPtr, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::thread::Thread;
use std::time::Duration;

use basalt_core::runtime::AllocatorMemory;
use tikv_jemalloc_ctl::{epoch, stats};
use tikv_jemallocator::Jemalloc;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// The size from which a block has its own mapping, whose pages are not reused. The objects of a
/// backup are smaller.
const HUGE_BYTES: usize = 24 << 20;
/// The size up to which a block is always resized by copying it.
const COPIED_BYTES_MAX: usize = 2_048;
/// The alignment that every mapping has.
const PAGE_BYTES_MIN: usize = 4 << 10;

/// The total size of all huge blocks.
static MAPPED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The allocator that maps huge blocks, and leaves all others to jemalloc.
struct Allocator;

#[inline(always)]
fn is_huge(layout: Layout) -> bool {
    layout.size() >= HUGE_BYTES && layout.align() <= PAGE_BYTES_MIN
}

/// Returns a new mapping of `bytes`, which contains zeros, or null.
#[cold]
fn map(bytes: usize) -> *mut u8 {
    let access = libc::PROT_READ | libc::PROT_WRITE;
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
    // SAFETY: The kernel chooses an unused address.
    let block = unsafe { libc::mmap(std::ptr::null_mut(), bytes, access, flags, -1, 0) };
    if block == libc::MAP_FAILED {
        return std::ptr::null_mut();
    }
    MAPPED_BYTES.fetch_add(bytes, Ordering::Relaxed);
    block.cast()
}

// SAFETY: The layout of a block determines whether it is a mapping, and callers pass the layout
// with which the block was allocated.
unsafe impl GlobalAlloc for Allocator {
    #[inline(always)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if is_huge(layout) { map(layout.size()) } else { unsafe { Jemalloc.alloc(layout) } }
    }

    #[inline(always)]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let block = unsafe { self.alloc(layout) };
        if !block.is_null() && !is_huge(layout) {
            unsafe { block.write_bytes(0, layout.size()) };
        }
        block
    }

    #[inline(always)]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if !is_huge(layout) {
            return unsafe { Jemalloc.dealloc(block, layout) };
        }
        unsafe { free_mapping(block, layout.size()) }
    }

    #[inline(always)]
    unsafe fn realloc(&self, block: *mut u8, old: Layout, bytes: usize) -> *mut u8 {
        let new = unsafe { Layout::from_size_align_unchecked(bytes, old.align()) };
        match (is_huge(old), is_huge(new)) {
            (true, true) => unsafe { remap(block, old.size(), bytes) },
            (false, false) if bytes > COPIED_BYTES_MAX => unsafe {
                Jemalloc.realloc(block, old, bytes)
            },
            _ => unsafe {
                let moved = self.alloc(new);
                if !moved.is_null() {
                    block.copy_to_nonoverlapping(moved, old.size().min(bytes));
                    self.dealloc(block, old);
                }
                moved
            },
        }
    }
}

/// Resizes a mapping, and returns its new address or null.
///
/// # Safety
/// `block` must be a mapping of `old_bytes`, and is invalid after a success.
#[cold]
unsafe fn remap(block: *mut u8, old_bytes: usize, bytes: usize) -> *mut u8 {
    let moved = unsafe { libc::mremap(block.cast(), old_bytes, bytes, libc::MREMAP_MAYMOVE) };
    if moved == libc::MAP_FAILED {
        return std::ptr::null_mut();
    }
    MAPPED_BYTES.fetch_add(bytes.wrapping_sub(old_bytes), Ordering::Relaxed);
    moved.cast()
}

/// Options that jemalloc reads at startup. A background thread returns freed pages to the operating
/// system within about one second. Without `oversize_threshold:0`, it would return blocks of 8 MiB
/// at once.
#[unsafe(export_name = "_rjem_malloc_conf")]
static SETTINGS: Option<&'static c_char> = Some(unsafe {
    &*c"background_thread:true,dirty_decay_ms:1000,muzzy_decay_ms:0,oversize_threshold:0".as_ptr()
});

/// The distance from the memory limit, in bytes, within which freed pages are not kept for reuse.
/// A bulk write frees tens of megabytes between two measurements.
const HEADROOM_BYTES: u64 = 64 << 20;
/// How often freed pages are returned near the limit, and how many times after each measurement.
const PURGE_INTERVAL: Duration = Duration::from_millis(5);
const PURGES_PER_MEASUREMENT: u32 = 12;

/// The sum of the memory limits of all instances, in bytes.
static LIMIT: AtomicU64 = AtomicU64::new(0);
/// The thread that returns memory to the operating system, once an instance has started.
static RECLAIMER: OnceLock<Option<Thread>> = OnceLock::new();
/// The number of further times that the reclaimer returns jemalloc's freed pages.
static PURGES_LEFT: AtomicU32 = AtomicU32::new(0);
/// The list of the huge blocks that have been freed but are still mapped, and their total size.
static FREED: AtomicPtr<FreedBlock> = AtomicPtr::new(std::ptr::null_mut());
static FREED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The first bytes of a block in [`FREED`].
struct FreedBlock {
    next: *mut FreedBlock,
    bytes: usize,
}

/// Frees a huge block. The reclaimer unmaps it, if there is one.
///
/// # Safety
/// `block` must be a mapping of `bytes` that is not used again.
#[cold]
unsafe fn free_mapping(block: *mut u8, bytes: usize) {
    MAPPED_BYTES.fetch_sub(bytes, Ordering::Relaxed);
    FREED_BYTES.fetch_add(bytes, Ordering::Relaxed);
    let block = block.cast::<FreedBlock>();
    let _ = FREED.try_update(Ordering::Release, Ordering::Relaxed, |next| {
        unsafe { block.write(FreedBlock { next, bytes }) };
        Some(block)
    });
    match RECLAIMER.get() {
        Some(Some(reclaimer)) => reclaimer.unpark(),
        _ => unmap_freed(),
    }
}

fn unmap_freed() {
    let mut block = FREED.swap(std::ptr::null_mut(), Ordering::Acquire);
    while !block.is_null() {
        // SAFETY: The swap has made this thread the only owner of the listed mappings.
        let FreedBlock { next, bytes } = unsafe { block.read() };
        // The call fails only at the kernel's limit of mappings, and the block then stays counted.
        if unsafe { libc::munmap(block.cast(), bytes) } == 0 {
            FREED_BYTES.fetch_sub(bytes, Ordering::Relaxed);
        }
        block = next;
    }
}

/// Runs the reclaimer.
fn reclaim() {
    loop {
        unmap_freed();
        let take = |left: u32| left.checked_sub(1);
        if PURGES_LEFT.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_err() {
            std::thread::park();
            continue;
        }
        // The index 4096 is `MALLCTL_ARENAS_ALL`.
        let (name, none) = (c"arena.4096.purge".as_ptr(), std::ptr::null_mut());
        // SAFETY: This command has neither input nor output.
        unsafe { tikv_jemalloc_sys::mallctl(name, none, none.cast(), none, 0) };
        std::thread::park_timeout(PURGE_INTERVAL);
    }
}

/// Adds the memory limit of a new instance, in bytes, to that of the process. The first call starts
/// the reclaimer, so it must come from a thread that is not pinned to a core.
pub fn raise_limit(bytes: u64) {
    let raised = |limit: u64| Some(limit.saturating_add(bytes));
    let _ = LIMIT.try_update(Ordering::Relaxed, Ordering::Relaxed, raised);
    RECLAIMER.get_or_init(|| {
        let spawned = std::thread::Builder::new().name("basalt-reclaim".into()).spawn(reclaim);
        spawned.ok().map(|handle| handle.thread().clone())
    });
}

/// Returns the process's memory use, and keeps freed pages from taking it beyond its limit.
pub fn measure() -> AllocatorMemory {
    let usage = memory_usage();
    if usage.resident + HEADROOM_BYTES > LIMIT.load(Ordering::Relaxed)
        && let Some(Some(reclaimer)) = RECLAIMER.get()
    {
        PURGES_LEFT.store(PURGES_PER_MEASUREMENT, Ordering::Relaxed);
        reclaimer.unpark();
    }
    usage
}

/// Returns the bytes currently allocated and resident in this process.
fn memory_usage() -> AllocatorMemory {
    // Refreshing and reading the statistics fail only if jemalloc was built without them.
    let _ = epoch::advance();
    let mapped = MAPPED_BYTES.load(Ordering::Relaxed);
    let bytes = |read: tikv_jemalloc_ctl::Result<usize>| (read.unwrap_or(0) + mapped) as u64;
    AllocatorMemory {
        allocated: bytes(stats::allocated::read()),
        resident: bytes(stats::resident::read()) + FREED_BYTES.load(Ordering::Relaxed) as u64,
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

        for bytes in [256 << 10, 20 << 20] {
            let (faults, pages) = (faults_of_buffers(bytes), bytes as i64 / 4_096);
            assert!(faults <= 4 * pages, "{faults} page faults for buffers of {pages} pages");
        }

        // Near the limit, freed blocks do not stay resident, and another thread returns them.
        raise_limit(1);
        let blocks = vec![vec![1u8; 1 << 20]; 256];
        let resident = memory_usage().resident;
        drop(blocks);
        assert!(memory_usage().resident > resident - (128 << 20), "the pages were purged inline");
        drop(block);
        let is_returned = |_| {
            std::thread::sleep(PURGE_INTERVAL);
            measure().resident < resident - (256 << 20) && FREED_BYTES.load(Ordering::Relaxed) == 0
        };
        assert!((0..2_000).any(is_returned));

        // These checks follow in the same test, because their blocks would disturb the statistics.
        huge_blocks_grow_without_page_faults();
    }

    /// Returns the number of minor page faults of this thread.
    fn page_faults() -> i64 {
        let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
        let (_, fields) = stat.rsplit_once(") ").unwrap();
        fields.split(' ').nth(7).unwrap().parse().unwrap()
    }

    /// Returns the page faults that it takes to allocate and fill a zeroed buffer eight times.
    fn faults_of_buffers(bytes: usize) -> i64 {
        let before = page_faults();
        for _ in 0..8 {
            let mut buffer = std::hint::black_box(vec![0u8; bytes]);
            assert!(buffer.iter().step_by(4_096).all(|byte| *byte == 0));
            buffer.fill(1);
        }
        page_faults() - before
    }

    fn huge_blocks_grow_without_page_faults() {
        let mut block = vec![7u8; HUGE_BYTES / 2];
        block.resize(2 * HUGE_BYTES, 8);
        // A neighbor keeps the block from growing in place.
        let neighbor = vec![0u8; HUGE_BYTES];
        let before = page_faults();
        block.reserve_exact(4 * HUGE_BYTES);
        assert!(page_faults() - before < 100, "{} faults", page_faults() - before);
        assert_eq!([block[0], block[2 * HUGE_BYTES - 1], neighbor[HUGE_BYTES - 1]], [7, 8, 0]);
        block.truncate(HUGE_BYTES / 2 + 1);
        block.shrink_to_fit();
        assert_eq!(block[HUGE_BYTES / 2 - 1..], [7, 8]);
    }
}
