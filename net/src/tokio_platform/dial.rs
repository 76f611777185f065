//! Outbound TCP connections to a host name, with a separate timeout for each step.
//!
//! With one timeout for all steps, a silent name server or address would use it up on every
//! attempt, and the working one after it would never be tried.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpStream, lookup_host};

/// The timeout for resolving a name. The resolver waits 5 seconds for a silent name server before
/// it asks the next one, and does so again for each search domain (resolv.conf(5)).
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the addresses of `host:port`, of which there is at least one.
///
/// # Errors
/// `NotFound`, whatever the cause.
pub async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    let cause = match tokio::time::timeout(LOOKUP_TIMEOUT, lookup_host(address)).await {
        Ok(Ok(addresses)) => match Vec::from_iter(addresses) {
            addresses if addresses.is_empty() => "it has no address".to_owned(),
            addresses => return Ok(addresses),
        },
        Ok(Err(error)) => error.to_string(),
        Err(_) => "timed out".to_owned(),
    };
    Err(io::Error::new(
        io::ErrorKind::NotFound,
        format!("could not resolve the host name: {cause}"),
    ))
}

/// Connects to the first address of `host:port` that accepts within `timeout`.
///
/// # Errors
/// That of [`resolve`], or one that lists the failure of each address and has the last one's kind.
pub async fn connect(address: &str, timeout: Duration) -> io::Result<TcpStream> {
    let (mut kind, mut failures) = (io::ErrorKind::NotFound, Vec::new());
    for resolved in resolve(address).await? {
        match within(timeout, "the TCP handshake", TcpStream::connect(resolved)).await {
            Ok(stream) => return Ok(stream),
            Err(error) => {
                kind = error.kind();
                failures.push(format!("{resolved}: {error}"));
            }
        }
    }
    Err(io::Error::new(kind, failures.join("; ")))
}

/// Runs `step`, and fails with `TimedOut` and its `name` if it takes longer than `timeout`.
pub async fn within<T>(
    timeout: Duration,
    name: &str,
    step: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let timed_out = |_| io::Error::new(io::ErrorKind::TimedOut, format!("{name} timed out"));
    tokio::time::timeout(timeout, step).await.map_err(timed_out)?
}
