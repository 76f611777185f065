//! The share of the clients' queries that mirrors serve, according to the nodes' metrics.

use std::cell::Cell;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// The interval between two readings of a counter. A killed node loses the count since the last.
const INTERVAL: Duration = Duration::from_millis(500);
const METRIC: &str = "basalt_mirror_reads_total ";

/// Adds to `total` the queries that the mirrors of the instances with the HTTP `addresses` serve.
/// Never returns.
pub async fn count_reads(addresses: Vec<SocketAddr>, total: &Cell<u64>) -> Infallible {
    let mut counters = vec![0; addresses.len()];
    loop {
        sleep(INTERVAL).await;
        for (address, last) in addresses.iter().zip(&mut counters) {
            if let Ok(Some(count)) = timeout(INTERVAL, read_counter(*address)).await {
                // The counter of a restarted instance begins at zero.
                total.set(total.get() + count.checked_sub(*last).unwrap_or(count));
                *last = count;
            }
        }
    }
}

async fn read_counter(address: SocketAddr) -> Option<u64> {
    let request = format!("GET /metrics HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    let (mut stream, mut response) = (TcpStream::connect(address).await.ok()?, String::new());
    stream.write_all(request.as_bytes()).await.ok()?;
    stream.read_to_string(&mut response).await.ok()?;
    response.lines().find_map(|line| line.strip_prefix(METRIC)?.parse().ok())
}
