//! The client's public interface, and its retry loops.

use std::fmt;
use std::sync::Arc;

use basalt_router::{Key, KeyValue, Target};
use bytes::Bytes;
use tokio::task::JoinHandle;
use tokio_postgres::Row;

use crate::cluster::Cluster;
use crate::config::Config;
use crate::error::{Cause, Error, Failure};
use crate::lock;
use crate::refresh::{self, Refresher};
use crate::retry::RetryBudget;
use crate::statement::{Params, Request, Response};
use crate::tracker::Statistics;
use crate::transaction::{Attempt, Transaction, TransactionOptions};

/// The commands that would leave state on a pooled connection for unrelated work to find.
const SESSION_COMMANDS: [&str; 6] = ["BEGIN", "START", "SET", "LISTEN", "DEALLOCATE", "DISCARD"];

/// A handle to a cluster. Clones share the connections, which close with the last clone.
///
/// The methods that run one statement commit it, and retry it as the [crate documentation](crate)
/// describes. They fail with [`Error::Usage`] for statements such as `BEGIN` and `SET`, which need
/// [`Client::transaction`] or [`Client::session`].
#[derive(Clone)]
pub struct Client {
    cluster: Arc<Cluster>,
    key: Option<Key>,
    _background: Arc<AbortOnDrop>,
}

