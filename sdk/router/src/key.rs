//! Distribution keys, hashed but not yet reduced to a bucket.

use std::sync::Arc;

use basalt_bucket::{KeyHasher, KeyValue};

/// The value of a distribution key.
#[derive(Clone, Debug)]
pub struct Key {
    /// The tier of the key's table, or `None` for the default tier.
    pub(crate) tier: Option<Arc<str>>,
    pub(crate) location: Location,
}

/// The source of a key's bucket.
#[derive(Clone, Debug)]
pub(crate) enum Location {
    Hashed(KeyHasher),
    /// A bucket that the server has named, because the table is in the home of its database.
    Bucket(u16),
}

impl Key {
    /// Creates a key in the default tier from the values of its columns, in the order of
    /// `DISTRIBUTED BY`.
    pub fn new(values: &[KeyValue<'_>]) -> Key {
        let mut hasher = KeyHasher::new();
        values.iter().for_each(|value| hasher.write(*value));
        Key { tier: None, location: Location::Hashed(hasher) }
    }

    /// Returns the key's bucket in a tier that has `bucket_count` of them.
    pub(crate) fn bucket_id(&self, bucket_count: u16) -> u16 {
        match &self.location {
            Location::Hashed(hasher) => hasher.bucket_id(bucket_count),
            Location::Bucket(bucket) => *bucket,
        }
    }
}
