//! One attempt at a transaction, which begins on the owner of its first statement's key.

use std::fmt;
use std::sync::Arc;

use basalt_router::{Key, Target};
use bytes::Bytes;
use tokio::sync::Mutex;
use tokio_postgres::{IsolationLevel, Row};

use crate::cluster::{Cluster, Lease};
use crate::error::{Cause, Error, Failure};
use crate::retry::RetryBudget;
use crate::statement::{Params, Request, Response};

/// The modes of a transaction. The defaults are those of the server.
#[derive(Clone, Copy, Debug, Default)]
pub struct TransactionOptions {
    isolation: Option<IsolationLevel>,
    is_read_only: bool,
}

impl TransactionOptions {
    /// Sets the isolation level.
    #[must_use]
    pub fn isolation(self, level: IsolationLevel) -> TransactionOptions {
        TransactionOptions { isolation: Some(level), ..self }
    }

    /// Makes the transaction `READ ONLY`, which lets a follower run it. If it is serializable, it
    /// reads one snapshot of the whole cluster, and taking that briefly delays all writers.
    #[must_use]
    pub fn read_only(self) -> TransactionOptions {
        TransactionOptions { is_read_only: true, ..self }
    }

    fn begin_statement(self) -> String {
        let isolation = match self.isolation {
            None => "",
            Some(IsolationLevel::ReadUncommitted) => " ISOLATION LEVEL READ UNCOMMITTED",
            Some(IsolationLevel::ReadCommitted) => " ISOLATION LEVEL READ COMMITTED",
            Some(IsolationLevel::RepeatableRead) => " ISOLATION LEVEL REPEATABLE READ",
            Some(_) => " ISOLATION LEVEL SERIALIZABLE",
        };
        ["BEGIN", isolation, if self.is_read_only { " READ ONLY" } else { "" }].concat()
    }
}

/// A handle to the running attempt of a transaction. See [`Client::transaction`].
///
/// Its statements run one at a time, in the order in which they are first polled. After an error,
/// the transaction can only continue with `ROLLBACK TO SAVEPOINT`.
///
/// [`Client::transaction`]: crate::Client::transaction
pub struct Transaction {
    attempt: Arc<Attempt>,
}

impl Transaction {
    /// Returns the number of earlier attempts at this transaction.
    pub fn retries(&self) -> u32 {
        self.attempt.retries
    }

    /// Runs a statement and returns its rows.
    pub async fn query(&self, sql: &str, params: Params<'_>) -> Result<Vec<Row>, Error> {
        Ok(self.attempt.run(Request::new(sql, params)).await?.rows)
    }

    /// Runs a statement and returns its only row. Fails with [`Error::RowCount`] if there is none
    /// or more than one.
    pub async fn query_one(&self, sql: &str, params: Params<'_>) -> Result<Row, Error> {
        self.attempt.run(Request::new(sql, params)).await?.exactly_one()
    }

    /// Runs a statement and returns its row, if any. Fails with [`Error::RowCount`] if there is
    /// more than one.
    pub async fn query_opt(&self, sql: &str, params: Params<'_>) -> Result<Option<Row>, Error> {
        self.attempt.run(Request::new(sql, params)).await?.at_most_one()
    }

    /// Runs a statement and returns the number of rows that it affected.
    pub async fn execute(&self, sql: &str, params: Params<'_>) -> Result<u64, Error> {
        Ok(self.attempt.run(Request::new(sql, params)).await?.affected)
    }

    /// Runs `COPY … FROM STDIN` with `data` as its input, and returns the number of rows.
    pub async fn copy_in(&self, sql: &str, data: Bytes) -> Result<u64, Error> {
        Ok(self.attempt.run(Request::copy(sql, &data)).await?.affected)
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").field("retries", &self.retries()).finish_non_exhaustive()
    }
}

pub(crate) struct Attempt {
    pub cluster: Arc<Cluster>,
    /// The key that the application has named, which overrides that of the first statement.
    pub key: Option<Key>,
    pub options: TransactionOptions,
    pub retries: u32,
    pub state: Mutex<AttemptState>,
}

