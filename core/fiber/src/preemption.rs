//! Preemption points, at which a long computation lets other tasks run.
//!
//! One call of a parser or of a string function can take seconds, and its loops are many calls
//! below the code that knows the statement. Such a loop therefore only [`charge`]s its work, in
//! *steps* of about two nanoseconds. Two hooks on the current fiber decide what happens:
//!
//! ```text
//!   with_scheduler ─► … ─► metered ─► … ─► charge       in the loop
//!         ▲                   ▲              │ every REPORT_STEPS
//!         │                   └──────────────┘ the meter adds up the steps
//!         └───────────────────┘ yield_turn, once the meter has counted a turn's worth
//! ```
//!
//! A charge has no effect outside [`metered`], so the same code also serves callers that must not
//! be suspended. If the meter fails, as after a cancel request, the computation is unwound to
//! [`metered`]. It must therefore neither change nor borrow state that other tasks use.
//!
//! The steps of a turn also bound the memory that it allocates. A computation can accumulate more
//! only by yielding, so it tells the scheduler how much it [`retain`]s, and the scheduler reserves
//! that memory or stops the computation.

use std::any::Any;
use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// The number of charged steps after which the meter is called.
const REPORT_STEPS: usize = 16 << 10;

/// The reason why a scheduler has stopped a computation. Its type is agreed between the scheduler
/// and the caller of [`yield_turn`].
pub type StopReason = Box<dyn Any>;

/// An amount of work, and the memory that it has allocated and not freed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub steps: u64,
    pub bytes: usize,
    /// Whether the computation has polled an operation that is still pending. A scheduler then
    /// resumes it only after its task has been woken.
    pub is_blocked: bool,
}

/// The memory that a scheduler has reserved for a computation, until it is dropped. Calling it
/// releases all but the given number of bytes.
pub type Reservation = Box<dyn Fn(usize)>;

/// A function that suspends the current fiber until a later turn, given the steps that it has used
/// in this one and all the bytes that it holds. Returns `None` if the fiber cannot be suspended at
/// this point.
pub type Scheduler<'a> = dyn Fn(Usage) -> Result<Option<Reservation>, StopReason> + 'a;

#[derive(Clone, Copy, Default)]
struct Hooks<'a> {
    scheduler: Option<&'a Scheduler<'a>>,
    /// The receiver of charged steps, which returns whether the computation may continue.
    meter: Option<&'a dyn Fn(Usage) -> bool>,
}

thread_local! {
    /// The hooks of the innermost scope on the running stack, or null if there is none.
    static HOOKS: Cell<*const Hooks<'static>> = const { Cell::new(std::ptr::null()) };
    /// The steps that have been charged since the meter was last called.
    static UNREPORTED: Cell<usize> = const { Cell::new(0) };
    /// The bytes that have been retained since the meter was last called.
    static UNREPORTED_BYTES: Cell<usize> = const { Cell::new(0) };
}

/// Sets the usage that the meter has yet to receive, and returns its previous value.
#[inline]
fn replace_unreported(Usage { steps, bytes, .. }: Usage) -> Usage {
    let steps = UNREPORTED.replace(steps as usize) as u64;
    Usage { steps, bytes: UNREPORTED_BYTES.replace(bytes), is_blocked: false }
}

