//! Lock tags for advisory locks and for `LOCK TABLE`.

use basalt_base::{TableId, wire_struct};

/// The object that an advisory lock protects: one `bigint` key, a pair of `integer` keys, or a
/// table. The fields correspond to the `classid`, `objid` and `objsubid` columns of `pg_locks`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct AdvisoryKey {
    /// The high 32 bits of a `bigint` key, or the first key of a pair.
    pub class: u32,
    /// The low 32 bits of a `bigint` key, the second key of a pair, or a table OID.
    pub object: u32,
    /// The key space: 1 for a `bigint` key, 2 for a pair, [`AdvisoryKey::TABLE`] for a table. Keys
    /// in different key spaces never conflict.
    pub key_space: u8,
}

impl AdvisoryKey {
    /// The [`AdvisoryKey::key_space`] of table locks.
    pub const TABLE: u8 = 3;

    /// Returns the key that `LOCK TABLE` locks. The advisory lock functions cannot produce this
    /// key.
    pub fn for_table(table: TableId) -> AdvisoryKey {
        AdvisoryKey { class: 0, object: table.0, key_space: AdvisoryKey::TABLE }
    }

    pub fn from_bigint(number: i64) -> AdvisoryKey {
        let [class, object] = [number >> 32, number].map(|half| half as u32);
        AdvisoryKey { class, object, key_space: 1 }
    }

    pub fn from_pair(first: i32, second: i32) -> AdvisoryKey {
        let [class, object] = [first, second].map(i32::cast_unsigned);
        AdvisoryKey { class, object, key_space: 2 }
    }
}

/// A lock request: a key and a lock mode.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct AdvisoryLock {
    pub key: AdvisoryKey,
    /// True for shared mode, false for exclusive mode.
    pub is_shared: bool,
}

impl AdvisoryLock {
    /// Returns whether the two locks conflict when they are held by different sessions.
    pub fn conflicts_with(self, other: AdvisoryLock) -> bool {
        self.key == other.key && !(self.is_shared && other.is_shared)
    }

    /// Returns PostgreSQL's name for the lock mode, as shown in `pg_locks`.
    pub fn mode(self) -> &'static str {
        if self.is_shared { "ShareLock" } else { "ExclusiveLock" }
    }
}

wire_struct!(AdvisoryKey { class, object, key_space });
wire_struct!(AdvisoryLock { key, is_shared });

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bigint_key_is_split_into_class_and_object() {
        let key = AdvisoryKey::from_bigint(-2);
        assert_eq!((key.class, key.object), (u32::MAX, u32::MAX - 1));
        assert_ne!(AdvisoryKey::from_bigint(1 << 32 | 2), AdvisoryKey::from_pair(1, 2));
    }
}
