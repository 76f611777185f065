#![doc = include_str!("../README.md")]

mod binary;
mod murmur3;
mod value;

pub use binary::{BinaryError, is_supported_type};
pub use value::{Decimal, KeyValue};

use murmur3::Murmur3;

/// The MurmurHash3 seed. Like the encodings, it determines where rows are stored and cannot change.
const SEED: u32 = 13;

/// Returns the bucket, from 1 to `bucket_count`, of the distribution key whose columns have the
/// values `key`.
///
/// # Panics
/// Panics if `bucket_count` is 0.
pub fn bucket_id(key: &[KeyValue], bucket_count: u16) -> u16 {
    let mut hasher = KeyHasher::new();
    key.iter().for_each(|value| hasher.write(*value));
    hasher.bucket_id(bucket_count)
}

/// An incremental form of [`bucket_id`], which takes the key's columns one at a time, in order.
///
/// ```
/// use basalt_bucket::{KeyHasher, KeyValue};
///
/// let mut hasher = KeyHasher::new();
/// hasher.write(KeyValue::Text("lol"));
/// hasher.write_binary(23, Some(&42i32.to_be_bytes()))?;
/// assert_eq!(hasher.bucket_id(3000), 739);
/// # Ok::<(), basalt_bucket::BinaryError>(())
/// ```
#[derive(Clone, Debug)]
pub struct KeyHasher(Murmur3);

impl KeyHasher {
    /// Creates a hasher for a new key.
    #[inline]
    pub fn new() -> KeyHasher {
        KeyHasher(Murmur3::new(SEED))
    }

    /// Appends the next column of the key.
    #[inline]
    pub fn write(&mut self, value: KeyValue) {
        value.encode(&mut |bytes| self.0.write(bytes));
    }

    /// Appends the next column of the key from PostgreSQL's binary format for the type `type_oid`,
    /// as sent in a Bind message. `None` is NULL.
    ///
    /// # Errors
    /// Fails, and appends nothing, if the type is not [supported](is_supported_type) or `value` is
    /// not a valid value of it.
    pub fn write_binary(&mut self, type_oid: u32, value: Option<&[u8]>) -> Result<(), BinaryError> {
        binary::decode(type_oid, value, |value| self.write(value))
    }

    /// Returns the bucket, from 1 to `bucket_count`, of the columns appended so far.
    ///
    /// # Panics
    /// Panics if `bucket_count` is 0.
    #[inline]
    pub fn bucket_id(&self, bucket_count: u16) -> u16 {
        assert!(bucket_count > 0, "a tier must have at least one bucket");
        (self.0.finish() % u32::from(bucket_count)) as u16 + 1
    }
}

impl Default for KeyHasher {
    fn default() -> KeyHasher {
        KeyHasher::new()
    }
}

#[cfg(test)]
mod tests;
