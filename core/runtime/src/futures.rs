//! Combinators for the futures of tasks.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;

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
    Box::pin(create())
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

/// Waits for `future`, or returns `None` when `timer` fires first.
pub async fn with_timeout<T>(
    future: impl Future<Output = Option<T>>,
    timer: Completion<()>,
) -> Option<T> {
    let (mut future, mut timer) = (pin!(future), pin!(timer));
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Pending => timer.as_mut().poll(context).map(|_| None),
        ended => ended,
    })
    .await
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
pub async fn with_background<T>(
    future: impl Future<Output = T>,
    background: impl Future<Output = Infallible>,
) -> T {
    let (mut future, mut background) = (pin!(future), pin!(background));
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Pending => background.as_mut().poll(context).map(|never| match never {}),
        ended => ended,
    })
    .await
}
