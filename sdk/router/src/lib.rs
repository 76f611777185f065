#![doc = include_str!("../README.md")]
#![warn(missing_docs)]

mod key;
mod notice;
mod router;
mod topology;

pub use basalt_bucket::KeyValue;
pub use key::Key;
pub use notice::{ServerNotice, StatementMetadata};
pub use router::{Choice, Options, ReadPreference, Refresh, Router, Target};
pub use topology::{Topology, TopologyError};

/// The `host:port` at which an instance accepts PostgreSQL connections.
pub type Address = std::sync::Arc<str>;

#[cfg(test)]
mod tests;
