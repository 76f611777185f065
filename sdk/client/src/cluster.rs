//! The connections to a cluster, and the lease of one of them for a statement or transaction.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use basalt_router::{Address, ReadPreference, Router, Target};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::cache::Cache;
use crate::config::Config;
use crate::connection::{Connection, Prepared};
use crate::connector;
use crate::error::{Cause, Error, Failure};
use crate::lock;
use crate::pool::Pool;
use crate::retry::RetryBudget;
use crate::statement::{Description, Request, Response};
use crate::tracker::Tracker;

/// The number of recently used statements whose descriptions are kept.
const DESCRIPTIONS: usize = 4_096;

/// The state that a client shares with its clones.
pub(crate) struct Cluster {
    pub config: Config,
    pub tracker: Arc<Tracker>,
    /// Whether the server is Basalt. Any other server is used without routing.
    pub is_basalt: bool,
    seeds: Vec<(Address, tokio_postgres::Config)>,
    pools: Mutex<HashMap<Address, Arc<Pool>>>,
    descriptions: Mutex<Cache<Arc<Description>>>,
}

impl Cluster {
    /// Connects to the first seed that works, to check the credentials and identify the server.
    /// Also returns that seed's address and the connection.
    pub async fn open(config: Config) -> Result<(Cluster, Address, Connection), Error> {
        let seeds = connector::seeds(&config.postgres)?;
        let addresses = seeds.iter().map(|(address, _)| address.clone()).collect();
        let tracker = Arc::new(Tracker::new(Router::new(addresses, config.router)));
        let mut remaining = seeds.iter();
        let (address, raw) = loop {
            let (address, seed) = remaining.next().expect("the last seed ends the loop");
            match config.connector.connect(address, seed.clone()).await {
                Ok(raw) => break (address.clone(), raw),
                Err(failure) if failure.cause == Cause::Final || remaining.len() == 0 => {
                    return Err(failure.error);
                }
                Err(_) => tracker.report_failure(address),
            }
        };
        let is_basalt = raw.is_basalt;
        let connection = Connection::start(raw, &address, &tracker);
        let (pools, descriptions) = (Mutex::default(), Mutex::new(Cache::new(DESCRIPTIONS)));
        Ok((
            Cluster { config, tracker, is_basalt, seeds, pools, descriptions },
            address,
            connection,
        ))
    }

    /// Opens a connection to `address`. `settings` are appended to the `options` of its startup
    /// message.
    pub async fn connect(&self, address: &Address, settings: &str) -> Result<Connection, Failure> {
        let mut config = match self.seeds.iter().find(|(seed, _)| seed == address) {
            Some((_, config)) => config.clone(),
            None => connector::for_address(&self.config.postgres, address),
        };
        if !settings.is_empty() {
            config.options(format!("{} {settings}", config.get_options().unwrap_or_default()));
        }
        match self.config.connector.connect(address, config).await {
            Ok(raw) => Ok(Connection::start(raw, address, &self.tracker)),
            Err(failure) => {
                if failure.cause == Cause::Unavailable {
                    self.tracker.report_failure(address);
                }
                Err(failure)
            }
        }
    }

    /// Returns the settings of pooled connections. PostgreSQL would reject them.
    fn pool_settings(&self) -> String {
        let mut settings = String::new();
        let options = &self.config.router;
        if self.is_basalt {
            settings += "-c pico_query_metadata=on";
            if options.routing {
                settings += " -c pico_stmt_invalidation=on -c routing_notices=on";
            }
            if options.read_preference != ReadPreference::Leader {
                settings += &format!(" -c read_preference={}", options.read_preference.name());
            }
        }
        settings
    }

    /// Leases a connection to the best instance for `target`.
    pub async fn lease(self: &Arc<Self>, target: &Target) -> Result<Lease, Failure> {
        loop {
            let (choice, version, was_online) = {
                let mut router = lock(&self.tracker.router);
                let choice = router.route(target, self.tracker.now());
                let was_online = router.is_online(&choice.address);
                (choice, router.topology_version(), was_online)
            };
            let address = choice.address;
            let pool = self.pool(&address);
            let acquiring = async {
                let (permit, idle) = pool.acquire().await;
                let connection = match idle {
                    Some(connection) => connection,
                    None => Box::pin(self.connect(&address, &self.pool_settings())).await?,
                };
                Ok::<_, Failure>((permit, connection))
            };
            // Nothing has been sent yet, so a new topology can still change the choice.
            let has_changed = |router: &Router| router.topology_version() != version;
            let Some(acquired) = self.tracker.watch(acquiring, has_changed).await else { continue };
            let (permit, connection) = acquired?;
            if choice.is_probe {
                lock(&self.tracker.router).report_success(&address);
            }
            return Ok(Lease {
                cluster: self.clone(),
                address,
                was_online,
                pool,
                connection: Some(connection),
                is_clean: true,
                is_in_transaction: false,
                _permit: permit,
            });
        }
    }

    fn pool(&self, address: &Address) -> Arc<Pool> {
        let create = || Arc::new(Pool::new(self.config.pool_size));
        lock(&self.pools).entry(address.clone()).or_insert_with(create).clone()
    }

