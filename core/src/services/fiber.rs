//! The fiber on which a statement executes, and through which it waits.
//!
//! Operators and expressions are synchronous code. To wait for a remote row, a lock or a timer,
//! they call [`StatementFiber::wait`] at any depth. The fiber then suspends, other tasks run, and
//! the call later returns with the result:
//!
//! ```text
//!   Filter ─► eval ─► pg_advisory_lock ─► wait ··· other turns ··· ─► the next row
//! ```
//!
//! Each time slice runs on a fiber of its own, so a statement holds no stack between slices. An
//! expression or an external sort that outlasts the turn [yields](yield_turn) in the same way as it
//! would wait.
//!
//! Other tasks borrow the instance's [`State`](crate::context::state::State), so code on a fiber
//! borrows it per call and never across a wait. The compiler cannot see these waits. The rule is
//! instead asserted wherever a wait is [possible](StatementFiber::possible_wait), even if none
//! happens.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;

use basalt_base::{SqlError, SqlResult, SqlState};
use basalt_exec::{Budget, Memory};
use basalt_fiber::preemption::{Reservation, StopReason, Usage, with_scheduler};
use basalt_fiber::{Fiber, Suspender};
use basalt_session::Interrupt;

use crate::context::state::InstanceHandle;
use crate::services::wait::{next_turn, suspend_once, unless_interrupted};

/// The maximum number of statements that are on a fiber at once, per instance. Each stack takes two
/// memory mappings, of which Linux allows a process 65,530 by default.
pub const FIBERS_MAX: usize = 4_096;
/// The memory, in bytes, that a suspended evaluation may hold without a reservation.
const UNCOUNTED_BYTES: usize = 64 << 10;

/// The steps that keep a statement's snapshot valid while other tasks run. An error from either
/// step must also end the statement's attempt by other means, because an operator may discard it.
pub trait SuspendHooks {
    /// Protects the snapshot, and logs any changes that must not outlast the turn.
    fn before_wait(&self) -> SqlResult<()>;

    /// Checks that the statement may continue.
    fn after_wait(&self) -> SqlResult<()>;
}

/// The configuration of a fiber.
#[derive(Clone, Copy)]
pub struct FiberConfig<'a> {
    pub instance: &'a InstanceHandle,
    pub interrupt: &'a Interrupt,
    /// The budget for the memory of an evaluation that yields.
    pub budget: &'a Rc<Budget>,
    /// The steps around each wait, or `None` if the statement reads no local snapshot.
    pub hooks: Option<&'a dyn SuspendHooks>,
}

