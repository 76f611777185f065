//! Per-connection flow control: lets the reactor pause or stop the tasks that serve a connection.

use std::cell::{Cell, RefCell};
use std::task::{Context, Poll, Waker};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Open,
    /// Reading is paused, but writing continues.
    Paused,
    /// Both tasks must exit.
    Shut,
}

/// The state that the reactor shares with a connection's read task and draining task, with their
/// wakers.
#[derive(Debug)]
pub struct Gate {
    state: Cell<State>,
    reading: RefCell<Option<Waker>>,
    writing: RefCell<Option<Waker>>,
}

/// The error that tells a connection's task to exit because the connection was shut down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shut;

impl Default for Gate {
    fn default() -> Gate {
        Gate {
            state: Cell::new(State::Open),
            reading: RefCell::new(None),
            writing: RefCell::new(None),
        }
    }
}

impl Gate {
    /// Pauses or resumes reading. Has no effect after shutdown.
    pub fn set_paused(&self, paused: bool) {
        match (self.state.get(), paused) {
            (State::Open, true) => self.state.set(State::Paused),
            (State::Paused, false) => {
                self.state.set(State::Open);
                wake(&self.reading);
            }
            _ => {}
        }
    }

    /// Shuts the connection down and wakes both tasks so that they exit.
    pub fn shut(&self) {
        self.state.set(State::Shut);
        wake(&self.reading);
        wake(&self.writing);
    }

    pub fn is_shut(&self) -> bool {
        self.state.get() == State::Shut
    }

    /// Returns `Ready(Ok)` if the task may read, `Pending` while reading is paused, and
    /// `Ready(Err)` after shutdown. The task is woken on resume or shutdown.
    pub fn poll_may_read(&self, context: &mut Context<'_>) -> Poll<Result<(), Shut>> {
        let answer = match self.state.get() {
            State::Open => Poll::Ready(Ok(())),
            State::Paused => Poll::Pending,
            State::Shut => return Poll::Ready(Err(Shut)),
        };
        leave(&self.reading, context);
        answer
    }

    /// Returns an error if the connection is shut down. Otherwise, registers the task to be woken
    /// on shutdown.
    pub fn poll_may_write(&self, context: &mut Context<'_>) -> Result<(), Shut> {
        if self.is_shut() {
            return Err(Shut);
        }
        leave(&self.writing, context);
        Ok(())
    }
}

fn wake(slot: &RefCell<Option<Waker>>) {
    if let Some(waker) = slot.borrow_mut().take() {
        waker.wake();
    }
}

fn leave(slot: &RefCell<Option<Waker>>, context: &Context<'_>) {
    let mut slot = slot.borrow_mut();
    if !slot.as_ref().is_some_and(|left| left.will_wake(context.waker())) {
        *slot = Some(context.waker().clone());
    }
}
