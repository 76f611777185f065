//! A double-ended queue that grows without moving its items.
//!
//! A full `VecDeque` copies all its items to grow, which stalls the event loop for 20 ms at a
//! million keys. This queue is a list of segments and grows by adding one:
//!
//! ```text
//!   pop_front ◄── [· · 3 4 5] [6 7 8 9 10] [11 12 · · ·] ◄── push_back
//! ```
//!
//! No segment is empty, except that the last remaining one is kept for reuse.

use std::collections::VecDeque;

/// The number of items in a full segment.
const SEGMENT_ITEMS: usize = 1 << 10;

#[derive(Clone, Debug)]
pub struct SegmentedQueue<T> {
    segments: VecDeque<VecDeque<T>>,
    len: usize,
}

impl<T> Default for SegmentedQueue<T> {
    fn default() -> SegmentedQueue<T> {
        SegmentedQueue { segments: VecDeque::new(), len: 0 }
    }
}

impl<T> SegmentedQueue<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn front(&self) -> Option<&T> {
        self.segments.front()?.front()
    }

    pub fn back(&self) -> Option<&T> {
        self.segments.back()?.back()
    }

    /// Returns the items from front to back.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &T> {
        self.segments.iter().flatten()
    }

    #[inline(always)]
    pub fn push_back(&mut self, item: T) {
        match self.segments.back_mut() {
            Some(last) if last.len() < SEGMENT_ITEMS => last.push_back(item),
            last => {
                // A queue that has filled one segment is likely to fill the next.
                let capacity = if last.is_some() { SEGMENT_ITEMS } else { 1 };
                let mut segment = VecDeque::with_capacity(capacity);
                segment.push_back(item);
                self.segments.push_back(segment);
            }
        }
        self.len += 1;
    }

    #[inline(always)]
    pub fn pop_front(&mut self) -> Option<T> {
        let first = self.segments.front_mut()?;
        let item = first.pop_front()?;
        if first.is_empty() && self.segments.len() > 1 {
            self.segments.pop_front();
        }
        self.len -= 1;
        Some(item)
    }

    pub fn pop_back(&mut self) -> Option<T> {
        let last = self.segments.back_mut()?;
        let item = last.pop_back()?;
        if last.is_empty() && self.segments.len() > 1 {
            self.segments.pop_back();
        }
        self.len -= 1;
        Some(item)
    }

    /// Returns the number of items that satisfy `precedes`. These items must form a prefix of the
    /// queue.
    pub fn partition_point(&self, precedes: impl Fn(&T) -> bool) -> usize {
        let (segment, at) = self.locate(precedes);
        self.segments.iter().take(segment).map(VecDeque::len).sum::<usize>() + at
    }

    /// Inserts an item at the [`SegmentedQueue::partition_point`] of `precedes`.
    pub fn insert_sorted(&mut self, item: T, precedes: impl Fn(&T) -> bool) {
        let (segment, at) = self.locate(precedes);
        let Some(items) = self.segments.get_mut(segment) else { return self.push_back(item) };
        items.insert(at, item);
        self.len += 1;
        if items.len() > 2 * SEGMENT_ITEMS {
            let half = items.split_off(SEGMENT_ITEMS);
            self.segments.insert(segment + 1, half);
        }
    }

    /// Returns the segment and offset of the first item that does not satisfy `precedes`.
    fn locate(&self, precedes: impl Fn(&T) -> bool) -> (usize, usize) {
        let precedes = &precedes;
        let segment = self.segments.partition_point(|items| items.back().is_some_and(precedes));
        let at = self.segments.get(segment).map_or(0, |items| items.partition_point(precedes));
        (segment, at)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Step {
        Push(usize),
        PopFront(usize),
        PopBack(usize),
        Insert(u32, usize),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            (1..3000_usize).prop_map(Step::Push),
            (1..3000_usize).prop_map(Step::PopFront),
            (1..2000_usize).prop_map(Step::PopBack),
            (any::<u32>(), 1..1500_usize).prop_map(|(at, times)| Step::Insert(at, times)),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn matches_vec_deque_model(steps in prop::collection::vec(step(), 1..30)) {
            let (mut queue, mut model) = (SegmentedQueue::default(), VecDeque::new());
            let mut next = 0;
            for step in steps {
                match step {
                    Step::Push(times) => for _ in 0..times {
                        next += 1;
                        queue.push_back(next);
                        model.push_back(next);
                    },
                    Step::PopFront(times) => for _ in 0..times {
                        prop_assert_eq!(queue.pop_front(), model.pop_front());
                    },
                    Step::PopBack(times) => for _ in 0..times {
                        prop_assert_eq!(queue.pop_back(), model.pop_back());
                    },
                    Step::Insert(item, times) => for _ in 0..times {
                        let item = item % (next + 1);
                        queue.insert_sorted(item, |other| *other < item);
                        model.insert(model.partition_point(|other| *other < item), item);
                    },
                }
                prop_assert!(queue.iter().eq(&model));
                prop_assert!(queue.iter().rev().eq(model.iter().rev()));
                prop_assert_eq!((queue.len(), queue.is_empty()), (model.len(), model.is_empty()));
                prop_assert_eq!((queue.front(), queue.back()), (model.front(), model.back()));
                let half = next / 2;
                let before = model.partition_point(|other| *other < half);
                prop_assert_eq!(queue.partition_point(|other| *other < half), before);
                prop_assert!(queue.segments.len() < 2 || queue.segments.iter().all(|s| !s.is_empty()));
            }
        }
    }
}
