//! The interfaces through which a job reaches a cluster and an object store, and its retry policy.

#![expect(async_fn_in_trait, reason = "a future stays on its thread")]

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use basalt_base::{SqlError, SqlResult, SqlState, Timestamp, Wire};
use bytes::Bytes;

use crate::protocol::{Request, decode};

/// The delay before a failed step is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The number of failures without progress after which a job gives up on a cluster.
const CLUSTER_FAILURES_MAX: u32 = 120;
/// The same for an object store, whose client has retries of its own.
const STORE_FAILURES_MAX: u32 = 6;

/// The access to objects that a task needs. The name of an object has the form `folder/file`.
///
/// All methods fail with `58030`. A change that has failed may have taken effect.
pub trait Objects {
    /// Durably and atomically creates an object. Returns `false` if it already exists.
    async fn create(&mut self, name: &str, contents: Bytes) -> SqlResult<bool>;

    /// Returns the contents of an object, or `None` if it does not exist.
    async fn get(&mut self, name: &str) -> SqlResult<Option<Bytes>>;

    /// Returns the keys for the objects in this store, or `None` if encryption is unavailable.
    fn cipher(&self) -> Option<&dyn Cipher> {
        None
    }
}

/// A directory or a bucket. Its methods fail like those of [`Objects`].
pub trait ObjectStore: Objects {
    /// Returns the names of all folders, in any order.
    async fn folders(&mut self) -> SqlResult<Vec<String>>;

    /// Returns the files in `folder` with their sizes in bytes, in any order.
    async fn files(&mut self, folder: &str) -> SqlResult<Vec<(String, u64)>>;

    /// Deletes an object if it exists.
    async fn delete(&mut self, name: &str) -> SqlResult<()>;
}

/// The encryption of objects as age files.
pub trait Cipher {
    /// Returns the sorted public keys for which new objects are encrypted. If there are none, new
    /// objects are not encrypted.
    fn recipients(&self) -> &[String];

    /// Returns a file with `object` for the recipients, and with `summary` for every reader. The
    /// job that writes the backup can decrypt it.
    fn encrypt(&self, object: &[u8], summary: &[u8]) -> Bytes;

    /// Returns the readable contents of `file`, or `None` if it is damaged.
    fn decrypt(&self, file: &[u8]) -> Option<Decrypted>;
}

/// The part of an encrypted file that a [`Cipher`] can read.
#[derive(Debug, PartialEq, Eq)]
pub enum Decrypted {
    Object(Bytes),
    /// The summary, because the cipher has no matching identity.
    Summary(Bytes),
}

/// A store in memory, for tests.
impl Objects for BTreeMap<String, Bytes> {
    async fn create(&mut self, name: &str, contents: Bytes) -> SqlResult<bool> {
        let is_new = !self.contains_key(name);
        self.entry(name.to_owned()).or_insert(contents);
        Ok(is_new)
    }

    async fn get(&mut self, name: &str) -> SqlResult<Option<Bytes>> {
        Ok(BTreeMap::get(self, name).cloned())
    }
}

impl ObjectStore for BTreeMap<String, Bytes> {
    async fn folders(&mut self) -> SqlResult<Vec<String>> {
        let folders = self.keys().filter_map(|name| Some(name.split_once('/')?.0.to_owned()));
        Ok(BTreeSet::from_iter(folders).into_iter().collect())
    }

    async fn files(&mut self, folder: &str) -> SqlResult<Vec<(String, u64)>> {
        let file = |(name, contents): (&String, &Bytes)| {
            Some((name.strip_prefix(folder)?.strip_prefix('/')?.to_owned(), contents.len() as u64))
        };
        Ok(self.iter().filter_map(file).collect())
    }

    async fn delete(&mut self, name: &str) -> SqlResult<()> {
        self.remove(name);
        Ok(())
    }
}

/// An unencrypted store that a job shares with simulated instances. The methods of `O` must block.
impl<O: Objects> Objects for Rc<RefCell<O>> {
    async fn create(&mut self, name: &str, contents: Bytes) -> SqlResult<bool> {
        run_blocking(self.borrow_mut().create(name, contents))
    }

