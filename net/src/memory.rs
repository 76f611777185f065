//! Measures the memory of the process and apportions it among its instances.
//!
//! Only the process as a whole can be measured. Each instance is charged a share in proportion to
//! the bytes that it accounts for, so an instance with many rows also bears their allocator
//! overhead.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use basalt_core::runtime::{AllocatorMemory, Mono};

/// The interval between measurements. A busy instance can allocate a few megabytes in this time.
const MEASURE_INTERVAL: Duration = Duration::from_millis(50);

/// The memory measurement shared by all instances of the process.
#[derive(Debug)]
pub struct ProcessMemory {
    measure: fn() -> AllocatorMemory,
    /// The sum of the bytes that each instance accounted for at its last measurement.
    counted: AtomicU64,
}

impl ProcessMemory {
    pub fn new(measure: fn() -> AllocatorMemory) -> Arc<ProcessMemory> {
        Arc::new(ProcessMemory { measure, counted: AtomicU64::new(0) })
    }
}

/// One instance's share of the process's memory.
#[derive(Debug)]
pub struct MemoryShare {
    process: Arc<ProcessMemory>,
    /// The bytes that this instance accounted for at its last measurement, which are included in
    /// the process-wide total.
    counted: u64,
    next: Mono,
}

impl MemoryShare {
    pub fn new(process: Arc<ProcessMemory>) -> MemoryShare {
        MemoryShare { process, counted: 0, next: Mono(0) }
    }

    /// Returns the instance's share of the process's memory, or `None` if no measurement is due.
    /// `counted` returns the bytes that the instance accounts for.
    pub fn measure(&mut self, now: Mono, counted: impl FnOnce() -> u64) -> Option<AllocatorMemory> {
        if now < self.next {
            return None;
        }
        self.next = now + MEASURE_INTERVAL;
        let own = counted().max(1);
        // Wrapping arithmetic makes the delta correct even if it is negative.
        let change = own.wrapping_sub(std::mem::replace(&mut self.counted, own));
        let all = self.process.counted.fetch_add(change, Ordering::Relaxed).wrapping_add(change);
        let AllocatorMemory { allocated, resident } = (self.process.measure)();
        let share =
            |held: u64| (u128::from(held) * u128::from(own) / u128::from(all.max(own))) as u64;
        Some(AllocatorMemory { allocated: share(allocated), resident: share(resident) })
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
    fn shares_are_proportional_to_counted_bytes() {
        let process = ProcessMemory::new(|| AllocatorMemory { allocated: 1200, resident: 2400 });
        let mut first = MemoryShare::new(process.clone());
        let mut second = MemoryShare::new(process.clone());
        let held = |allocated, resident| Some(AllocatorMemory { allocated, resident });
        assert_eq!(
            first.measure(Mono(0), || 300),
            held(1200, 2400),
            "the only instance gets everything"
        );
        assert_eq!(first.measure(Mono(1), || unreachable!("too early")), None);
        assert_eq!(second.measure(Mono(0), || 100), held(300, 600));
        let later = Mono(0) + MEASURE_INTERVAL;
        assert_eq!(first.measure(later, || 300), held(900, 1800));
        assert_eq!(
            first.measure(later + MEASURE_INTERVAL, || 0),
            held(11, 23),
            "the share must shrink with the counted bytes"
        );
        drop(second);
        assert_eq!(first.measure(later + 2 * MEASURE_INTERVAL, || 5), held(1200, 2400));
    }
}