impl FiberConfig<'_> {
    /// Runs `body` on a fiber and returns its result. Dropping the future unwinds `body`.
    ///
    /// # Errors
    /// `53000` if [`FIBERS_MAX`] fibers exist, or as [`FiberConfig::run_unlimited`].
    pub async fn run<T>(self, body: impl FnOnce(&StatementFiber<'_>) -> T) -> SqlResult<T> {
        if self.instance.borrow().query.stacks.in_use() >= FIBERS_MAX {
            let limit = format!("The limit is {FIBERS_MAX} per instance.");
            return Err(too_many_fibers().with_detail(limit));
        }
        self.run_unlimited(body).await
    }

    /// Runs `body` on a fiber regardless of [`FIBERS_MAX`]. Use it for work on the way to a commit,
    /// which the other fibers may be waiting for.
    ///
    /// # Errors
    /// `53000` if no stack can be allocated, or the error that has stopped `body` at a yield.
    pub async fn run_unlimited<T>(
        self,
        body: impl FnOnce(&StatementFiber<'_>) -> T,
    ) -> SqlResult<T> {
        let fiber = Fiber::new(&self.instance.borrow().query.stacks, |suspender| {
            let fiber = StatementFiber { config: self, suspender, was_forced: Cell::new(false) };
            // An operator may discard the error of an expression, but the statement must still end.
            let failure = OnceCell::new();
            let scheduler = |usage: Usage| {
                let wait = || {
                    fiber.wait(async {
                        if usage.is_blocked {
                            suspend_once().await;
                        }
                        next_turn(self.instance).await;
                        Ok(())
                    })
                };
                yield_turn(self.instance, self.budget, usage, wait)
                    .map_err(|error| Box::new(failure.get_or_init(|| error).clone()) as StopReason)
            };
            let output = with_scheduler(&scheduler, || body(&fiber));
            failure.into_inner().map_or(Ok(output), Err)
        });
        fiber.map_err(|error| too_many_fibers().with_detail(error.to_string()))?.await
    }
}

/// Implements a fiber's [scheduler](basalt_fiber::preemption::Scheduler): charges the steps of
/// `usage` to the turn, reserves its bytes in `budget`, and calls `wait` to suspend the fiber until
/// a later turn. Returns `None` instead while the instance's state is borrowed.
///
/// # Errors
/// `53200` if the bytes do not fit, or the error of `wait`.
pub fn yield_turn(
    instance: &InstanceHandle,
    budget: &Rc<Budget>,
    usage: Usage,
    wait: impl FnOnce() -> SqlResult<()>,
) -> SqlResult<Option<Reservation>> {
    let memory = Memory::new(usize::MAX, budget);
    if usage.bytes > UNCOUNTED_BYTES {
        memory.reserve(usage.bytes)?;
    }
    let Ok(state) = instance.try_borrow_mut() else { return Ok(None) };
    basalt_runtime::sometimes!("statement: evaluation yields within a row");
    state.env.charge_steps(usage.steps);
    drop(state);
    wait()?;
    Ok(Some(Box::new(move |bytes| memory.shrink_to(bytes))))
}

/// The handle through which a running statement waits.
pub struct StatementFiber<'a> {
    pub config: FiberConfig<'a>,
    suspender: Suspender<'a>,
    /// Whether the simulator has already forced this fiber to suspend.
    was_forced: Cell<bool>,
}

impl StatementFiber<'_> {
    /// Suspends the statement until `future` is ready, and returns its output.
    ///
    /// # Errors
    /// The error of `future` or of a [hook](SuspendHooks). If the statement is interrupted, drops
    /// `future` and returns the interrupt's error.
    ///
    /// # Panics
    /// Panics if the instance's state is borrowed.
    pub fn wait<T>(&self, future: impl Future<Output = SqlResult<T>>) -> SqlResult<T> {
        self.assert_unborrowed();
        let FiberConfig { interrupt, hooks, .. } = self.config;
        hooks.map_or(Ok(()), SuspendHooks::before_wait)?;
        let output = self.suspender.wait(unless_interrupted(interrupt, future));
        interrupt.check()?;
        hooks.map_or(Ok(()), SuspendHooks::after_wait)?;
        output.expect("only an interrupt ends a wait early")
    }

    /// Suspends the statement like [`StatementFiber::wait`], but always runs `future` to its end.
    /// Use it for a future that must clean up, and that checks for interrupts itself.
    pub fn wait_to_end<T>(&self, future: impl Future<Output = SqlResult<T>>) -> SqlResult<T> {
        self.assert_unborrowed();
        self.config.hooks.map_or(Ok(()), SuspendHooks::before_wait)?;
        let output = self.suspender.wait(future);
        self.config.hooks.map_or(Ok(()), SuspendHooks::after_wait)?;
        output
    }

    /// Marks a point at which the statement could wait. The simulator sometimes suspends it there,
    /// which must not change its result.
    ///
    /// # Errors
    /// As [`StatementFiber::wait`].
    ///
    /// # Panics
    /// Panics if the instance's state is borrowed.
    pub fn possible_wait(&self) -> SqlResult<()> {
        self.assert_unborrowed();
        // Once per slice is enough, and a wait per row would make long statements time out.
        if self.was_forced.get() || !basalt_runtime::buggify!("statement: forced suspension") {
            return Ok(());
        }
        self.was_forced.set(true);
        self.wait(async {
            next_turn(self.config.instance).await;
            Ok(())
        })
    }

    fn assert_unborrowed(&self) {
        let is_unborrowed = self.config.instance.try_borrow_mut().is_ok();
        assert!(is_unborrowed, "the instance's state is borrowed where a statement may wait");
    }
}

fn too_many_fibers() -> SqlError {
    SqlError::new(SqlState::InsufficientResources, "too many statements are waiting")
        .with_hint("Retry the statement, or use fewer connections.")
}
