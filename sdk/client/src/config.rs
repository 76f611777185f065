//! The configuration of a client.

use std::str::FromStr;
use std::time::Duration;

use basalt_router::{Options, ReadPreference};
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};
use tokio_postgres::{NoTls, Socket};

use crate::connector::Connector;
use crate::error::Error;

/// The configuration of a [`Client`](crate::Client).
///
/// Parse it from a connection string or convert it from a [`tokio_postgres::Config`]. Its hosts are
/// the seeds from which the cluster is discovered, and its other parameters apply to all instances.
/// `connect_timeout`, 5 seconds by default, also covers TLS and authentication.
///
/// ```
/// use basalt_client::{Config, ReadPreference};
///
/// let config: Config = "postgres://app@db1:4327,db2:4327/basalt".parse()?;
/// let config = config.pool_size(8).read_preference(ReadPreference::Any);
/// # Ok::<(), basalt_client::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Config {
    pub(crate) postgres: tokio_postgres::Config,
    pub(crate) connector: Connector,
    pub(crate) router: Options,
    pub(crate) pool_size: usize,
    pub(crate) max_retries: u32,
    pub(crate) failover_timeout: Duration,
}

impl Config {
    /// Sets the TLS connector. The default is [`NoTls`].
    #[must_use]
    pub fn tls<T>(mut self, tls: T) -> Config
    where
        T: MakeTlsConnect<Socket> + Clone + Send + Sync + 'static,
        T::Stream: Send,
        T::TlsConnect: Send,
        <T::TlsConnect as TlsConnect<Socket>>::Future: Send,
    {
        self.connector = Connector::new(tls);
        self
    }

    /// Sets the maximum number of pooled connections per instance, at least 1. The default is 16.
    /// Connections are opened on demand, and further work waits for one.
    #[must_use]
    pub fn pool_size(mut self, connections: usize) -> Config {
        self.pool_size = connections.clamp(1, tokio::sync::Semaphore::MAX_PERMITS);
        self
    }

    /// Sets whether work is sent to the owner of its rows, which is the default. Otherwise it is
    /// spread over all instances, as by a load balancer.
    #[must_use]
    pub fn routing(mut self, is_enabled: bool) -> Config {
        self.router.routing = is_enabled;
        self
    }

    /// Sets the members of a replica set that run queries outside transactions, and
    /// [read-only](crate::TransactionOptions::read_only) transactions. The default is the leader.
    #[must_use]
    pub fn read_preference(mut self, preference: ReadPreference) -> Config {
        self.router.read_preference = preference;
        self
    }

    /// Sets how often work is retried after a serialization failure or deadlock. The default is 50.
    #[must_use]
    pub fn max_retries(mut self, retries: u32) -> Config {
        self.max_retries = retries;
        self
    }

    /// Sets for how long after its first failure work is retried while instances are unavailable.
    /// The default is 30 seconds.
    #[must_use]
    pub fn failover_timeout(mut self, timeout: Duration) -> Config {
        self.failover_timeout = timeout;
        self
    }

    /// Sets the interval at which the topology is polled while nothing suggests that it has
    /// changed. The default is 30 seconds. Failovers and bucket moves are noticed without polling.
    #[must_use]
    pub fn refresh_interval(mut self, interval: Duration) -> Config {
        self.router.refresh_interval = interval;
        self
    }
}

impl From<tokio_postgres::Config> for Config {
    fn from(postgres: tokio_postgres::Config) -> Config {
        Config {
            postgres,
            connector: Connector::new(NoTls),
            router: Options::default(),
            pool_size: 16,
            max_retries: 50,
            failover_timeout: Duration::from_secs(30),
        }
    }
}

impl FromStr for Config {
    type Err = Error;

    fn from_str(text: &str) -> Result<Config, Error> {
        Ok(text.parse::<tokio_postgres::Config>()?.into())
    }
}
