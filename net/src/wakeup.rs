//! Cross-thread wakeup of a reactor, which costs a system call only if the reactor is asleep.
//!
//! An idle reactor *parks*: it stores its waker, sets `parked`, checks for work once more, and
//! sleeps. A producer publishes its work first and then rings. Both sides have a full fence between
//! their store and their load, so no wakeup is lost: either the producer sees `parked`, or the
//! reactor's final check sees the work.

use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Mutex, PoisonError};
use std::task::Waker;

/// The wakeup and shutdown signal of one reactor.
#[derive(Debug, Default)]
pub struct Doorbell {
    parked: AtomicBool,
    shutdown: AtomicBool,
    /// Whether the requested shutdown is immediate. It is set before `shutdown`.
    killed: AtomicBool,
    waker: Mutex<Option<Waker>>,
}

impl Doorbell {
    pub fn new() -> Doorbell {
        Doorbell::default()
    }

    /// Signals that work is available, waking the reactor if it is parked. This is cheap if it is
    /// awake.
    pub fn ring(&self) {
        fence(Ordering::SeqCst);
        if self.parked.load(Ordering::Relaxed) && self.parked.swap(false, Ordering::AcqRel) {
            let waker = self.waker.lock().unwrap_or_else(PoisonError::into_inner);
            if let Some(waker) = &*waker {
                waker.wake_by_ref();
            }
        }
    }

    /// Requests a graceful shutdown of the instance.
    pub fn request_shutdown(&self) {
        self.shutdown.store(true, Ordering::Release);
        self.ring();
    }

    /// Requests that the instance stop before its next turn, without notifying its peers or
    /// clients.
    pub fn request_kill(&self) {
        self.killed.store(true, Ordering::Release);
        self.request_shutdown();
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.killed.load(Ordering::Acquire)
    }

    pub(crate) fn shutdown_requested(&self) -> bool {
        self.shutdown.load(Ordering::Acquire)
    }

    /// Returns whether a shutdown was requested, and clears the request.
    pub(crate) fn take_shutdown(&self) -> bool {
        self.shutdown_requested() && self.shutdown.swap(false, Ordering::AcqRel)
    }

    /// Registers `waker` to be woken by the next ring. The caller must check for work once more
    /// before sleeping.
    pub(crate) fn park(&self, waker: &Waker) {
        let mut stored = self.waker.lock().unwrap_or_else(PoisonError::into_inner);
        match &mut *stored {
            Some(old) => old.clone_from(waker),
            None => *stored = Some(waker.clone()),
        }
        drop(stored);
        self.parked.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    pub(crate) fn unpark(&self) {
        self.parked.store(false, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::AtomicUsize;
    use std::task::Wake;

    struct Count(AtomicUsize);
    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn a_ring_wakes_a_parked_reactor_once_and_a_running_one_never() {
        let count = Arc::new(Count(AtomicUsize::new(0)));
        let waker = Waker::from(count.clone());
        let doorbell = Doorbell::new();
        doorbell.ring();
        assert_eq!(count.0.load(Ordering::Relaxed), 0);
        doorbell.park(&waker);
        doorbell.ring();
        doorbell.ring();
        assert_eq!(count.0.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn a_request_to_shut_down_is_taken_once() {
        let doorbell = Doorbell::new();
        doorbell.request_shutdown();
        assert!(doorbell.take_shutdown());
        assert!(!doorbell.take_shutdown());
    }
}
