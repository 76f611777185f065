//! Opening of tokio-postgres connections to single instances, with any TLS implementation.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use basalt_router::Address;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};
use tokio_postgres::config::Host;
use tokio_postgres::tls::{MakeTlsConnect, TlsConnect};
use tokio_postgres::{AsyncMessage, Client, Config, Socket};

use crate::error::{Cause, Error, Failure};

const DEFAULT_PORT: u16 = 5432;
const DEFAULT_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// An authenticated connection that no task is driving yet.
pub(crate) struct RawConnection {
    pub client: Client,
    /// The notices of the connection. Polling this stream performs all its I/O.
    pub messages: BoxStream<'static, Result<AsyncMessage, tokio_postgres::Error>>,
    pub is_basalt: bool,
}

type Connecting = BoxFuture<'static, Result<RawConnection, tokio_postgres::Error>>;

/// A function that connects, which hides the type of the TLS connector from the rest of the crate.
#[derive(Clone)]
pub(crate) struct Connector(Arc<dyn Fn(Config) -> Connecting + Send + Sync>);

impl Connector {
    pub fn new<T>(tls: T) -> Connector
    where
        T: MakeTlsConnect<Socket> + Clone + Send + Sync + 'static,
        T::Stream: Send,
        T::TlsConnect: Send,
        <T::TlsConnect as TlsConnect<Socket>>::Future: Send,
    {
        Connector(Arc::new(move |config: Config| {
            let tls = tls.clone();
            let connecting = async move {
                let (client, mut connection) = config.connect(tls).await?;
                let version = connection.parameter("server_version");
                let is_basalt = version.is_some_and(|version| version.contains("(Basalt "));
                let messages = stream::poll_fn(move |context| connection.poll_message(context));
                Ok(RawConnection { client, messages: messages.boxed(), is_basalt })
            };
            connecting.boxed()
        }))
    }

    /// Connects to the one host of `config`, which is named `address` in errors.
    pub async fn connect(
        &self,
        address: &Address,
        config: Config,
    ) -> Result<RawConnection, Failure> {
        // tokio-postgres limits only the TCP handshake, which even a hung process completes.
        let timeout = config.get_connect_timeout().copied().unwrap_or(DEFAULT_CONNECT_TIMEOUT);
        match tokio::time::timeout(timeout, (self.0)(config)).await {
            Ok(connected) => connected.map_err(Failure::of_connect),
            Err(_) => Err(Failure::new(Error::Unresponsive(address.clone()), Cause::Unavailable)),
        }
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Connector")
    }
}

/// Splits a configuration with several hosts into one configuration per host, each with its
/// address.
pub(crate) fn seeds(config: &Config) -> Result<Vec<(Address, Config)>, Error> {
    let (hosts, ips, ports) = (config.get_hosts(), config.get_hostaddrs(), config.get_ports());
    let count = hosts.len().max(ips.len());
    if count == 0 {
        return Err(Error::Usage("the configuration has no host"));
    }
    let is_consistent = |length: usize| length == 0 || length == count;
    if ![hosts.len(), ips.len()].into_iter().all(is_consistent)
        || ports.len() > 1 && ports.len() != count
    {
        return Err(Error::Usage("the numbers of hosts, host addresses and ports do not match"));
    }
    let seed = |k: usize| {
        let port = ports.get(k).or(ports.first()).copied().unwrap_or(DEFAULT_PORT);
        let mut seed = without_hosts(config);
        seed.port(port);
        let name = match hosts.get(k) {
            Some(Host::Tcp(host)) => {
                seed.host(host);
                host.clone()
            }
            #[cfg(unix)]
            Some(Host::Unix(path)) => {
                seed.host_path(path);
                path.display().to_string()
            }
            None => String::new(),
        };
        let name = ips.get(k).map_or(name, |ip| {
            seed.hostaddr(*ip);
            ip.to_string()
        });
        let address =
            if name.contains(':') { format!("[{name}]:{port}") } else { format!("{name}:{port}") };
        (address.into(), seed)
    };
    Ok((0..count).map(seed).collect())
}

/// Returns `config` with its hosts replaced by `address`, which an instance advertises as
/// `host:port` or `[ipv6]:port`.
pub(crate) fn for_address(config: &Config, address: &str) -> Config {
    let split = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let (host, port) = split.unwrap_or((address, DEFAULT_PORT));
    let mut single = without_hosts(config);
    single.host(host.trim_start_matches('[').trim_end_matches(']')).port(port);
    single
}

/// Copies everything but the hosts and ports, which a `Config` cannot remove.
fn without_hosts(from: &Config) -> Config {
    let mut to = Config::new();
    to.ssl_mode(from.get_ssl_mode())
        .ssl_negotiation(from.get_ssl_negotiation())
        .channel_binding(from.get_channel_binding())
        .target_session_attrs(from.get_target_session_attrs())
        .load_balance_hosts(from.get_load_balance_hosts())
        .keepalives(from.get_keepalives())
        .keepalives_idle(from.get_keepalives_idle());
    let _ = from.get_user().map(|user| to.user(user));
    let _ = from.get_password().map(|password| to.password(password));
    let _ = from.get_dbname().map(|name| to.dbname(name));
    let _ = from.get_options().map(|options| to.options(options));
    let _ = from.get_application_name().map(|name| to.application_name(name));
    let _ = from.get_connect_timeout().map(|timeout| to.connect_timeout(*timeout));
    let _ = from.get_tcp_user_timeout().map(|timeout| to.tcp_user_timeout(*timeout));
    let _ = from.get_keepalives_interval().map(|interval| to.keepalives_interval(interval));
    let _ = from.get_keepalives_retries().map(|retries| to.keepalives_retries(retries));
    to
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARAMETERS: &str = "user=u password=p dbname=d options=-cx=1 application_name=a \
        sslmode=require sslnegotiation=direct channel_binding=require connect_timeout=1 \
        tcp_user_timeout=2 keepalives=0 keepalives_idle=3 keepalives_interval=4 \
        keepalives_retries=5 target_session_attrs=read-write load_balance_hosts=random";

    fn config(hosts: &str) -> Config {
        format!("{hosts} {PARAMETERS}").parse().unwrap()
    }

    #[test]
    fn each_host_gets_all_other_parameters() {
        let all = config("host=a,::1 port=1,2");
        let expected = [
            ("a:1".into(), config("host=a port=1")),
            ("[::1]:2".into(), config("host=::1 port=2")),
        ];
        assert_eq!(seeds(&all).unwrap(), expected);
        assert_eq!(for_address(&all, "[::2]:9"), config("host=::2 port=9"));
        let by_ip = config("host=a hostaddr=10.0.0.1 port=5432");
        assert_eq!(
            seeds(&config("host=a hostaddr=10.0.0.1")).unwrap(),
            [("10.0.0.1:5432".into(), by_ip)]
        );
    }

    #[test]
    fn inconsistent_hosts_are_rejected() {
        for hosts in ["", "host=a port=1,2", "host=a,b hostaddr=10.0.0.1"] {
            assert!(matches!(seeds(&config(hosts)), Err(Error::Usage(_))), "{hosts}");
        }
    }
}
