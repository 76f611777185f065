//! The task that fetches the topology whenever the router asks for it.

use std::sync::Arc;

use basalt_router::{Address, Topology};
use tokio::time::timeout;
use tokio_postgres::SimpleQueryMessage;

use crate::cluster::Cluster;
use crate::connection::Connection;
use crate::error::Error;
use crate::lock;

pub(crate) struct Refresher {
    pub cluster: Arc<Cluster>,
    /// A connection outside the pools, so that busy pools cannot delay a refresh, and its address.
    pub source: Option<(Address, Connection)>,
}

impl Refresher {
    /// Refreshes the topology and closes unneeded connections until the task is aborted.
    pub async fn run(mut self) {
        let tracker = self.cluster.tracker.clone();
        loop {
            let due = lock(&tracker.router).next_refresh();
            let delay = due.saturating_sub(tracker.now());
            if delay.is_zero() {
                self.refresh().await;
            } else {
                let _ = timeout(delay, tracker.refresh_wanted.notified()).await;
            }
        }
    }

    /// Performs one refresh. A failure is left to the router, which schedules another.
    pub async fn refresh(&mut self) {
        let tracker = self.cluster.tracker.clone();
        let refresh = lock(&tracker.router).begin_refresh(tracker.now());
        let fetched = match timeout(refresh.timeout, self.fetch(&refresh.address)).await {
            Ok(fetched) => fetched,
            Err(_) => Err(Error::Unresponsive(refresh.address.clone())),
        };
        if let Err(error) = &fetched {
            tracing::debug!(address = %refresh.address, %error, "could not fetch the topology");
            self.source.take().into_iter().for_each(|(_, connection)| connection.abort());
        }
        lock(&tracker.statistics).refreshes += u64::from(fetched.is_ok());
        lock(&tracker.router).finish_refresh(fetched.ok(), tracker.now());
        self.cluster.prune_pools();
    }

    async fn fetch(&mut self, address: &Address) -> Result<Topology, Error> {
        self.source
            .take_if(|(source, connection)| source != address || connection.client.is_closed());
        let (_, connection) = match &mut self.source {
            Some(source) => source,
            empty => {
                let connected = self.cluster.connect(address, "").await;
                empty.insert((address.clone(), connected.map_err(|failure| failure.error)?))
            }
        };
        let messages = connection.client.simple_query(Topology::QUERY).await?;
        let json = messages.iter().find_map(|message| match message {
            SimpleQueryMessage::Row(row) => row.try_get(0).ok()?,
            _ => None,
        });
        Topology::parse(json.unwrap_or_default()).map_err(|error| {
            tracing::warn!(%address, %error, "statements cannot be routed");
            Error::Usage("the server's topology has an unknown format")
        })
    }
}

/// Closes the expired connections to a server that has no topology, until the task is aborted.
pub(crate) async fn prune_periodically(cluster: Arc<Cluster>) {
    loop {
        tokio::time::sleep(std::time::Duration::from_secs(60)).await;
        cluster.prune_pools();
    }
}
