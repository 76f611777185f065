//! Fibers: stackful coroutines that let synchronous code wait for a future at any call depth.
//!
//! A [`Fiber`] runs a closure on a stack of its own, and is itself a future. When the closure
//! [waits](Suspender::wait) for a future that is not ready, the fiber switches back to the task
//! that polled it. The next poll resumes the closure where it stopped:
//!
//! ```text
//!   task     poll ─┐                 ┌─ Pending … poll ─┐             ┌─ Ready
//!   fiber          └─ scan ─ wait ───┘                  └─ filter ────┘
//! ```
//!
//! # Invariants
//!
//! - A fiber runs only while its task polls it, so the executor alone determines the schedule.
//! - Dropping a suspended fiber unwinds its stack, which runs the destructors of its locals.
//! - A panic on a fiber propagates to the task that polled it.
//!
//! # Boundaries
//!
//! Futures are polled with a waker that does nothing, as the deterministic executor polls them: it
//! wakes the task that was running when a completion was polled. This crate exists to isolate the
//! `unsafe` code of fibers and of their [`preemption`], and must not know about the database. The
//! destructors of large trees cannot be preempted, and use a queue of [`garbage`] instead.

#![allow(unsafe_code, reason = "a fiber borrows from the stack of its creator")]

pub mod garbage;
pub mod preemption;

use std::cell::{Cell, RefCell};
use std::io;
use std::marker::PhantomData;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult, Yielder};

use preemption::without_hooks;

/// The maximum number of unused stacks that a pool keeps mapped.
const IDLE_STACKS_MAX: usize = 256;

/// A pool of fiber stacks. Reusing a stack avoids three system calls and its page faults.
pub struct StackPool {
    stack_bytes: usize,
    idle: RefCell<Vec<DefaultStack>>,
    in_use: Cell<usize>,
}

impl StackPool {
    /// Creates an empty pool. Each stack reserves `stack_bytes` of address space, followed by a
    /// guard page, and occupies memory only for the pages that it has touched.
    pub fn new(stack_bytes: usize) -> Rc<StackPool> {
        Rc::new(StackPool { stack_bytes, idle: RefCell::default(), in_use: Cell::new(0) })
    }

    /// Returns the number of fibers that exist.
    pub fn in_use(&self) -> usize {
        self.in_use.get()
    }

    fn acquire(&self) -> io::Result<DefaultStack> {
        let idle = self.idle.borrow_mut().pop();
        let stack = idle.map_or_else(|| DefaultStack::new(self.stack_bytes), Ok)?;
        self.in_use.set(self.in_use.get() + 1);
        Ok(stack)
    }

    fn release(&self, stack: DefaultStack) {
        self.in_use.set(self.in_use.get() - 1);
        let idle = &mut *self.idle.borrow_mut();
        if idle.len() < IDLE_STACKS_MAX {
            idle.push(stack);
        }
    }
}

/// The handle through which code on a fiber waits.
#[derive(Clone, Copy)]
pub struct Suspender<'a>(&'a Yielder<(), ()>);

impl Suspender<'_> {
    /// Polls `future` to completion and returns its output, suspending the fiber whenever the
    /// future is pending. Does not suspend if the future is ready at once.
    pub fn wait<F: Future>(self, future: F) -> F::Output {
        let mut future = pin!(future);
        without_hooks(|| {
            loop {
                match future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
                    Poll::Ready(output) => return output,
                    Poll::Pending => self.0.suspend(()),
                }
            }
        })
    }
}

/// A future that runs a closure on its own stack and resolves to the closure's result.
pub struct Fiber<'a, T> {
    /// The coroutine, which is `None` only while the fiber is being dropped.
    coroutine: Option<Coroutine<(), (), T, DefaultStack>>,
    pool: Rc<StackPool>,
    borrows: PhantomData<&'a ()>,
}

impl<'a, T> Fiber<'a, T> {
    /// Creates a fiber that starts `body` when it is first polled. `body` must not lend its borrows
    /// to another thread.
    ///
    /// # Errors
    /// Fails if the pool has no idle stack and the operating system refuses to map one.
    pub fn new(
        pool: &Rc<StackPool>,
        body: impl FnOnce(Suspender<'_>) -> T + 'a,
    ) -> io::Result<Fiber<'a, T>> {
        let stack = pool.acquire()?;
        // SAFETY: The coroutine must not run after the borrows of `body` have ended. It runs only
        // in `poll` and `drop`, which the lifetime `'a` confines to those borrows. If the fiber is
        // leaked instead, its stack stays mapped and nothing on it ever runs again. Only a scoped
        // thread could still use the borrows then, and the core starts no threads.
        let coroutine = unsafe {
            Coroutine::with_stack_unchecked(stack, |yielder, ()| body(Suspender(yielder)))
        };
        Ok(Fiber { coroutine: Some(coroutine), pool: pool.clone(), borrows: PhantomData })
    }
}

