//! Deferred freeing of large trees.
//!
//! Freeing a JSON document of two million nodes takes as long as several turns. A destructor cannot
//! be a [preemption point](crate::preemption), because it also runs while a canceled computation is
//! unwound. A tree therefore keeps its children in a [`List`], which counts them as it frees them.
//! A list that does not fit in the allowance of the turn moves to a queue instead:
//!
//! ```text
//!   turn 1     drop(tree) ─► short lists are freed ─► the others join the GarbageQueue
//!   turn 2…    GarbageQueue::free_slice, until the queue is empty
//! ```
//!
//! No memory budget covers the queue, so two rules bound it. A list that they exclude is freed at
//! once, as is one on a thread without a queue.
//!
//! - Only a [metered](crate::preemption::metered) computation adds lists. Other code has built its
//!   tree within one turn, and could build any number of them.
//! - After a few turns have added lists, none does until the queue is empty.

use std::cell::{Cell, RefCell};
use std::ops::{Deref, DerefMut};
use std::rc::Rc;
use std::{mem, slice};

use crate::preemption::is_metered;

/// The number of items that are freed in one time slice. It exceeds the number of items that a
/// computation builds in one.
pub const SLICE_ITEMS: usize = 96 << 10;
/// The [steps](crate::preemption) of freeing one item.
pub const ITEM_STEPS: u64 = 12;
/// The number of turns that may add lists to a queue before it must become empty.
const ADDING_TURNS_MAX: usize = 4;

thread_local! {
    /// The number of items that may still be freed at once.
    static ALLOWANCE: Cell<usize> = const { Cell::new(usize::MAX) };
    /// The queue for the lists that exceed the allowance.
    static QUEUE: RefCell<Option<GarbageQueue>> = const { RefCell::new(None) };
}

/// Deducts `items` from the allowance. Returns `false`, and deducts nothing, if they do not fit.
#[inline]
fn deduct(items: usize) -> bool {
    ALLOWANCE.get().checked_sub(items).map(|left| ALLOWANCE.set(left)).is_some()
}

/// The rest of a list. Each call of `next` frees one item.
type Remainder = Box<dyn Iterator<Item = ()>>;

/// The lists that have been dropped but not freed. Clones share the same queue.
#[derive(Clone, Default)]
pub struct GarbageQueue(Rc<Queue>);

#[derive(Default)]
struct Queue {
    lists: RefCell<Vec<Remainder>>,
    /// The number of lists that the last slice has left.
    lists_left: Cell<usize>,
    /// The number of turns that have added lists since the queue was empty.
    adding_turns: Cell<usize>,
    /// Whether a slice is being freed.
    is_freeing: Cell<bool>,
}

impl GarbageQueue {
    /// Lets this thread free `allowance` items at once, and offers further lists to this queue,
    /// until the guard is dropped. A fiber must not be suspended while it holds the guard.
    #[inline]
    pub fn enter(&self, allowance: usize) -> Scope {
        Scope::new(allowance, Some(self.clone()))
    }

    /// Returns whether the queue has no lists.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.lists.borrow().is_empty()
    }

    /// Frees up to [`SLICE_ITEMS`] queued items, and returns the number of steps. Call it once in
    /// each turn that starts with a queue that is not empty.
    pub fn free_slice(&self) -> u64 {
        let Queue { lists, lists_left, adding_turns, is_freeing } = &*self.0;
        let has_grown = lists.borrow().len() > lists_left.get();
        let _scope = self.enter(SLICE_ITEMS);
        is_freeing.set(true);
        let pop = || lists.borrow_mut().pop();
        let mut current = pop();
        while let Some(list) = &mut current
            && deduct(1)
        {
            if list.next().is_none() {
                current = pop();
            }
        }
        lists.borrow_mut().extend(current);
        is_freeing.set(false);
        lists_left.set(lists.borrow().len());
        adding_turns
            .update(|turns| if self.is_empty() { 0 } else { turns + usize::from(has_grown) });
        (SLICE_ITEMS - ALLOWANCE.get()) as u64 * ITEM_STEPS
    }

    /// Returns whether a list that is dropped now may join the queue.
    fn accepts(&self) -> bool {
        self.0.is_freeing.get() || is_metered() && self.0.adding_turns.get() < ADDING_TURNS_MAX
    }
}

/// A guard that restores the previous allowance and queue.
#[must_use]
pub struct Scope {
    allowance: usize,
    queue: Option<GarbageQueue>,
}

impl Scope {
    #[inline]
    fn new(allowance: usize, queue: Option<GarbageQueue>) -> Scope {
        Scope { allowance: ALLOWANCE.replace(allowance), queue: QUEUE.replace(queue) }
    }
}

impl Drop for Scope {
    #[inline]
    fn drop(&mut self) {
        ALLOWANCE.set(self.allowance);
        QUEUE.set(self.queue.take());
    }
}

/// Runs `body`, whose lists are freed at once and do not count toward the allowance. `body`
/// must not suspend its fiber.
pub fn immediately<T>(body: impl FnOnce() -> T) -> T {
    let _scope = Scope::new(usize::MAX, None);
    body()
}

