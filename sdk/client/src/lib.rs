#![doc = include_str!("../README.md")]
#![warn(missing_docs)]

mod cache;
mod client;
mod cluster;
mod config;
mod connection;
mod connector;
mod error;
mod pool;
mod refresh;
mod retry;
mod statement;
mod tracker;
mod transaction;

pub use basalt_router::{KeyValue, ReadPreference};
pub use client::Client;
pub use config::Config;
pub use error::Error;
pub use statement::Params;
pub use tokio_postgres::{self, IsolationLevel, Row, error::SqlState, types};
pub use tracker::Statistics;
pub use transaction::{Transaction, TransactionOptions};

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks `mutex` even if a thread panicked while holding it. The protected values are hints and
/// caches, which stay usable.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
