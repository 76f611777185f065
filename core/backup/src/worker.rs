//! Runs [tasks](crate::tasks) in the process of an instance, so that their data bypasses the job.
//!
//! Compression, encryption and the store would stall an instance, so its host has a thread with a
//! [`Worker`]. That runs the same code as a job does, with the instance as its session:
//!
//! ```text
//!   job ── Delegate ──► instance ── Start ─────► worker
//!                                ◄─ Request ───         as often as the task needs
//!                                ── Response ──►
//!                                                worker ◄──► the task's object
//!       ◄── outcome ───          ◄─ Finished ──
//! ```
//! The job sends a *grant* with each task, which gives access to that task's object. Only hosts
//! interpret grants, and nothing stores them.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState, wire_enum};
use bytes::Bytes;

use crate::environment::{Objects, Progress, Session};
use crate::protocol::{Delegation, Order, Request, decode, encode, encode_rows};
use crate::tasks::{Outcome, Task};

/// The memory that a task can take, in bytes: an object's contents in up to three forms.
pub const TASK_BYTES: usize = 48 << 20;

/// A message from an instance to its worker, about one task.
#[derive(Debug)]
pub enum Input {
    Start(Order),
    /// The result of the last [`Output::Request`].
    Response(Bytes),
    Failure(SqlError),
}

/// The worker's reply to an [`Input`].
#[derive(Debug)]
pub enum Output {
    /// An encoded request that the instance must execute.
    Request(Bytes),
    /// The response to [`Request::Delegate`].
    Finished(Bytes),
    Failed(SqlError),
}

/// The tasks that are running on behalf of one instance.
#[derive(Default)]
pub struct Worker {
    running: BTreeMap<u64, RunningTask>,
}

/// A task that is waiting for the response to a request.
struct RunningTask {
    future: Pin<Box<dyn Future<Output = SqlResult<Outcome>>>>,
    session: WorkerSession,
}

/// A session that suspends its task for each request.
#[derive(Clone, Default)]
struct WorkerSession {
    request: Rc<Cell<Option<Bytes>>>,
    response: Rc<Cell<Option<SqlResult<Bytes>>>>,
}

/// Returns the request that makes an instance run `task` with `grant`. Its response is an
/// [`Outcome`].
pub fn delegation(task: &Task, grant: Bytes) -> Request {
    let order = Order(encode(&(task.clone(), grant)));
    Request::Delegate(Delegation { place: task.place.clone(), order })
}

/// Returns whether a job should run a task itself after its delegation has failed with `error`:
/// the instance cannot reach the object, lacks the memory, or has no worker in its release.
pub fn is_declined(error: &SqlError) -> bool {
    matches!(error.state, SqlState::IoError | SqlState::OutOfMemory | SqlState::FeatureNotSupported)
}

impl Input {
    /// Returns the argument for [`Worker::step`].
    pub fn encode(&self) -> Bytes {
        let bytes = if let Input::Response(response) = self { response.len() } else { 0 };
        encode_rows(self, bytes)
    }
}

impl Worker {
    /// Passes the encoded [`Input`] to the task `number`, runs that until its next request or its
    /// end, and returns the encoded [`Output`]. `open` turns the grant of a new task into a store,
    /// whose methods must block.
    pub fn step<O: Objects + 'static>(
        &mut self,
        number: u64,
        input: Bytes,
        open: impl FnOnce(Bytes) -> SqlResult<O>,
    ) -> Bytes {
        let output = self.advance(number, input, open).unwrap_or_else(Output::Failed);
        let bytes = if let Output::Request(request) = &output { request.len() } else { 0 };
        encode_rows(&output, bytes)
    }

    fn advance<O: Objects + 'static>(
        &mut self,
        number: u64,
        input: Bytes,
        open: impl FnOnce(Bytes) -> SqlResult<O>,
    ) -> SqlResult<Output> {
        let waiting = self.running.remove(&number);
        let mut task = match (decode::<Input>(input)?, waiting) {
            (Input::Start(Order(order)), None) => {
                let (task, grant) = decode::<(Task, Bytes)>(order)?;
                RunningTask::new(task, open(grant)?)
            }
            (Input::Response(response), Some(task)) => task.with_response(Ok(response)),
            (Input::Failure(error), Some(task)) => task.with_response(Err(error)),
            _ => return Err(SqlError::internal("unexpected message for a backup task")),
        };
        let polled = task.future.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        if let Poll::Ready(outcome) = polled {
            return Ok(Output::Finished(encode(&outcome?)));
        }
        let request = task.session.request.take().expect("a task waits only for its session");
        self.running.insert(number, task);
        Ok(Output::Request(request))
    }
}

impl RunningTask {
    fn new(task: Task, mut store: impl Objects + 'static) -> RunningTask {
        let session = WorkerSession::default();
        let mut own = session.clone();
        let future = Box::pin(async move { task.run(&mut own, &mut store).await });
        RunningTask { future, session }
    }

    fn with_response(self, response: SqlResult<Bytes>) -> RunningTask {
        self.session.response.set(Some(response));
        self
    }
}

impl Session for WorkerSession {
    async fn execute(&mut self, request: Bytes) -> SqlResult<Bytes> {
        self.request.set(Some(request));
        poll_fn(|_| self.response.take().map_or(Poll::Pending, Poll::Ready)).await
    }

    /// Returns at once. Only a job waits, between its tasks.
    async fn sleep(&mut self, _: Duration) {}

    fn report(&mut self, _: Progress<'_>) {}
}

wire_enum!(Input {
    0 = Start(order),
    1 = Response(response),
    2 = Failure(error),
});
wire_enum!(Output {
    0 = Request(request),
    1 = Finished(outcome),
    2 = Failed(error),
});
