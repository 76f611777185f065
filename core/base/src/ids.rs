//! Identifier types.
//!
//! Each identifier is a newtype, so the compiler rejects a log index used as an id or a table id
//! used as a bucket id. The integer widths are part of the disk and wire formats and do not depend
//! on the platform.

use std::fmt;

/// Declares an integer newtype with the traits that all identifiers need.
macro_rules! id {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
        pub struct $name(pub $inner);

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!(stringify!($name), "({})"), self.0)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

id!(
    /// Identifies an instance: one shard replica with its own core, thread and data directory. It
    /// is also the instance's Raft id in every group, and appears as `_pico_instance.raft_id`. Ids
    /// are never reused, and 0 means unassigned.
    InstanceId(u64)
);
id!(
    /// Identifies a Raft group. Group 0 is the ring, and replica sets are numbered from 1.
    GroupId(u64)
);
id!(
    /// Identifies a bucket within the whole cluster. Each tier has its own range of ids, and global
    /// tables use [`BucketId::GLOBAL`]. See [`TierBuckets`](crate::TierBuckets).
    BucketId(u16)
);
id!(
    /// Identifies a table, and is also its OID. User tables start at [`TableId::FIRST_USER`].
    TableId(u32)
);
id!(
    /// Identifies an index, and is also its OID. Allocated from the same counter as [`TableId`].
    IndexId(u32)
);
id!(
    /// Identifies a constraint that has no index, and is also its OID. Allocated from the same
    /// counter as [`TableId`].
    ConstraintId(u32)
);
id!(
    /// Identifies a database, and is also its OID.
    DatabaseId(u32)
);
id!(
    /// Identifies an SQL schema, and is also its OID.
    NamespaceId(u32)
);
id!(
    /// Identifies a user or role, and is also its OID.
    UserId(u32)
);
id!(
    /// Identifies a client connection. Unique within one incarnation of an instance.
    ConnId(u64)
);
id!(
    /// Identifies an in-flight disk operation. Unique within one incarnation of an instance.
    OpId(u64)
);
id!(
    /// An index in a Raft log. The first entry has index 1, and 0 denotes the position before it.
    LogIndex(u64)
);
id!(
    /// A Raft term.
    Term(u64)
);
id!(
    /// The catalog version, incremented by each committed schema or privilege change.
    CatalogVersion(u64)
);
id!(
    /// A hybrid logical clock timestamp, used for MVCC versions: 52 bits of microseconds since the
    /// Unix epoch, followed by a 12-bit logical counter.
    Timestamp(u64)
);

/// Identifies a multi-statement transaction. Unique over the lifetime of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct TransactionId {
    /// The instance to which the client is connected.
    pub instance: InstanceId,
    /// A per-instance counter that starts at a random value below 2^63 in each incarnation. The
    /// highest bit is set in the ID of a [replay](TransactionId::successor).
    pub number: u64,
}

impl TransactionId {
    /// The number of low bits that a transaction shares with its replays. The counter follows a
    /// clock in microseconds, and needs nine years to repeat them.
    const SHARED_BITS: u32 = 48;

    /// Returns the ID under which this transaction is replayed. `txid_current()` is derived from
    /// the low bits, and so stays the same.
    #[must_use]
    pub fn successor(self) -> TransactionId {
        TransactionId { number: self.number.wrapping_add(1 << Self::SHARED_BITS) | 1 << 63, ..self }
    }

    /// Returns whether both IDs belong to attempts of the same transaction.
    pub fn is_attempt_of(self, other: TransactionId) -> bool {
        self.instance == other.instance
            && (self.number ^ other.number).trailing_zeros() >= Self::SHARED_BITS
    }
}

impl InstanceId {
    /// The bit that distinguishes a witness from the arbiter that hosts it.
    const WITNESS_BIT: u64 = 1 << 32;

    /// Returns the Raft id under which this instance is a witness in other replica sets. The role
    /// is part of the id, so that every member learns it from the group's own log.
    pub fn as_witness(self) -> InstanceId {
        InstanceId(self.0 | Self::WITNESS_BIT)
    }

    /// Returns whether this is the Raft id of a witness, which votes but stores no data.
    pub fn is_witness(self) -> bool {
        self.0 & Self::WITNESS_BIT != 0
    }

    /// Returns the instance that runs the Raft member with this id.
    pub fn host(self) -> InstanceId {
        InstanceId(self.0 & !Self::WITNESS_BIT)
    }
}

impl GroupId {
    /// The ring: the cluster-wide Raft group that replicates the catalog and the topology.
    pub const RING: GroupId = GroupId(0);
    /// The cluster's initial replica set, which starts with all buckets of the default tier.
    pub const FIRST: GroupId = GroupId(1);
}

impl BucketId {
    /// The single bucket that holds all rows of a global table.
    pub const GLOBAL: BucketId = BucketId(0);
}

impl DatabaseId {
    /// The database that a new cluster has under the name `basalt`.
    pub const DEFAULT: DatabaseId = DatabaseId(16_384);
}

impl TableId {
    /// The first OID for user tables. PostgreSQL reserves lower OIDs for system objects.
    pub const FIRST_USER: TableId = TableId(16_384);
    /// The table in which a replica keeps the writes of a large transaction until its decision.
    pub const DEFERRED_WRITES: TableId = TableId(0xFFFE_FFFE);
    /// The table that records the progress of a restore or of a live copy. No OID reaches its ID.
    pub const IMPORT_PROGRESS: TableId = TableId(0xFFFE_FFFF);
    /// The first of the IDs for the segments of the change feed.
    pub const FIRST_SEGMENT: TableId = TableId(0xFFFF_0000);

    /// Returns the ID of the table that stores the change feed's segment `number`.
    pub fn of_segment(number: u64) -> TableId {
        TableId(Self::FIRST_SEGMENT.0 + u32::from(number as u16))
    }
}

impl Timestamp {
    /// The number of low-order bits that hold the logical counter.
    pub const COUNTER_BITS: u32 = 12;
    /// A timestamp later than every MVCC version.
    pub const MAX: Timestamp = Timestamp(u64::MAX);

    /// Returns the timestamp with `micros` since the Unix epoch and a logical counter of zero.
    #[inline]
    pub fn from_micros(micros: u64) -> Timestamp {
        Timestamp(micros << Self::COUNTER_BITS)
    }

    /// Returns the physical component, in microseconds since the Unix epoch.
    #[inline]
    pub fn micros(self) -> u64 {
        self.0 >> Self::COUNTER_BITS
    }
}