impl<T> Future for Fiber<'_, T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<T> {
        let coroutine = self.get_mut().coroutine.as_mut().expect("the fiber has not been dropped");
        match without_hooks(|| coroutine.resume(())) {
            CoroutineResult::Yield(()) => Poll::Pending,
            CoroutineResult::Return(output) => Poll::Ready(output),
        }
    }
}

impl<T> Drop for Fiber<'_, T> {
    fn drop(&mut self) {
        if let Some(mut coroutine) = self.coroutine.take() {
            without_hooks(|| coroutine.force_unwind());
            self.pool.release(coroutine.into_stack());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, poll_fn};
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::preemption::*;
    use super::*;

    fn pool() -> Rc<StackPool> {
        StackPool::new(1 << 20)
    }

    fn poll<T>(fiber: &mut Fiber<'_, T>) -> Poll<T> {
        Pin::new(fiber).poll(&mut Context::from_waker(Waker::noop()))
    }

    fn value_of(slot: &Cell<Option<u32>>) -> impl Future<Output = u32> {
        poll_fn(|_| slot.take().map_or(Poll::Pending, Poll::Ready))
    }

    #[test]
    fn nested_fibers_resume_where_they_waited_and_return_their_stacks() {
        let (pool, slot) = (pool(), Cell::new(Some(1)));
        let mut outer = Fiber::new(&pool, |outer| {
            let first = outer.wait(value_of(&slot));
            let inner = Fiber::new(&pool, |inner| 10 * inner.wait(value_of(&slot)));
            first + outer.wait(inner.unwrap())
        })
        .unwrap();
        assert_eq!(poll(&mut outer), Poll::Pending);
        assert_eq!(poll(&mut outer), Poll::Pending, "a spurious poll does not end the wait");
        assert_eq!(pool.in_use(), 2);
        slot.set(Some(2));
        assert_eq!(poll(&mut outer), Poll::Ready(21));
        drop(outer);
        assert_eq!((pool.in_use(), pool.idle.borrow().len()), (0, 2));
    }

    /// Returns a suspended fiber that has a clone of `local` on its stack.
    fn suspended<'a>(pool: &Rc<StackPool>, local: &'a Rc<()>) -> Fiber<'a, ()> {
        let mut fiber = Fiber::new(pool, |suspender| {
            let _local = local.clone();
            suspender.wait(pending::<()>());
        })
        .unwrap();
        assert_eq!(poll(&mut fiber), Poll::Pending);
        assert_eq!(Rc::strong_count(local), 2);
        fiber
    }

    #[test]
    fn dropping_a_suspended_fiber_drops_its_locals() {
        let (pool, local) = (pool(), Rc::new(()));
        drop(suspended(&pool, &local));
        assert_eq!((Rc::strong_count(&local), pool.in_use()), (1, 0));
    }

    #[test]
    fn panic_reaches_the_poller_and_unwinds_its_other_fibers() {
        let (pool, local) = (pool(), Rc::new(()));
        let result = catch_unwind(AssertUnwindSafe(|| {
            let _other = suspended(&pool, &local);
            poll(&mut Fiber::<()>::new(&pool, |_| panic!("on the fiber")).unwrap())
        }));
        assert_eq!(result.unwrap_err().downcast_ref::<&str>(), Some(&"on the fiber"));
        assert_eq!((Rc::strong_count(&local), pool.in_use()), (1, 0));
    }

    #[test]
    fn hooks_of_a_suspended_fiber_are_hidden_from_other_code() {
        let (pool, turns) = (pool(), Cell::new(0));
        let mut fiber = Fiber::new(&pool, |suspender| {
            assert!(!has_scheduler(), "the poller's hooks are not inherited");
            let scheduler = |_| {
                let mut is_woken = false;
                suspender.wait(poll_fn(|_| match std::mem::replace(&mut is_woken, true) {
                    true => Poll::Ready(()),
                    false => Poll::Pending,
                }));
                turns.set(turns.get() + 1);
                Ok(None)
            };
            let meter = |usage| yield_turn(usage).map(drop).map_err(drop);
            with_scheduler(&scheduler, || metered(meter, || (0_u64..).charging(1).last()))
        })
        .unwrap();
        for _ in 0..3 {
            let poll = || Pin::new(&mut fiber).poll(&mut Context::from_waker(Waker::noop()));
            assert!(with_scheduler(&|_| Ok(None), poll).is_pending());
            assert!(!has_scheduler());
            charge(1 << 20);
        }
        assert_eq!(turns.get(), 2);
        drop(fiber);
        assert!(!has_scheduler());
    }
}
