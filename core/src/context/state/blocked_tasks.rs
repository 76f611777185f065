//! The tasks that wait for a condition on the state of their instance to end.
//!
//! A condition such as "a table is locked" can end in many places: at a commit, a rollback to a
//! savepoint, a timeout or a change of leader. If each of them had to wake the waiters, one that
//! forgot would go unnoticed behind a timeout. Instead, each waiter leaves its condition here, and
//! every round of a turn ends by evaluating them. That costs nothing while no task is blocked.

use std::cell::RefCell;

use basalt_runtime::{Completion, Resolver, Spawner};

/// A function that returns whether a task must keep waiting. It must be cheap.
type Condition<S> = Box<dyn Fn(&S) -> bool>;

/// A blocked task's condition, and the means to wake it.
type BlockedTask<S> = (Condition<S>, Resolver<()>);

/// The tasks that are blocked by a state of type `S`, in the order in which they began to wait.
pub struct BlockedTasks<S>(RefCell<Vec<BlockedTask<S>>>);

impl<S> Default for BlockedTasks<S> {
    fn default() -> BlockedTasks<S> {
        BlockedTasks(RefCell::default())
    }
}

impl<S> BlockedTasks<S> {
    /// Returns a completion that resolves after the first round at whose end `is_blocked` is false.
    pub fn add(&self, spawner: &Spawner, is_blocked: Condition<S>) -> Completion<()> {
        let (released, resolver) = spawner.completion();
        self.0.borrow_mut().push((is_blocked, resolver));
        released
    }

    /// Wakes the tasks whose conditions have ended, and forgets those that have stopped waiting.
    #[inline]
    pub fn wake_released(&self, state: &S) {
        let tasks = &mut *self.0.borrow_mut();
        if tasks.is_empty() {
            return;
        }
        let is_over = |(is_blocked, resolver): &mut BlockedTask<S>| {
            resolver.is_abandoned() || !is_blocked(state)
        };
        for (_, resolver) in tasks.extract_if(.., is_over) {
            resolver.resolve(());
        }
    }
}
