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
    pub parts: u8,
}

impl AdvisoryKey {
    /// The [`AdvisoryKey::key_space`] of table locks.
    pub const TABLE: u8 = 3;

    /// Returns the key that `LOCK TABLE` locks. The advisory lock functions cannot produce this
    /// key.
    pub fn of_table(table: TableId) -> AdvisoryKey {
        AdvisoryKey { class: 0, object: table.0, parts: AdvisoryKey::TABLE }
    }

    pub fn of_one(number: i64) -> AdvisoryKey {
        let [class, object] = [number >> 32, number].map(|half| half as u32);
        AdvisoryKey { class, object, parts: 1 }
    }

    pub fn of_two(first: i32, second: i32) -> AdvisoryKey {
        let [class, object] = [first, second].map(i32::cast_unsigned);
        AdvisoryKey { class, object, parts: 2 }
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
    pub fn excludes(self, other: AdvisoryLock) -> bool {
        self.key == other.key && !(self.is_shared && other.is_shared)
    }

    /// Returns PostgreSQL's name for the lock mode, as shown in `pg_locks`.
    pub fn mode(self) -> &'static str {
        if self.is_shared { "ShareLock" } else { "ExclusiveLock" }
    }
}

wire_struct!(AdvisoryKey { class, object, parts });
wire_struct!(AdvisoryLock { key, is_shared });

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_is_shown_in_halves() {
        let key = AdvisoryKey::of_one(-2);
        assert_eq!((key.class, key.object), (u32::MAX, u32::MAX - 1));
        assert_ne!(AdvisoryKey::of_one(1 << 32 | 2), AdvisoryKey::of_two(1, 2));
    }
}