/// Adds `list` to this thread's queue, or frees it if no queue accepts it.
#[cold]
fn defer(list: Remainder) {
    match QUEUE.with_borrow(Option::clone).filter(GarbageQueue::accepts) {
        Some(queue) => queue.0.lists.borrow_mut().push(list),
        None => immediately(|| drop(list)),
    }
}

/// A vector that is freed in time slices if it is long, or is part of a large tree.
#[derive(Debug, PartialEq, Eq)]
pub struct List<T: 'static>(Vec<T>);

impl<T> Drop for List<T> {
    #[inline]
    fn drop(&mut self) {
        if !deduct(self.0.len()) {
            defer(Box::new(mem::take(&mut self.0).into_iter().map(drop)));
        }
    }
}

impl<T: Clone> Clone for List<T> {
    fn clone(&self) -> List<T> {
        self.iter().cloned().collect()
    }
}

impl<T> Default for List<T> {
    fn default() -> List<T> {
        List(Vec::new())
    }
}

impl<T> Deref for List<T> {
    type Target = Vec<T>;

    fn deref(&self) -> &Vec<T> {
        &self.0
    }
}

impl<T> DerefMut for List<T> {
    fn deref_mut(&mut self) -> &mut Vec<T> {
        &mut self.0
    }
}

impl<T> From<Vec<T>> for List<T> {
    fn from(items: Vec<T>) -> List<T> {
        List(items)
    }
}

impl<T> FromIterator<T> for List<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> List<T> {
        // The items belong to a list from the start, in case the iterator is unwound.
        let items = items.into_iter();
        let mut list = List(Vec::with_capacity(items.size_hint().0));
        list.0.extend(items);
        list
    }
}

impl<'a, T> IntoIterator for &'a List<T> {
    type Item = &'a T;
    type IntoIter = slice::Iter<'a, T>;

    fn into_iter(self) -> slice::Iter<'a, T> {
        self.0.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::preemption::{Charging, metered};

    /// A tree whose nodes are counted by the references to one `Rc`.
    struct Node(#[expect(dead_code)] Rc<()>, #[expect(dead_code)] List<Node>);

    fn tree(counter: &Rc<()>, widths: &[usize]) -> Node {
        let Some((&width, below)) = widths.split_first() else {
            return Node(counter.clone(), List::default());
        };
        Node(counter.clone(), (0..width).charging(1).map(|_| tree(counter, below)).collect())
    }

    fn preemptible(body: impl FnOnce()) {
        metered(|_| Ok::<(), ()>(()), body).unwrap();
    }

    /// Runs `first_turn`, and then empties the queue. Returns the most nodes freed in a later turn.
    fn free_in_turns(counter: &Rc<()>, first_turn: impl FnOnce()) -> usize {
        let queue = GarbageQueue::default();
        let scope = queue.enter(SLICE_ITEMS);
        preemptible(first_turn);
        drop(scope);
        let mut most = 0;
        while !queue.is_empty() {
            let before = Rc::strong_count(counter);
            let steps = queue.free_slice();
            let freed = before - Rc::strong_count(counter);
            assert!(steps >= freed as u64 * ITEM_STEPS);
            most = most.max(freed);
        }
        assert_eq!(Rc::strong_count(counter), 1);
        most
    }

    #[test]
    fn a_tree_of_any_shape_is_freed_in_slices() {
        for widths in [&[300_000][..], &[150_000, 1], &[1, 2, 150_000], &[600, 600], &[2; 18]] {
            let counter = Rc::new(());
            let tree = tree(&counter, widths);
            let most = free_in_turns(&counter, || {
                let before = Rc::strong_count(&counter);
                drop(tree);
                assert!(before - Rc::strong_count(&counter) <= SLICE_ITEMS + 1, "{widths:?}");
            });
            assert!((1..=SLICE_ITEMS).contains(&most), "{widths:?}: {most}");
        }
    }

    #[test]
    fn the_tree_of_a_canceled_computation_is_freed_in_slices() {
        let counter = Rc::new(());
        let meter = |_| if Rc::strong_count(&counter) > 300_000 { Err(()) } else { Ok(()) };
        free_in_turns(&counter, || {
            assert!(metered(meter, || tree(&counter, &[1_000_000])).is_err());
            assert!(Rc::strong_count(&counter) > 300_000);
        });
    }

    #[test]
    fn queue_is_bounded_under_a_load_that_outpaces_it() {
        let (counter, queue, nodes) = (Rc::new(()), GarbageQueue::default(), 3 * SLICE_ITEMS);
        for _ in 0..10 {
            queue.free_slice();
            let _scope = queue.enter(SLICE_ITEMS);
            drop(tree(&counter, &[nodes]));
            assert!(queue.is_empty(), "code that cannot yield has added a list");
        }
        for _ in 0..20 {
            queue.free_slice();
            let _scope = queue.enter(SLICE_ITEMS);
            preemptible(|| drop(tree(&counter, &[nodes])));
            assert!(Rc::strong_count(&counter) <= ADDING_TURNS_MAX * nodes);
        }
    }

    #[test]
    fn small_trees_and_trees_without_a_queue_are_freed_at_once() {
        let counter = Rc::new(());
        drop(tree(&counter, &[300_000]));
        let most = free_in_turns(&counter, || {
            immediately(|| drop(tree(&counter, &[300_000])));
            drop(tree(&counter, &[SLICE_ITEMS]));
        });
        assert_eq!(most, 0);
    }
}
