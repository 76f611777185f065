//! A priority queue of timed events. Events with the same time are returned in insertion order.
//!
//! The binary heap holds only small keys, and the events stay in a slab until they are due. Once
//! both have grown, adding an event does not allocate.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// A heap key that packs, from the most significant bits down, the due time in nanoseconds, the
/// insertion sequence number and the slot index. A single comparison therefore orders two events.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Key(u128);

/// The number of key bits that hold the slot index.
const SLOT_BITS: u32 = 24;
const SLOTS_MAX: u64 = 1 << SLOT_BITS;
const SEQUENCE_MAX: u64 = u64::MAX >> SLOT_BITS;

impl Key {
    fn new(at_ns: u64, sequence: u64, slot: u64) -> Key {
        assert!(slot < SLOTS_MAX && sequence <= SEQUENCE_MAX, "event {sequence} in slot {slot}");
        Key(u128::from(at_ns) << 64 | u128::from(sequence << SLOT_BITS | slot))
    }

    fn at_ns(self) -> u64 {
        (self.0 >> 64) as u64
    }

    fn slot(self) -> usize {
        (self.0 as u64 % SLOTS_MAX) as usize
    }
}

/// A queue of future events. The times returned by [`Queue::pop`] never decrease.
pub struct Queue<T> {
    heap: BinaryHeap<Reverse<Key>>,
    slots: Vec<Option<T>>,
    /// The indexes of the empty slots.
    free: Vec<u32>,
    next_sequence: u64,
    last_ns: u64,
}

impl<T> Default for Queue<T> {
    fn default() -> Queue<T> {
        Queue {
            heap: BinaryHeap::new(),
            slots: Vec::new(),
            free: Vec::new(),
            next_sequence: 0,
            last_ns: 0,
        }
    }
}

impl<T> Queue<T> {
    /// Adds an event that is due at `at_ns`. A time in the past is treated as the current time.
    pub fn push(&mut self, at_ns: u64, item: T) {
        let at_ns = at_ns.max(self.last_ns);
        let slot = match self.free.pop() {
            Some(slot) => {
                self.slots[slot as usize] = Some(item);
                u64::from(slot)
            }
            None => {
                self.slots.push(Some(item));
                self.slots.len() as u64 - 1
            }
        };
        self.heap.push(Reverse(Key::new(at_ns, self.next_sequence, slot)));
        self.next_sequence += 1;
    }

    /// Returns the time of the earliest event.
    pub fn next_ns(&self) -> Option<u64> {
        self.heap.peek().map(|Reverse(key)| key.at_ns())
    }

    /// Removes the earliest event and returns it with its time in nanoseconds.
    pub fn pop(&mut self) -> Option<(u64, T)> {
        let Reverse(key) = self.heap.pop()?;
        let (at_ns, slot) = (key.at_ns(), key.slot());
        assert!(at_ns >= self.last_ns, "time went back: {at_ns} < {}", self.last_ns);
        self.last_ns = at_ns;
        self.free.push(slot as u32);
        let item = self.slots[slot].take().expect("every key has an occupied slot");
        Some((at_ns, item))
    }
}
