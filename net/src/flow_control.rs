//! Per-connection flow control: lets the reactor pause or stop the tasks that serve a connection.

use std::cell::{Cell, RefCell};
use std::task::{Context, Poll, Waker};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FlowState {
    Open,
    /// Reading is paused, but writing continues.
    Paused,
    /// The connection is shut down, so the tasks that read from it and write to it must exit.
    ShutDown,
}

/// The signal with which the reactor pauses or shuts down a connection's background tasks: the one
/// that reads input and the one that writes blocked output.
#[derive(Debug)]
pub struct FlowControl {
    state: Cell<FlowState>,
    read_waker: RefCell<Option<Waker>>,
    write_waker: RefCell<Option<Waker>>,
}

/// The error that tells a connection's task to exit because the connection was shut down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectionShutDown;

impl Default for FlowControl {
    fn default() -> FlowControl {
        FlowControl {
            state: Cell::new(FlowState::Open),
            read_waker: RefCell::new(None),
            write_waker: RefCell::new(None),
        }
    }
}

impl FlowControl {
    /// Pauses or resumes reading. Has no effect after shutdown.
    pub fn set_paused(&self, paused: bool) {
        match (self.state.get(), paused) {
            (FlowState::Open, true) => self.state.set(FlowState::Paused),
            (FlowState::Paused, false) => {
                self.state.set(FlowState::Open);
                wake(&self.read_waker);
            }
            _ => {}
        }
    }

    /// Shuts the connection down and wakes both tasks so that they exit.
    pub fn shut_down(&self) {
        self.state.set(FlowState::ShutDown);
        wake(&self.read_waker);
        wake(&self.write_waker);
    }

    /// Wakes the task that reads, even if reading is paused.
    pub fn wake_reader(&self) {
        wake(&self.read_waker);
    }

    pub fn is_shut_down(&self) -> bool {
        self.state.get() == FlowState::ShutDown
    }

    /// Returns `Ready(Ok)` if the task may read, `Pending` while reading is paused, and
    /// `Ready(Err)` after shutdown. The task is woken on resume or shutdown.
    pub fn poll_may_read(&self, context: &mut Context<'_>) -> Poll<Result<(), ConnectionShutDown>> {
        let result = match self.state.get() {
            FlowState::Open => Poll::Ready(Ok(())),
            FlowState::Paused => Poll::Pending,
            FlowState::ShutDown => return Poll::Ready(Err(ConnectionShutDown)),
        };
        register_waker(&self.read_waker, context);
        result
    }

    /// Returns an error if the connection is shut down. Otherwise, registers the task to be woken
    /// on shutdown.
    pub fn poll_may_write(&self, context: &mut Context<'_>) -> Result<(), ConnectionShutDown> {
        if self.is_shut_down() {
            return Err(ConnectionShutDown);
        }
        register_waker(&self.write_waker, context);
        Ok(())
    }
}

fn wake(slot: &RefCell<Option<Waker>>) {
    if let Some(waker) = slot.borrow_mut().take() {
        waker.wake();
    }
}

fn register_waker(slot: &RefCell<Option<Waker>>, context: &Context<'_>) {
    let mut slot = slot.borrow_mut();
    if !slot.as_ref().is_some_and(|registered| registered.will_wake(context.waker())) {
        *slot = Some(context.waker().clone());
    }
}