    async fn get(&mut self, name: &str) -> SqlResult<Option<Bytes>> {
        run_blocking(self.borrow_mut().get(name))
    }
}

impl<O: ObjectStore> ObjectStore for Rc<RefCell<O>> {
    async fn folders(&mut self) -> SqlResult<Vec<String>> {
        run_blocking(self.borrow_mut().folders())
    }

    async fn files(&mut self, folder: &str) -> SqlResult<Vec<(String, u64)>> {
        run_blocking(self.borrow_mut().files(folder))
    }

    async fn delete(&mut self, name: &str) -> SqlResult<()> {
        run_blocking(self.borrow_mut().delete(name))
    }
}

/// A superuser's connection to a cluster, and the user who has started the job.
pub trait Session {
    /// Executes [`STATEMENT`](crate::protocol::STATEMENT), after reconnecting if necessary.
    ///
    /// # Errors
    /// The server's error, or `08006` if the connection fails.
    async fn execute(&mut self, request: Bytes) -> SqlResult<Bytes>;

    /// Like [`Session::execute`], but prefers the instance whose `host:port` is `address`.
    async fn execute_at(&mut self, _address: &str, request: Bytes) -> SqlResult<Bytes> {
        self.execute(request).await
    }

    async fn sleep(&mut self, time: Duration);

    fn report(&mut self, progress: Progress<'_>);
}

/// An event of a running job.
#[derive(Clone, Copy, Debug)]
pub enum Progress<'a> {
    /// The job has begun or resumed writing the backup with this ID.
    Writing(&'a str),
    /// The existing rows are being copied, and `done` of about `total` are stored.
    Copied { done: u64, total: u64 },
    /// The backup can restore the cluster as of this stamp.
    Archived(Timestamp),
    /// The objects of the backup with this ID are being checked.
    Verifying(&'a str),
    /// A restore has checked `done` of `total` objects.
    Verified { done: u64, total: u64 },
    /// A restore has applied `done` of `total` objects.
    Restored { done: u64, total: u64 },
    /// A step has failed and will be repeated.
    Retrying(&'a SqlError),
    /// A backup cannot be continued because of `cause`, so a new one begins.
    Abandoned { backup: &'a str, cause: &'a SqlError },
}

/// Runs a job whose session and store block. Panics if one of them returns `Pending` instead.
pub fn run_blocking<T>(job: impl Future<Output = T>) -> T {
    match pin!(job).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => panic!("a blocking job is suspended"),
    }
}

/// Executes `request`, and decodes the response.
pub async fn call<T: Wire>(session: &mut impl Session, request: &Request) -> SqlResult<T> {
    decode(session.execute(request.encode()).await?)
}

/// The failures of a job since it last made progress.
#[derive(Debug, Default)]
pub(crate) struct Failures {
    count: u32,
    /// Whether the job never gives up because of errors that may go away.
    pub is_unlimited: bool,
}

impl Failures {
    pub fn reset(&mut self) {
        self.count = 0;
    }

    /// Waits before the next attempt, or returns `error` if there is none.
    pub async fn wait(&mut self, session: &mut impl Session, error: SqlError) -> SqlResult<()> {
        let limit = match (error.state, &error.state.code()[..2]) {
            (SqlState::IoError, _) => STORE_FAILURES_MAX,
            (SqlState::ProtocolViolation, _) => 0,
            (SqlState::ObjectInUse | SqlState::TooManyConnections, _) => CLUSTER_FAILURES_MAX,
            (_, "08" | "40" | "57") => CLUSTER_FAILURES_MAX,
            _ => 0,
        };
        self.count += 1;
        if limit == 0 || self.count > limit && !self.is_unlimited {
            return Err(error);
        }
        session.report(Progress::Retrying(&error));
        session.sleep(RETRY_DELAY).await;
        Ok(())
    }
}

/// Returns the error (`40001`) for a step that another job, or an earlier attempt, has overtaken.
pub(crate) fn overtaken(message: String) -> SqlError {
    SqlError::new(SqlState::SerializationFailure, message)
}
