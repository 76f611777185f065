//! What advisory locks are on: numbers of the clients, or tables (`LOCK TABLE`).

use basalt_base::{TableId, wire_struct};

/// What an advisory lock is on: one number, two numbers, or a table. In the order of `pg_locks`' columns `classid`,
/// `objid` and `objsubid`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct AdvisoryKey {
    /// The upper half of one number, or the first of two.
    pub class: u32,
    pub object: u32,
    /// 1 for one number, 2 for two, [`AdvisoryKey::TABLE`] for the oid of a table: these are different keys.
    pub parts: u8,
}

impl AdvisoryKey {
    /// [`AdvisoryKey::parts`] of a table.
    pub const TABLE: u8 = 3;

    /// What `LOCK TABLE` locks; no function gives this key.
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

/// A lock as a session asks for it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct AdvisoryLock {
    pub key: AdvisoryKey,
    /// Others may share it. Nobody else has an exclusive one at the same time.
    pub is_shared: bool,
}

impl AdvisoryLock {
    /// Whether two sessions cannot have both.
    pub fn excludes(self, other: AdvisoryLock) -> bool {
        self.key == other.key && !(self.is_shared && other.is_shared)
    }

    /// As PostgreSQL calls it.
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
