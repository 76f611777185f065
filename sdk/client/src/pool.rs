//! The pooled connections to one instance.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::connection::Connection;
use crate::lock;

/// The time after which an unused connection is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) struct Pool {
    /// One permit for each connection that may be in use.
    permits: Arc<Semaphore>,
    /// The unused connections with the time of their last use, oldest first.
    idle: Mutex<Vec<(Connection, Instant)>>,
}

impl Pool {
    pub fn new(size: usize) -> Pool {
        Pool { permits: Arc::new(Semaphore::new(size)), idle: Mutex::default() }
    }

    /// Waits for the right to use a connection. Returns it together with the most recently used
    /// idle connection, or with `None` if the caller must open one.
    pub async fn acquire(&self) -> (OwnedSemaphorePermit, Option<Connection>) {
        let permit = self.permits.clone().acquire_owned().await.expect("the semaphore stays open");
        let mut idle = lock(&self.idle);
        let mut newest_first = std::iter::from_fn(|| idle.pop().map(|(connection, _)| connection));
        (permit, newest_first.find(|connection| !connection.client.is_closed()))
    }

    /// Takes back a connection that is outside any transaction and awaits no response.
    pub fn release(&self, connection: Connection) {
        lock(&self.idle).push((connection, Instant::now()));
    }

    /// Closes the connections that have been idle for too long, and returns whether any remain.
    pub fn close_expired(&self) -> bool {
        let mut idle = lock(&self.idle);
        idle.retain(|(connection, used)| {
            used.elapsed() < IDLE_TIMEOUT && !connection.client.is_closed()
        });
        !idle.is_empty()
    }

    pub fn close_idle(&self) {
        lock(&self.idle).clear();
    }
}
