//! Distribution keys, hashed but not yet reduced to a bucket.

use std::sync::Arc;

use basalt_bucket::{KeyHasher, KeyValue};

/// The value of a distribution key.
#[derive(Clone, Debug)]
pub struct Key {
    /// The tier of the key's table, or `None` for the default tier.
    pub(crate) tier: Option<Arc<str>>,
    pub(crate) hasher: KeyHasher,
}

impl Key {
    /// Creates a key in the default tier from the values of its columns, in the order of
    /// `DISTRIBUTED BY`.
    pub fn new(values: &[KeyValue<'_>]) -> Key {
        let mut hasher = KeyHasher::new();
        values.iter().for_each(|value| hasher.write(*value));
        Key { tier: None, hasher }
    }
}