    /// Closes expired connections and those to instances that have gone offline, and drops the
    /// pools that nothing uses.
    pub fn prune_pools(&self) {
        lock(&self.pools).retain(|address, pool| {
            let is_seed = self.seeds.iter().any(|(seed, _)| seed == address);
            if !is_seed && !lock(&self.tracker.router).is_online(address) {
                pool.close_idle();
            }
            // The count is read first, because a lease returns its connection before it ends.
            let is_in_use = Arc::strong_count(pool) > 1;
            pool.close_expired() || is_in_use
        });
    }

    /// Returns the routing properties of `request`. On its first use, the statement is prepared on
    /// any instance to learn them.
    pub async fn target(self: &Arc<Self>, request: Request<'_>) -> Result<Target, Failure> {
        if !self.is_basalt || !self.config.router.routing {
            return Ok(Target::default());
        }
        let known = lock(&self.descriptions).get(request.sql);
        let description = match known {
            Some(description) => description,
            None => Box::pin(self.describe(request.sql)).await?,
        };
        let is_read_only = description.metadata.is_read_only();
        Ok(Target { key: description.key(request.params), is_read_only })
    }

    async fn describe(self: &Arc<Self>, sql: &str) -> Result<Arc<Description>, Failure> {
        let description = self.lease(&Target::default()).await?.prepare(sql).await?.description;
        lock(&self.descriptions).insert(sql, description.clone());
        Ok(description)
    }

    /// Waits before the retry of work that failed for `cause`. Returns `false` to give up instead.
    pub async fn wait_for_retry(&self, budget: &mut RetryBudget, cause: Cause) -> bool {
        let Some(delay) = budget.next_delay(cause, Instant::now()) else { return false };
        {
            let statistics = &mut *lock(&self.tracker.statistics);
            statistics.conflict_retries += u64::from(cause == Cause::Conflict);
            statistics.other_retries += u64::from(cause != Cause::Conflict);
        }
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        true
    }
}

/// The exclusive use of a pooled connection. Dropping it returns the connection to its pool, or
/// closes the connection if its state is not known to be clean.
pub(crate) struct Lease {
    cluster: Arc<Cluster>,
    address: Address,
    /// Whether the topology listed the instance as online when the lease began.
    was_online: bool,
    pool: Arc<Pool>,
    /// The connection, which is present until the lease is dropped.
    connection: Option<Connection>,
    /// Whether the connection works and has received the responses to all its requests.
    is_clean: bool,
    pub is_in_transaction: bool,
    _permit: OwnedSemaphorePermit,
}

impl Lease {
    /// Returns whether the connection works and no request on it was abandoned.
    pub fn is_clean(&self) -> bool {
        self.is_clean
    }

    pub async fn prepare(&mut self, sql: &str) -> Result<Prepared, Failure> {
        let connection = self.connection.as_mut().expect("a lease has a connection");
        if let Some(prepared) = connection.cached(sql) {
            return Ok(prepared);
        }
        self.is_clean = false;
        let has_gone_offline =
            |router: &Router| self.was_online && !router.is_online(&self.address);
        let result =
            Box::pin(self.cluster.tracker.watch(connection.prepare(sql), has_gone_offline)).await;
        let prepared = self.finish(result)?;
        // The statement may have another key than the last time that it was prepared.
        lock(&self.cluster.descriptions).insert(sql, prepared.description.clone());
        Ok(prepared)
    }

    pub async fn execute(
        &mut self,
        prepared: &Prepared,
        request: Request<'_>,
    ) -> Result<Response, Failure> {
        let connection = self.connection.as_mut().expect("a lease has a connection");
        self.is_clean = false;
        let has_gone_offline =
            |router: &Router| self.was_online && !router.is_online(&self.address);
        let executing = connection.execute(prepared, request);
        let result = self.cluster.tracker.watch(executing, has_gone_offline).await;
        self.finish(result)
    }

    /// Prepares and executes a statement whose loss needs no special care, because it commits
    /// nothing.
    pub async fn run(&mut self, request: Request<'_>) -> Result<Response, Failure> {
        let prepared = self.prepare(request.sql).await?;
        self.execute(&prepared, request).await
    }

    /// Prepares and executes a statement that commits, unless it is read-only.
    pub async fn run_and_commit(&mut self, request: Request<'_>) -> Result<Response, Failure> {
        let prepared = self.prepare(request.sql).await?;
        match self.execute(&prepared, request).await {
            Err(failure) if !prepared.description.metadata.is_read_only() => {
                Err(failure.at_commit())
            }
            result => result,
        }
    }

    /// Updates the state of the connection and the router after a request. `result` is `None` if
    /// the request was abandoned.
    fn finish<T>(&mut self, result: Option<Result<T, Failure>>) -> Result<T, Failure> {
        let abandoned =
            || Failure::new(Error::Unresponsive(self.address.clone()), Cause::ConnectionLost);
        let result = result.unwrap_or_else(|| Err(abandoned()));
        match result.as_ref().err().map(|failure| failure.cause) {
            Some(Cause::Unavailable) => self.cluster.tracker.report_failure(&self.address),
            Some(Cause::ConnectionLost) => self.cluster.tracker.request_refresh(),
            // An error that the server did not send may leave the protocol in any state.
            _ => {
                self.is_clean =
                    !result.as_ref().is_err_and(|failure| failure.error.code().is_none())
            }
        }
        result
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        match self.connection.take() {
            Some(connection) if self.is_clean && !self.is_in_transaction => {
                self.pool.release(connection)
            }
            // The server rolls back the transaction, if any, when the socket closes.
            Some(connection) => connection.abort(),
            None => {}
        }
    }
}
