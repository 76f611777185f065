//! Combinators for the futures of tasks.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use pin_project_lite::pin_project;

use crate::executor::Completion;

/// A future that a lower layer awaits without knowing its type.
pub type Task<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// Moves the future that `create` returns to the heap.
///
/// A future contains every future that it may await, and is copied when it is passed on, so a rare
/// but large step slows down all callers. `Box::pin` alone would still build the step in the
/// caller's stack frame, each page of which is probed at every poll.
#[inline(never)]
pub fn boxed<F: Future>(create: impl FnOnce() -> F) -> Pin<Box<F>> {
    // Allocating first lets the compiler build the future in place instead of copying it there.
    Box::into_pin(Box::write(Box::new_uninit(), create()))
}

/// Suspends the task once, until a waker that it has already registered fires.
pub async fn suspend_once() {
    let mut is_woken = false;
    poll_fn(|_| match std::mem::replace(&mut is_woken, true) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    })
    .await;
}

pin_project! {
    /// A future that a function `poll` derives from two others.
    struct Combined<A, B, P> {
        #[pin]
        first: A,
        #[pin]
        second: B,
        poll: P,
    }
}

impl<A, B, P, T> Future for Combined<A, B, P>
where
    P: FnMut(Pin<&mut A>, Pin<&mut B>, &mut Context<'_>) -> Poll<T>,
{
    type Output = T;

    #[inline]
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let this = self.project();
        (this.poll)(this.first, this.second, context)
    }
}

/// Returns a future that owns `first` and `second`, and calls `poll` with them when it is polled.
///
/// An `async` function could do the same, but it would have room for each argument twice, before
/// and after pinning it. Nested combinators would then double the size of a task at every level.
#[inline]
pub fn combine<A, B, T>(
    first: A,
    second: B,
    poll: impl FnMut(Pin<&mut A>, Pin<&mut B>, &mut Context<'_>) -> Poll<T>,
) -> impl Future<Output = T> {
    Combined { first, second, poll }
}

/// Waits for `future`, or returns `None` when `timer` fires first.
pub fn with_timeout<T>(
    future: impl Future<Output = Option<T>>,
    timer: Completion<()>,
) -> impl Future<Output = Option<T>> {
    combine(future, timer, |future, timer, context| match future.poll(context) {
        Poll::Pending => timer.poll(context).map(|_| None),
        ended => ended,
    })
}

/// Runs `futures` concurrently, and returns their outputs in input order.
pub async fn join<F: Future>(futures: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    let mut waiting: Vec<_> = futures.into_iter().map(Box::pin).map(Some).collect();
    let mut ended: Vec<Option<F::Output>> = waiting.iter().map(|_| None).collect();
    poll_fn(|context| {
        for (future, end) in waiting.iter_mut().zip(&mut ended) {
            if let Some(running) = future
                && let Poll::Ready(output) = running.as_mut().poll(context)
            {
                (*future, *end) = (None, Some(output));
            }
        }
        if waiting.iter().all(Option::is_none) { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
    ended.into_iter().flatten().collect()
}

/// Waits for `future` while also polling `background`, which never completes and is dropped
/// afterward.
pub fn with_background<T>(
    future: impl Future<Output = T>,
    background: impl Future<Output = Infallible>,
) -> impl Future<Output = T> {
    combine(future, background, |future, background, context| match future.poll(context) {
        Poll::Pending => background.poll(context).map(|never| match never {}),
        ended => ended,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Spawner;

    #[test]
    fn combinators_hold_their_future_once() {
        let large = || std::future::ready(Some([0_u8; 1_000]));
        let timer = || Spawner::default().completion().0;
        let nested = with_timeout(with_timeout(large(), timer()), timer());
        assert!(size_of_val(&with_background(nested, std::future::pending())) < 1_100);
    }
}