struct AbortOnDrop(JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Client {
    /// Connects to the first host of `config` that responds, and fetches the topology from it. Must
    /// be called within a Tokio runtime, on which the client spawns tasks.
    ///
    /// # Errors
    /// Fails if a server rejects the credentials, or with the last host's error if none responds.
    pub async fn connect(config: Config) -> Result<Client, Error> {
        let (cluster, address, connection) = Cluster::open(config).await?;
        let cluster = Arc::new(cluster);
        let task = if cluster.is_basalt {
            let source = Some((address, connection));
            let mut refresher = Refresher { cluster: cluster.clone(), source };
            refresher.refresh().await;
            tokio::spawn(refresher.run())
        } else {
            tokio::spawn(refresh::prune_periodically(cluster.clone()))
        };
        Ok(Client { cluster, key: None, _background: Arc::new(AbortOnDrop(task)) })
    }

    /// Returns whether the server is Basalt instead of, for example, PostgreSQL.
    pub fn is_basalt(&self) -> bool {
        self.cluster.is_basalt
    }

    /// Returns the counters of this client and its clones.
    pub fn statistics(&self) -> Statistics {
        *lock(&self.cluster.tracker.statistics)
    }

    /// Returns a clone that sends all its work to the owner of the distribution key whose columns
    /// have the given values. Use it if the first statement of a transaction has another key or
    /// none, and for `COPY`. The key never affects results.
    ///
    /// ```no_run
    /// # use basalt_client::{Client, Error, KeyValue};
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let tenant = client.with_key(&[KeyValue::Integer(42)]);
    /// tenant.copy_in("COPY event (tenant, id) FROM STDIN", "42\t1\n42\t2\n".into()).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_key(&self, values: &[KeyValue<'_>]) -> Client {
        Client { key: Some(Key::new(values)), ..self.clone() }
    }

    /// Runs a statement and returns its rows.
    pub async fn query(&self, sql: &str, params: Params<'_>) -> Result<Vec<Row>, Error> {
        Ok(self.run(Request::new(sql, params)).await?.rows)
    }

    /// Runs a statement and returns its only row. Fails with [`Error::RowCount`] if there is none
    /// or more than one.
    pub async fn query_one(&self, sql: &str, params: Params<'_>) -> Result<Row, Error> {
        self.run(Request::new(sql, params)).await?.exactly_one()
    }

    /// Runs a statement and returns its row, if any. Fails with [`Error::RowCount`] if there is
    /// more than one.
    pub async fn query_opt(&self, sql: &str, params: Params<'_>) -> Result<Option<Row>, Error> {
        self.run(Request::new(sql, params)).await?.at_most_one()
    }

    /// Runs a statement and returns the number of rows that it affected.
    pub async fn execute(&self, sql: &str, params: Params<'_>) -> Result<u64, Error> {
        Ok(self.run(Request::new(sql, params)).await?.affected)
    }

    /// Runs `COPY … FROM STDIN` with `data` as its input, and returns the number of rows.
    pub async fn copy_in(&self, sql: &str, data: Bytes) -> Result<u64, Error> {
        Ok(self.run(Request::copy(sql, &data)).await?.affected)
    }

    async fn run(&self, request: Request<'_>) -> Result<Response, Error> {
        request.check_copy()?;
        if request.starts_with(&SESSION_COMMANDS) {
            return Err(Error::Usage("the statement needs a transaction or a session of its own"));
        }
        let mut budget = RetryBudget::new(&self.cluster.config);
        loop {
            match self.run_once(request).await {
                Ok(response) => return Ok(response),
                Err(failure) if self.cluster.wait_for_retry(&mut budget, failure.cause).await => {}
                Err(failure) => return Err(failure.error),
            }
        }
    }

    async fn run_once(&self, request: Request<'_>) -> Result<Response, Failure> {
        let mut target = self.cluster.target(request).await?;
        target.key = self.key.clone().or(target.key);
        let result = self.cluster.lease(&target).await?.run_and_commit(request).await;
        result.map_err(|failure| match failure.cause {
            // A procedure may have committed a part of its work before it failed.
            Cause::Conflict | Cause::Unavailable if request.starts_with(&["CALL", "DO"]) => {
                Failure::new(failure.error, Cause::Final)
            }
            _ => failure,
        })
    }

    /// Runs `body` in a transaction, which commits if it returns `Ok` and rolls back otherwise.
    ///
    /// The transaction begins with its first statement, on the owner of that statement's key. If it
    /// fails because of a conflict or an unavailable instance, `body` is called again, whatever it
    /// has returned. It should therefore have no effects outside the transaction.
    ///
    /// # Errors
    /// Returns the error of `body` or of the commit. If `body` returns `Ok` although a statement
    /// has failed, nothing is committed and that statement's error is returned.
    pub async fn transaction<T, E, F>(&self, body: impl FnMut(Transaction) -> F) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        self.transaction_with(TransactionOptions::default(), body).await
    }

    /// Runs `body` like [`Client::transaction`], in a transaction with the given modes.
    pub async fn transaction_with<T, E, F>(
        &self,
        options: TransactionOptions,
        mut body: impl FnMut(Transaction) -> F,
    ) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
        E: From<Error>,
    {
        let mut budget = RetryBudget::new(&self.cluster.config);
        let mut retries = 0;
        loop {
            let (cluster, key) = (self.cluster.clone(), self.key.clone());
            let attempt =
                Arc::new(Attempt { cluster, key, options, retries, state: Default::default() });
            let result = body(attempt.handle()).await;
            let Err(failure) = attempt.finish(result.is_ok()).await else { return result };
            if !self.cluster.wait_for_retry(&mut budget, failure.cause).await {
                return result.and_then(|_| Err(failure.error.into()));
            }
            retries = retries.saturating_add(1);
        }
    }

    /// Opens a connection that belongs to the caller, for work that needs session state or the rest
    /// of the tokio-postgres API. It goes to a leader, or to the owner of [the
    /// key](Client::with_key). Its statements are neither routed nor retried, and notifications are
    /// not delivered.
    pub async fn session(&self) -> Result<tokio_postgres::Client, Error> {
        let tracker = &self.cluster.tracker;
        let target = Target { key: self.key.clone(), is_read_only: false };
        let mut budget = RetryBudget::new(&self.cluster.config);
        loop {
            let address = lock(&tracker.router).route(&target, tracker.now()).address;
            match self.cluster.connect(&address, "").await {
                Ok(connection) => {
                    lock(&tracker.router).report_success(&address);
                    return Ok(connection.client);
                }
                Err(failure) if self.cluster.wait_for_retry(&mut budget, failure.cause).await => {}
                Err(failure) => return Err(failure.error),
            }
        }
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("config", &self.cluster.config).finish_non_exhaustive()
    }
}