#[derive(Default)]
pub(crate) struct AttemptState {
    /// The connection, from the first statement until the attempt ends.
    lease: Option<Lease>,
    /// The failure that keeps the transaction from committing. It is recorded here because the
    /// application may swallow or wrap the error, and `COMMIT` would then silently roll back.
    failure: Option<Failure>,
    /// Whether a statement is running, or its future was dropped before it completed.
    is_running: bool,
    has_ended: bool,
}

const ABANDONED: &str = "a statement of the transaction was dropped before it completed";

impl Attempt {
    pub fn handle(self: &Arc<Self>) -> Transaction {
        Transaction { attempt: self.clone() }
    }

    async fn run(&self, request: Request<'_>) -> Result<Response, Error> {
        request.check_copy()?;
        let state = &mut *self.state.lock().await;
        if state.has_ended {
            return Err(Error::Usage("the transaction has ended"));
        }
        if state.is_running {
            return Err(Error::Usage(ABANDONED));
        }
        if request.ends_transaction() {
            return Err(Error::Usage("a transaction ends when its closure returns"));
        }
        if let Some(failure) = &state.failure {
            let has_connection = state.lease.as_ref().is_some_and(Lease::is_clean);
            if failure.cause != Cause::Final
                || !has_connection
                || !request.starts_with(&["ROLLBACK"])
            {
                return Err(failure.error.clone());
            }
        }
        state.is_running = true;
        let result = self.send(&mut state.lease, request).await;
        state.is_running = false;
        state.failure = result.as_ref().err().cloned();
        result.map_err(|failure| failure.error)
    }

    async fn send(
        &self,
        lease: &mut Option<Lease>,
        request: Request<'_>,
    ) -> Result<Response, Failure> {
        match lease {
            Some(lease) => lease.run(request).await,
            None => lease.insert(Box::pin(self.begin(request)).await?).run(request).await,
        }
    }

    /// Begins the transaction on the best instance for its `first` statement.
    ///
    /// A stopping instance closes its sessions between transactions. Nothing has run at that point,
    /// so the transaction starts elsewhere without repeating the caller's closure.
    async fn begin(&self, first: Request<'_>) -> Result<Lease, Failure> {
        let mut budget = RetryBudget::new(&self.cluster.config);
        loop {
            match self.try_begin(first).await {
                Ok(lease) => return Ok(lease),
                Err(failure) if self.cluster.wait_for_retry(&mut budget, failure.cause).await => {}
                // Repeating the closure would only wait for the failover timeout again.
                Err(failure) => return Err(Failure::new(failure.error, Cause::Final)),
            }
        }
    }

    async fn try_begin(&self, first: Request<'_>) -> Result<Lease, Failure> {
        let key = match &self.key {
            Some(key) => Some(key.clone()),
            None => self.cluster.target(first).await?.key,
        };
        let target = Target { key, is_read_only: self.options.is_read_only };
        let mut lease = self.cluster.lease(&target).await?;
        lease.is_in_transaction = true;
        // `BEGIN` is not pipelined, because the first statement would commit by itself if it
        // failed.
        lease.run(Request::new(&self.options.begin_statement(), &[])).await?;
        Ok(lease)
    }

    /// Ends the attempt. Commits if `should_commit` is set and no statement has failed, and rolls
    /// back otherwise. Returns the failure of a statement or of the commit, if any.
    pub async fn finish(&self, should_commit: bool) -> Result<(), Failure> {
        let state = &mut *self.state.lock().await;
        state.has_ended = true;
        let abandoned = state.is_running.then(|| Failure::usage(ABANDONED));
        let failure = state.failure.take().or(abandoned);
        let Some(mut lease) = state.lease.take() else { return failure.map_or(Ok(()), Err) };
        if should_commit && failure.is_none() {
            let commit = lease.prepare("COMMIT").await?;
            let result = lease.execute(&commit, Request::new("COMMIT", &[])).await;
            // Only a conflict is known to come from `COMMIT` itself, which ends the transaction.
            lease.is_in_transaction =
                result.as_ref().is_err_and(|failure| failure.cause != Cause::Conflict);
            return result.map(drop).map_err(Failure::at_commit);
        }
        if lease.is_clean() {
            lease.is_in_transaction = lease.run(Request::new("ROLLBACK", &[])).await.is_err();
        }
        failure.map_or(Ok(()), Err)
    }
}
