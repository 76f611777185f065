//! Waiting without blocking the instance's thread.
//!
//! The standard library's locks and channels must not be used between fibers: the fiber that could
//! release them runs on the thread that they block.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use basalt_plugin_abi::protocol::HostCall;

use crate::runtime::call;
use crate::time::{Instant, micros};

/// Pauses the current fiber for at least `time`.
pub fn sleep(time: Duration) {
    Signal::new().wait_until(Some(Instant::now() + time), || false);
}

/// Lets the instance do other work. A computation that makes no calls of the database should call
/// this every millisecond or so.
pub fn yield_now() {
    let _ = call(&HostCall::Yield);
}

/// Tarantool's name for [`yield_now`].
pub fn reschedule() {
    yield_now();
}

/// Returns the current time of the monotonic clock.
pub fn clock() -> Instant {
    Instant::now()
}

/// An event that fibers can wait for.
pub(crate) struct Signal {
    key: u64,
    /// Whether a fiber may be waiting, so that waking is worth a call of the server.
    has_waiters: Cell<bool>,
}

impl Signal {
    pub fn new() -> Signal {
        static NEXT_KEY: AtomicU64 = AtomicU64::new(0);
        Signal { key: NEXT_KEY.fetch_add(1, Ordering::Relaxed), has_waiters: Cell::new(false) }
    }

    /// Waits until `is_done`, which is checked after each wake. Returns `false` at `deadline`, but
    /// not before other fibers have had a chance to run, or if this code cannot wait at all.
    pub fn wait_until(&self, deadline: Option<Instant>, is_done: impl Fn() -> bool) -> bool {
        while !is_done() {
            let timeout_us = deadline.map(|at| micros(at.duration_since(Instant::now())));
            self.has_waiters.set(true);
            let has_failed = call(&HostCall::Wait { key: self.key, timeout_us }).is_err();
            if has_failed || deadline.is_some_and(|at| Instant::now() >= at) {
                return is_done();
            }
        }
        true
    }

    pub fn wake(&self) {
        if self.has_waiters.replace(false) {
            let _ = call(&HostCall::Wake { key: self.key });
        }
    }
}

/// A lock that a fiber may hold across calls of the database.
pub struct Mutex<T> {
    value: RefCell<T>,
    released: Signal,
}

/// Access to the value of a locked [`Mutex`].
pub struct MutexGuard<'a, T> {
    value: RefMut<'a, T>,
    released: &'a Signal,
}

impl<T> Mutex<T> {
    /// Creates an unlocked mutex.
    pub fn new(value: T) -> Mutex<T> {
        Mutex { value: RefCell::new(value), released: Signal::new() }
    }

    /// Waits for the lock.
    ///
    /// # Panics
    /// Panics if the lock is held and the caller cannot wait, as in a destructor during unwinding.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.released.wait_until(None, || self.value.try_borrow_mut().is_ok());
        self.try_lock().expect("the mutex is locked, and this code cannot wait")
    }

    /// Takes the lock if it is free.
    pub fn try_lock(&self) -> Option<MutexGuard<'_, T>> {
        Some(MutexGuard { value: self.value.try_borrow_mut().ok()?, released: &self.released })
    }

    /// Returns the value.
    pub fn into_inner(self) -> T {
        self.value.into_inner()
    }
}

impl<T: Default> Default for Mutex<T> {
    fn default() -> Mutex<T> {
        Mutex::new(T::default())
    }
}

impl<T> Deref for MutexGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

impl<T> DerefMut for MutexGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.value
    }
}

impl<T> Drop for MutexGuard<'_, T> {
    fn drop(&mut self) {
        // The waiters run only after this fiber has paused, by which time the borrow has ended.
        self.released.wake();
    }
}

/// A bounded queue between fibers. Clones refer to the same queue.
pub struct Channel<T>(Rc<Queue<T>>);

struct Queue<T> {
    items: RefCell<VecDeque<T>>,
    capacity: usize,
    is_closed: Cell<bool>,
    changed: Signal,
}

/// The reason why a value was not sent, with the value.
#[derive(Debug, PartialEq, Eq)]
pub enum SendError<T> {
    /// The channel stayed full.
    Timeout(T),
    /// The channel is closed.
    Disconnected(T),
}

/// The reason why no value was received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecvError {
    /// The channel stayed empty.
    Timeout,
    /// The channel is closed and empty.
    Disconnected,
}

impl<T> Clone for Channel<T> {
    fn clone(&self) -> Channel<T> {
        Channel(self.0.clone())
    }
}

impl<T> Channel<T> {
    /// Creates a channel that holds up to `size` values, and at least one.
    pub fn new(size: u32) -> Channel<T> {
        let (items, is_closed, capacity) =
            (RefCell::default(), Cell::new(false), size.max(1) as usize);
        Channel(Rc::new(Queue { items, capacity, is_closed, changed: Signal::new() }))
    }

    /// Waits for room and appends `value`. Returns it if the channel is closed.
    pub fn send(&self, value: T) -> Result<(), T> {
        self.send_until(value, None)
            .map_err(|(SendError::Timeout(value) | SendError::Disconnected(value))| value)
    }

    /// Waits for room for at most `timeout`, and appends `value`.
    pub fn send_timeout(&self, value: T, timeout: Duration) -> Result<(), SendError<T>> {
        self.send_until(value, Some(Instant::now() + timeout))
    }

    /// Waits for a value. Returns `None` if the channel is closed and empty.
    pub fn recv(&self) -> Option<T> {
        self.recv_until(None).ok()
    }

    /// Waits for a value for at most `timeout`.
    pub fn recv_timeout(&self, timeout: Duration) -> Result<T, RecvError> {
        self.recv_until(Some(Instant::now() + timeout))
    }

    /// Makes all further sends fail.
    pub fn close(self) {
        self.0.is_closed.set(true);
        self.0.changed.wake();
    }

    /// Returns whether the channel has been closed.
    pub fn is_closed(&self) -> bool {
        self.0.is_closed.get()
    }

    /// Returns the number of values in the channel.
    pub fn count(&self) -> u32 {
        self.0.items.borrow().len() as u32
    }

    /// Returns whether the channel holds no value.
    pub fn is_empty(&self) -> bool {
        self.count() == 0
    }

    fn send_until(&self, value: T, deadline: Option<Instant>) -> Result<(), SendError<T>> {
        let may_proceed = || self.is_closed() || self.0.items.borrow().len() < self.0.capacity;
        match self.0.changed.wait_until(deadline, may_proceed) {
            false => return Err(SendError::Timeout(value)),
            true if self.is_closed() => return Err(SendError::Disconnected(value)),
            true => self.0.items.borrow_mut().push_back(value),
        }
        self.0.changed.wake();
        Ok(())
    }

    fn recv_until(&self, deadline: Option<Instant>) -> Result<T, RecvError> {
        if !self.0.changed.wait_until(deadline, || self.is_closed() || !self.is_empty()) {
            return Err(RecvError::Timeout);
        }
        let value = self.0.items.borrow_mut().pop_front();
        self.0.changed.wake();
        value.ok_or(RecvError::Disconnected)
    }
}