/// A guard that restores the previous hooks.
struct Scope(*const Hooks<'static>);

impl Drop for Scope {
    #[inline]
    fn drop(&mut self) {
        HOOKS.set(self.0);
    }
}

#[inline]
fn with_hooks<T>(hooks: &Hooks<'_>, body: impl FnOnce() -> T) -> T {
    let _scope = Scope(HOOKS.replace(std::ptr::from_ref(hooks).cast()));
    body()
}

/// Runs `body` with the hooks hidden. Every switch of stacks must happen inside this function.
#[inline]
pub(crate) fn without_hooks<T>(body: impl FnOnce() -> T) -> T {
    let _scope = Scope(HOOKS.replace(std::ptr::null()));
    body()
}

#[inline]
fn with_current<T>(read: impl FnOnce(Hooks<'_>) -> T) -> T {
    // SAFETY: The pointer is set only while its `with_hooks` is on the running stack, because both
    // sides of a switch of stacks hide it. That call outlasts `read`, which cannot keep the hooks.
    read(unsafe { HOOKS.get().as_ref() }.copied().unwrap_or_default())
}

/// Runs `body`, whose calls of [`yield_turn`] go to `scheduler`.
#[inline]
pub fn with_scheduler<T>(scheduler: &Scheduler<'_>, body: impl FnOnce() -> T) -> T {
    with_hooks(&Hooks { scheduler: Some(scheduler), meter: None }, body)
}

/// Returns whether the caller runs inside [`with_scheduler`].
#[inline]
pub fn has_scheduler() -> bool {
    with_current(|hooks| hooks.scheduler.is_some())
}

/// Returns whether the caller runs inside [`metered`].
pub(crate) fn is_metered() -> bool {
    with_current(|hooks| hooks.meter.is_some())
}

/// Lets other tasks run, by calling the [`Scheduler`] with `usage`. Returns `None` if there is no
/// scheduler, or if it cannot suspend the caller.
///
/// # Errors
/// The reason why the scheduler has stopped the computation.
pub fn yield_turn(usage: Usage) -> Result<Option<Reservation>, StopReason> {
    with_current(|hooks| {
        let Some(scheduler) = hooks.scheduler else { return Ok(None) };
        // The charges of other tasks must not count for this one.
        let unreported = replace_unreported(Usage::default());
        let yielded = without_hooks(|| scheduler(usage));
        replace_unreported(unreported);
        yielded
    })
}

/// The payload with which a computation is unwound.
struct Stopped;

/// Runs `body`, and passes all that it [`charge`]s and [`retain`]s to `meter`, in portions.
///
/// # Errors
/// The first error of `meter`, at which `body` is unwound.
pub fn metered<T, E>(
    meter: impl Fn(Usage) -> Result<(), E>,
    body: impl FnOnce() -> T,
) -> Result<T, E> {
    let failure = Cell::new(None);
    let report = |usage| meter(usage).map_err(|error| failure.set(Some(error))).is_ok();
    let outer_usage = replace_unreported(Usage::default());
    let output = with_current(|outer| {
        let hooks = Hooks { scheduler: outer.scheduler, meter: Some(&report) };
        catch_unwind(AssertUnwindSafe(|| with_hooks(&hooks, body)))
    });
    let rest = replace_unreported(outer_usage);
    match output {
        Ok(output) => meter(rest).map(|()| output),
        Err(payload) if payload.is::<Stopped>() => {
            Err(failure.take().expect("only the innermost meter stops a computation"))
        }
        Err(payload) => resume_unwind(payload),
    }
}

/// Counts `steps` of work. Inside [`metered`], the caller may be suspended or unwound.
#[inline]
pub fn charge(steps: usize) {
    let total = UNREPORTED.get().wrapping_add(steps);
    UNREPORTED.set(total);
    if total >= REPORT_STEPS {
        report();
    }
}

/// Counts `bytes` of memory that stay allocated until [`metered`] returns, and [`charge`]s the work
/// of filling them.
#[inline]
pub fn retain(bytes: usize) {
    UNREPORTED_BYTES.set(UNREPORTED_BYTES.get().wrapping_add(bytes));
    charge(bytes / 4);
}

#[cold]
fn report() {
    let usage = replace_unreported(Usage::default());
    if !with_current(|hooks| hooks.meter.is_none_or(|meter| meter(usage))) {
        resume_unwind(Box::new(Stopped));
    }
}

/// An extension of iterators for loops whose work is proportional to their number of items.
pub trait Charging: Iterator + Sized {
    /// Returns an iterator that [`charge`]s `steps` for each item.
    #[inline]
    fn charging(self, steps: usize) -> std::iter::Inspect<Self, impl FnMut(&Self::Item) + Clone> {
        self.inspect(move |_| charge(steps))
    }

    /// Returns an iterator that [`retain`]s `bytes` for each item.
    #[inline]
    fn retaining(self, bytes: usize) -> std::iter::Inspect<Self, impl FnMut(&Self::Item) + Clone> {
        self.inspect(move |_| retain(bytes))
    }
}

impl<I: Iterator> Charging for I {}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;

    #[test]
    fn failing_meter_unwinds_the_computation_and_sees_only_its_steps() {
        let (seen, local) = (Cell::new(0), Rc::new(()));
        let meter = |Usage { steps, .. }| {
            seen.set(seen.get() + steps);
            if seen.get() > 100_000 { Err("too long") } else { Ok(()) }
        };
        charge(7);
        assert_eq!(metered(meter, || (0..50_000).charging(1).max()), Ok(Some(49_999)));
        assert_eq!(seen.get(), 50_000);
        let endless = || {
            let _local = local.clone();
            (0_u64..).charging(1).last()
        };
        assert_eq!(metered(meter, endless), Err("too long"));
        assert_eq!(Rc::strong_count(&local), 1);
    }
}
