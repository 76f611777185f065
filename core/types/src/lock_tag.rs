//! The keys and modes of advisory locks, and the modes of table locks.

use basalt_base::{DatabaseId, wire_struct, wire_tags};

/// The object that an advisory lock protects: one `bigint` key or a pair of `integer` keys.
/// The fields correspond to the `database`, `classid`, `objid` and `objsubid` columns of
/// `pg_locks`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct AdvisoryKey {
    pub database: DatabaseId,
    /// The high 32 bits of a `bigint` key, or the first key of a pair.
    pub class: u32,
    /// The low 32 bits of a `bigint` key, or the second key of a pair.
    pub object: u32,
    /// The key space: 1 for a `bigint` key and 2 for a pair. Keys
    /// in different key spaces never conflict.
    pub key_space: u8,
}

impl AdvisoryKey {
    pub fn from_bigint(database: DatabaseId, number: i64) -> AdvisoryKey {
        let [class, object] = [number >> 32, number].map(|half| half as u32);
        AdvisoryKey { database, class, object, key_space: 1 }
    }

    pub fn from_pair(database: DatabaseId, first: i32, second: i32) -> AdvisoryKey {
        let [class, object] = [first, second].map(i32::cast_unsigned);
        AdvisoryKey { database, class, object, key_space: 2 }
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

/// The mode of a table lock, from weakest to strongest. See "Explicit Locking" in the PostgreSQL
/// documentation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum TableLockMode {
    /// The implicit mode of a query. It differs from `AccessShare` in that it is compatible with
    /// `Redefine`.
    Read,
    AccessShare,
    RowShare,
    RowExclusive,
    ShareUpdateExclusive,
    Share,
    ShareRowExclusive,
    Exclusive,
    /// The mode of most schema changes. It is `AccessExclusive`, except that queries continue to
    /// read the committed definition and rows.
    Redefine,
    AccessExclusive,
}

impl TableLockMode {
    /// Returns the mode that `LOCK TABLE … IN keywords MODE` requests. `keywords` is in uppercase.
    pub fn from_keywords(keywords: &str) -> Option<TableLockMode> {
        Some(match keywords {
            "ACCESS SHARE" => TableLockMode::AccessShare,
            "ROW SHARE" => TableLockMode::RowShare,
            "ROW EXCLUSIVE" => TableLockMode::RowExclusive,
            "SHARE UPDATE EXCLUSIVE" => TableLockMode::ShareUpdateExclusive,
            "SHARE" => TableLockMode::Share,
            "SHARE ROW EXCLUSIVE" => TableLockMode::ShareRowExclusive,
            "EXCLUSIVE" => TableLockMode::Exclusive,
            "ACCESS EXCLUSIVE" => TableLockMode::AccessExclusive,
            _ => return None,
        })
    }

    /// Returns whether different transactions cannot hold the two modes on one table.
    pub fn conflicts_with(self, other: TableLockMode) -> bool {
        use TableLockMode::*;
        let (weaker, stronger) = (self.min(other), self.max(other));
        match weaker {
            Read => stronger == AccessExclusive,
            AccessShare => stronger >= Redefine,
            RowShare => stronger >= Exclusive,
            RowExclusive => stronger >= Share,
            Share => stronger > Share,
            ShareUpdateExclusive | ShareRowExclusive | Exclusive | Redefine | AccessExclusive => {
                true
            }
        }
    }

    /// Returns whether the mode conflicts with writes to the table.
    pub fn blocks_writes(self) -> bool {
        self.conflicts_with(TableLockMode::RowExclusive)
    }

    /// Returns PostgreSQL's name for the mode, as shown in `pg_locks`.
    pub fn name(self) -> &'static str {
        match self {
            TableLockMode::Read | TableLockMode::AccessShare => "AccessShareLock",
            TableLockMode::RowShare => "RowShareLock",
            TableLockMode::RowExclusive => "RowExclusiveLock",
            TableLockMode::ShareUpdateExclusive => "ShareUpdateExclusiveLock",
            TableLockMode::Share => "ShareLock",
            TableLockMode::ShareRowExclusive => "ShareRowExclusiveLock",
            TableLockMode::Exclusive => "ExclusiveLock",
            TableLockMode::Redefine | TableLockMode::AccessExclusive => "AccessExclusiveLock",
        }
    }
}

wire_tags!(TableLockMode {
    Read = 0,
    AccessShare = 1,
    RowShare = 2,
    RowExclusive = 3,
    ShareUpdateExclusive = 4,
    Share = 5,
    ShareRowExclusive = 6,
    Exclusive = 7,
    Redefine = 8,
    AccessExclusive = 9,
});
wire_struct!(AdvisoryKey { database, class, object, key_space });
wire_struct!(AdvisoryLock { key, is_shared });

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_lock_conflicts_match_postgresql() {
        use TableLockMode::*;
        let modes = [
            (AccessShare, ".......X"),
            (RowShare, "......XX"),
            (RowExclusive, "....XXXX"),
            (ShareUpdateExclusive, "...XXXXX"),
            (Share, "..XX.XXX"),
            (ShareRowExclusive, "..XXXXXX"),
            (Exclusive, ".XXXXXXX"),
            (AccessExclusive, "XXXXXXXX"),
        ];
        for (mode, expected) in modes {
            let row = modes.map(|(other, _)| if mode.conflicts_with(other) { 'X' } else { '.' });
            assert_eq!(String::from_iter(row), expected, "{mode:?}");
        }
    }

    #[test]
    fn bigint_key_is_split_into_class_and_object() {
        let database = DatabaseId::DEFAULT;
        let key = AdvisoryKey::from_bigint(database, -2);
        assert_eq!((key.class, key.object), (u32::MAX, u32::MAX - 1));
        assert_ne!(
            AdvisoryKey::from_bigint(database, 1 << 32 | 2),
            AdvisoryKey::from_pair(database, 1, 2)
        );
    }
}
