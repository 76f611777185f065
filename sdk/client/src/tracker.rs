//! The router together with the clock and the counters, shared by all tasks of a client.

use std::pin::pin;
use std::sync::Mutex;
use std::time::Duration;

use basalt_router::{Address, Router};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::lock;

/// The time without a response after which the instance may have been replaced as the leader.
const STALL_INTERVAL: Duration = Duration::from_millis(250);

/// The counters of a client and its clones since it connected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Statistics {
    /// The statements that the chosen instance had to forward. Counted only if routing is enabled.
    pub forwarded: u64,
    /// The statements that needed several replica sets. Counted only if routing is enabled.
    pub distributed: u64,
    /// The retries after a serialization failure or deadlock.
    pub conflict_retries: u64,
    /// The retries after an unavailable instance, a lost connection or a schema change.
    pub other_retries: u64,
    /// The times that the topology was fetched.
    pub refreshes: u64,
}

#[derive(Debug)]
pub(crate) struct Tracker {
    pub router: Mutex<Router>,
    pub statistics: Mutex<Statistics>,
    /// The signal that the next refresh may have become due earlier.
    pub refresh_wanted: Notify,
    origin: Instant,
}

impl Tracker {
    pub fn new(router: Router) -> Tracker {
        Tracker {
            router: Mutex::new(router),
            statistics: Mutex::default(),
            refresh_wanted: Notify::new(),
            origin: Instant::now(),
        }
    }

    /// Returns the time in the router's terms.
    pub fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    pub fn report_failure(&self, address: &Address) {
        lock(&self.router).report_failure(address, self.now());
        self.refresh_wanted.notify_one();
    }

    pub fn report_notice(&self, address: &Address, topology_version: u64) {
        if lock(&self.router).report_notice(address, topology_version) {
            self.refresh_wanted.notify_one();
        }
    }

    pub fn request_refresh(&self) {
        lock(&self.router).request_refresh();
        self.refresh_wanted.notify_one();
    }

    /// Awaits `future`, and refreshes the topology for as long as it is late, because an instance
    /// that hangs or is cut off reports no error. Returns `None` once `should_give_up` is true.
    pub async fn watch<T>(
        &self,
        future: impl Future<Output = T>,
        should_give_up: impl Fn(&Router) -> bool,
    ) -> Option<T> {
        let mut future = pin!(future);
        loop {
            if let Ok(output) = timeout(STALL_INTERVAL, &mut future).await {
                return Some(output);
            }
            if should_give_up(&lock(&self.router)) {
                return None;
            }
            self.request_refresh();
        }
    }
}
