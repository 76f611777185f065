//! What the process holds of the machine's memory, and the share of each of its instances.
//!
//! Only the process as a whole can be measured. Its instances share what it holds in proportion to what each
//! counts, so that one with many rows answers for the allocator's loss on them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use basalt_core::runtime::{HeldMemory, Mono};

/// Between two measurements: a busy instance allocates some megabytes meanwhile.
const PERIOD: Duration = Duration::from_millis(50);

/// Measures the process, for all of its instances.
#[derive(Debug)]
pub struct ProcessMemory {
    measure: fn() -> HeldMemory,
    /// Bytes that the instances count, together, each as of its last measurement.
    counted: AtomicU64,
}

impl ProcessMemory {
    pub fn new(measure: fn() -> HeldMemory) -> Arc<ProcessMemory> {
        Arc::new(ProcessMemory { measure, counted: AtomicU64::new(0) })
    }
}

/// One instance's view of it.
#[derive(Debug)]
pub struct MemoryShare {
    process: Arc<ProcessMemory>,
    /// The part of `process.counted` that is this instance's.
    counted: u64,
    next: Mono,
}

impl MemoryShare {
    pub fn new(process: Arc<ProcessMemory>) -> MemoryShare {
        MemoryShare { process, counted: 0, next: Mono(0) }
    }

    /// The instance's share of what the process holds, if it is time to measure that; `counted` gives the
    /// bytes that the instance counts.
    pub fn measure(&mut self, now: Mono, counted: impl FnOnce() -> u64) -> Option<HeldMemory> {
        if now < self.next {
            return None;
        }
        self.next = now + PERIOD;
        let own = counted().max(1);
        // Sums wrap around alike on both sides.
        let change = own.wrapping_sub(std::mem::replace(&mut self.counted, own));
        let all = self.process.counted.fetch_add(change, Ordering::Relaxed).wrapping_add(change);
        let HeldMemory { allocated, resident } = (self.process.measure)();
        let share =
            |held: u64| (u128::from(held) * u128::from(own) / u128::from(all.max(own))) as u64;
        Some(HeldMemory { allocated: share(allocated), resident: share(resident) })
    }
}

impl Drop for MemoryShare {
    fn drop(&mut self) {
        self.process.counted.fetch_sub(self.counted, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn instances_share_in_proportion_to_what_they_count() {
        let process = ProcessMemory::new(|| HeldMemory { allocated: 1200, resident: 2400 });
        let mut first = MemoryShare::new(process.clone());
        let mut second = MemoryShare::new(process.clone());
        let held = |allocated, resident| Some(HeldMemory { allocated, resident });
        assert_eq!(first.measure(Mono(0), || 300), held(1200, 2400), "alone so far");
        assert_eq!(first.measure(Mono(1), || unreachable!("too early")), None);
        assert_eq!(second.measure(Mono(0), || 100), held(300, 600));
        let later = Mono(0) + PERIOD;
        assert_eq!(first.measure(later, || 300), held(900, 1800));
        assert_eq!(first.measure(later + PERIOD, || 0), held(11, 23), "what it counts has shrunk");
        drop(second);
        assert_eq!(first.measure(later + 2 * PERIOD, || 5), held(1200, 2400));
    }
}
