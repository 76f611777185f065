//! The notices that a server sends to shard-aware drivers.

use std::sync::Arc;

use basalt_bucket::KeyHasher;
use serde::Deserialize;

use crate::key::{Key, Location};

/// A notice that is addressed to the driver instead of the application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServerNotice {
    /// The description of a statement that is being prepared, sent under `pico_query_metadata`.
    Metadata {
        /// The exact text of the statement.
        query: String,
        /// The statement's description.
        metadata: StatementMetadata,
    },
    /// A statement has left the instance that received it, sent under `routing_notices`.
    Rerouted {
        /// Whether the statement was distributed instead of forwarded to one instance.
        is_distributed: bool,
        /// The version of the topology that the instance has.
        topology_version: u64,
    },
}

#[derive(Deserialize)]
struct NoticeFields {
    query: Option<String>,
    tier: Option<String>,
    dk_meta: Option<Vec<(usize, u32)>>,
    bucket: Option<u16>,
    read_only: Option<bool>,
    route: Option<String>,
    topology_version: Option<u64>,
}

impl ServerNotice {
    /// Parses the primary message of a notice. Returns `None` if it is an ordinary notice.
    pub fn parse(message: &str) -> Option<ServerNotice> {
        let fields: NoticeFields = serde_json::from_str(message).ok()?;
        if let (Some(route), Some(topology_version)) = (fields.route, fields.topology_version) {
            let is_distributed = route == "distributed";
            return Some(ServerNotice::Rerouted { is_distributed, topology_version });
        }
        let indexes = fields.dk_meta?.into_iter().map(|(number, _)| number.checked_sub(1));
        let metadata = StatementMetadata {
            tier: fields.tier.map(Arc::from),
            key_params: indexes.collect::<Option<_>>()?,
            bucket: fields.bucket,
            is_read_only: fields.read_only.unwrap_or(false),
        };
        Some(ServerNotice::Metadata { query: fields.query?, metadata })
    }
}

/// The routing properties of a statement. The default describes a write without a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatementMetadata {
    tier: Option<Arc<str>>,
    /// The indexes of the parameters that form the distribution key, where `$1` is 0.
    key_params: Vec<usize>,
    /// A bucket of the home that has all tables of the statement.
    bucket: Option<u16>,
    is_read_only: bool,
}

impl StatementMetadata {
    /// Returns whether the statement has no effects, so that a follower can run it and it is safe
    /// to repeat.
    pub fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    /// Computes the distribution key of one execution. `write_param` must append the parameter with
    /// the given index, where `$1` is 0, to the hasher, or return `None` if it cannot.
    ///
    /// Returns `None` if the statement has no key or a parameter cannot be hashed.
    pub fn key(
        &self,
        mut write_param: impl FnMut(usize, &mut KeyHasher) -> Option<()>,
    ) -> Option<Key> {
        if self.key_params.is_empty() {
            return self
                .bucket
                .map(|bucket| Key { tier: None, location: Location::Bucket(bucket) });
        }
        let mut hasher = KeyHasher::new();
        self.key_params.iter().try_for_each(|index| write_param(*index, &mut hasher))?;
        Some(Key { tier: self.tier.clone(), location: Location::Hashed(hasher) })
    }
}
