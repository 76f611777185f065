//! The requests with which a client reads a cluster's stream, or applies it to another cluster.
//!
//! A request is the argument of the SQL function `basalt_replicate`, and the response is its
//! result. The protocol therefore uses the authentication and encryption of an ordinary connection.
//! A request that has failed, or whose response was lost, can be repeated on any instance.

use std::collections::BTreeMap;

use basalt_base::codec::{CodecError, CodecResult, Reader, Writer};
use basalt_base::format;
use basalt_base::{
    DatabaseId, SqlError, SqlResult, SqlState, TableId, Timestamp, Wire, wire_enum, wire_struct,
};
use bytes::Bytes;
use uuid::Uuid;

/// The statement that executes a request. Its parameter and result have the type `bytea`.
pub const STATEMENT: &str = "SELECT pg_catalog.basalt_replicate($1)";
/// The space that [`encode_rows`] reserves beside the rows, in bytes.
const OTHER_FIELD_BYTES: usize = 16 << 10;

/// A request to a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    Describe,
    /// Creates a replication slot. Fails with `42710` if it exists.
    CreateSlot {
        slot: String,
    },
    /// Drops a slot if it exists.
    DropSlot {
        slot: String,
    },
    /// Returns the next batch of the stream, after waiting briefly for changes.
    Read(Read),
    /// Lets the slot forget the transactions up to `stamp`, which a backup has stored.
    Confirm {
        slot: String,
        stamp: Timestamp,
        is_restorable: bool,
    },
    /// Closes an empty cluster to clients, unless it is already being restored to the same point.
    /// Returns the `position` of the last `Apply`.
    BeginRestore(RestorePoint),
    Apply(Apply),
    /// Opens the cluster to clients.
    FinishRestore,
    /// Returns the [`CopiedBatch`] with the next rows of a [`CopyAssignment`].
    Copy {
        task: Bytes,
    },
    /// Writes copied rows, and returns the address of the best instance for similar ones.
    Load(Load),
    /// Returns the [`CopiedBatch`] with the next changes of a [`Share`].
    ReadShare {
        task: Bytes,
    },
    /// Records the outcome of a verification of the cluster's backups, for its alerts.
    RecordVerification {
        has_failed: bool,
    },
    /// Makes an instance run a task in its [worker](crate::worker), and returns the outcome.
    Delegate(Delegation),
    Database(DatabaseRequest),
}

/// A step of the restore of one database or of some tables, into a cluster that may be in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DatabaseRequest {
    /// Returns the [`RestoredDatabase`] called `name`, or `None` if there is no such database.
    /// Fails with `42P04` if it is not being restored.
    Find { name: String },
    /// Returns the tables that a batch truncates or rewrites up to `until`, or `None` if it does
    /// not change the catalog.
    Survey { changes: Bytes, until: Timestamp },
    /// Creates the database or the tables, empty and closed to clients. Fails with `40001` if they
    /// exist.
    Create(Box<NewDatabase>),
    /// Like [`Request::Load`], for the rows of the restore with this [ID](RestoredDatabase::id).
    /// Returns no address.
    Load { id: u32, load: Load },
    /// Like [`Request::Apply`], for the rows of the restore with this ID.
    Apply { id: u32, apply: Apply },
    /// Opens `database` to clients.
    Finish { database: DatabaseId },
    /// Like `Find`, for the restore of `tables` into `database`. Fails with `42P07` if it has not
    /// begun and a new name is taken.
    FindTables { database: String, tables: Vec<TableNames> },
    /// Gives the restored `tables` their names in `database`.
    FinishTables { database: String, tables: Vec<TableNames> },
}

/// The names of a table in a backup and of its copy, in the syntax of SQL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableNames {
    /// The schema defaults to `public`.
    pub source: String,
    /// The schema defaults to that of `source`. `None` appends `_restored` to its name.
    pub name: Option<String>,
}

/// The arguments of [`DatabaseRequest::Create`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewDatabase {
    pub point: RestorePoint,
    /// The names of the database in the backup and in the cluster.
    pub source: String,
    pub name: String,
    /// The last batch that changes the catalog.
    pub changes: Bytes,
    /// The last batch that truncates or rewrites each table, if any, as the number of its object
    /// and its index there.
    pub emptied: BTreeMap<TableId, (u64, u32)>,
    /// Whether to check only that the database can be created.
    pub is_trial: bool,
    /// The only tables to create, in the existing database `name`, or none for a new database.
    pub tables: Vec<TableNames>,
}

/// A database that is being restored, or into which tables are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoredDatabase {
    /// The ID of the restore: the OID of the database, or of the tables' progress table.
    pub id: u32,
    pub point: RestorePoint,
    /// The name of the database in the backup.
    pub source: String,
    /// The `position` of the last [`DatabaseRequest::Apply`].
    pub position: Option<Bytes>,
}

/// The arguments of [`Request::Delegate`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delegation {
    pub place: Place,
    pub order: Order,
}

/// The instance that should run a task. If that is unreachable, another one does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// The instance to which the job is connected, where its stream is open.
    Coordinator,
    /// The only instance that accepts clients at the `host:port` of `address`, which may be empty.
    /// Otherwise, the leader of the replica set at `position`, modulo the number of replica sets.
    Near { address: String, position: u32 },
}

/// An encoded task with the grant for its object, which debug output omits.
#[derive(Clone, PartialEq, Eq)]
pub struct Order(pub Bytes);

impl Place {
    /// Returns the `host:port` of the preferred instance, or an empty string if there is none.
    pub fn address(&self) -> &str {
        match self {
            Place::Coordinator => "",
            Place::Near { address, .. } => address,
        }
    }
}

impl std::fmt::Debug for Order {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Order(…)")
    }
}

impl Wire for Order {
    fn write(&self, w: &mut Writer) {
        self.0.write(w);
    }
    fn read(r: &mut Reader) -> CodecResult<Order> {
        Wire::read(r).map(Order)
    }
}

/// The arguments of [`Request::Read`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    pub slot: String,
    pub from: Start,
    /// The number of batches without a [`Boundary`] that the client has received since `from`.
    /// After an error, the client must discard them and start again with 0.
    pub part: u32,
    /// The stamp up to which the slot may forget transactions.
    pub confirmed: Timestamp,
    pub copier: Copier,
}

/// The party that copies the existing rows of sharded tables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Copier {
    /// The rows are part of the batches.
    #[default]
    Source,
    /// Batches have [`CopyAssignment`]s instead. `finished` has the final tasks of the last batch's
    /// assignments whose rows are stored. If there are any, the response only has a new boundary.
    Client { finished: Vec<Bytes> },
    /// Like `Client`, and batches may also have [`Share`]s instead of their changes.
    Cluster { finished: Vec<Bytes> },
}

/// One replica set's part of the changes in a batch. The shares of a batch change different rows,
/// and must take effect together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Share {
    /// The number of the replica set, which rarely differs between batches.
    pub number: u32,
    /// The `host:port` of the instance that has the changes, as in a [`CopyAssignment`].
    pub address: String,
    /// The argument of the first [`Request::ReadShare`].
    pub task: Bytes,
}

/// Rows of one replica set, which belong in the stream after the batch that has this assignment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyAssignment {
    /// The `host:port` of an instance that has the rows, preferably a follower, or an empty string
    /// if none is known. An instance that does not have them fetches them from their leader.
    pub address: String,
    /// The argument of the first [`Request::Copy`].
    pub task: Bytes,
}

/// The response to [`Request::Copy`] and [`Request::ReadShare`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopiedBatch {
    /// The encoded rows, which only a cluster interprets.
    pub rows: Bytes,
    /// The state of the task after these rows.
    pub task: Bytes,
    /// Whether the assignment or the share has ended.
    pub is_last: bool,
}

/// The arguments of [`Request::Load`]. The loads between two [`Apply`] requests can run
/// concurrently and be repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Load {
    pub point: RestorePoint,
    /// The `position` of the last `Apply`. After another one, the request fails with `40001`.
    pub expected: Bytes,
    /// The rows of a [`CopiedBatch`].
    pub rows: Bytes,
}

/// The point from which a stream is read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Start {
    /// The beginning of a stream that includes the existing rows.
    Copy,
    /// The beginning of a stream for a cluster that already has the same contents.
    Changes,
    /// The cursor of a [`Boundary`].
    After(Bytes),
}

/// Consecutive messages of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The encoded messages, which only a cluster interprets. Empty if nothing has changed.
    pub changes: Bytes,
    /// The `part` of the request.
    pub part: u32,
    /// The end of the batch, or `None` if it ends within a transaction.
    pub end: Option<Boundary>,
    /// The next round of the copy. Assignments that the client does not finish are repeated.
    pub assignments: Vec<CopyAssignment>,
    /// The changes that precede `changes`. A batch that has any starts and ends at a boundary.
    pub shares: Vec<Share>,
}

/// A point between two transactions of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Boundary {
    /// The value with which to continue reading.
    pub cursor: Bytes,
    /// The stamp up to which the stream has all transactions.
    pub stamp: Timestamp,
    /// Whether the copy of the existing rows is complete, so that the stream up to here yields the
    /// source's state as of `stamp`. It then holds for all later boundaries.
    pub is_consistent: bool,
    /// Whether the source had nothing more to send.
    pub is_current: bool,
    /// The number of existing rows that the stream has copied so far.
    pub copied_rows: u64,
    /// An estimate of the final value of `copied_rows`.
    pub expected_rows: u64,
    /// The periods, as their first and last stamp, in which the source is known to have stamped its
    /// commits with a later time.
    pub clock_errors: Vec<(Timestamp, Timestamp)>,
}

/// The state that a restore produces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestorePoint {
    /// The ID of the backup.
    pub backup: String,
    /// The stamp of the last transaction to apply.
    pub until: Timestamp,
}

/// The arguments of [`Request::Apply`], which applies one batch in one transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Apply {
    pub point: RestorePoint,
    /// The `position` of the previous request. The request fails with `40001` if the cluster has
    /// recorded another.
    pub expected: Option<Bytes>,
    /// A value that the cluster records together with the changes.
    pub position: Bytes,
    pub changes: Bytes,
}

/// The response to [`Request::Describe`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Description {
    pub cluster: Uuid,
    pub cluster_name: String,
    /// A stamp that is at least that of every committed transaction.
    pub stamp: Timestamp,
    /// Whether the catalog is that of a new cluster.
    pub is_empty: bool,
    /// A hash of the catalog, which is the same in a copy of the cluster.
    pub fingerprint: u64,
    /// The restore that is in progress, if any.
    pub restore: Option<RestorePoint>,
    /// Whether the cluster is or was a live copy whose clients could write.
    pub is_modified_copy: bool,
}

/// Returns the encoding of `value`.
pub fn encode(value: &impl Wire) -> Bytes {
    format::encode(value)
}

/// Like [`encode`], for a `value` with `row_bytes` of rows, which are then copied only once.
pub fn encode_rows(value: &impl Wire, row_bytes: usize) -> Bytes {
    format::append_frame(Vec::with_capacity(row_bytes + OTHER_FIELD_BYTES), |w| value.write(w))
        .into()
}

/// Decodes all of `bytes`. Fails with an [`invalid_message`] error if they are not a `T`.
pub fn decode<T: Wire>(bytes: Bytes) -> SqlResult<T> {
    format::decode(bytes, "replication message").map_err(invalid_message)
}

/// Returns the error for a message that cannot be decoded: `0A000` if a newer release has written
/// it, and otherwise `08P01`.
pub fn invalid_message(error: CodecError) -> SqlError {
    match error {
        CodecError::NewerVersion { version, .. } => {
            SqlError::unsupported(format_args!("format {version} of the backup protocol"))
                .with_hint("Use the newer release that wrote the data.")
        }
        _ => SqlError::new(SqlState::ProtocolViolation, error.to_string()),
    }
}

impl Request {
    /// Returns the argument for [`STATEMENT`].
    pub fn encode(&self) -> Bytes {
        encode(self)
    }

    /// Decodes the argument of [`STATEMENT`].
    ///
    /// # Errors
    /// `0A000` for another version of the protocol, or `08P01`.
    pub fn decode(bytes: Bytes) -> SqlResult<Request> {
        decode(bytes)
    }
}

wire_enum!(Request {
    0 = Describe,
    1 = CreateSlot { slot },
    2 = DropSlot { slot },
    3 = Read(read),
    4 = Confirm { slot, stamp, is_restorable },
    5 = BeginRestore(point),
    6 = Apply(apply),
    7 = FinishRestore,
    #[since(2)]
    8 = Copy { task },
    #[since(2)]
    9 = Load(load),
    #[since(4)]
    19 = ReadShare { task },
    #[since(4)]
    26 = RecordVerification { has_failed },
    #[since(4)]
    11 = Delegate(delegation),
    #[since(4)]
    12 = Database(request),
});
wire_enum!(DatabaseRequest {
    0 = Find { name },
    1 = Survey { changes, until },
    2 = Create(new),
    3 = Load { id, load },
    4 = Apply { id, apply },
    5 = Finish { database },
    #[since(5)]
    6 = FindTables { database, tables },
    #[since(5)]
    7 = FinishTables { database, tables },
});
wire_struct!(NewDatabase {
    point,
    source,
    name,
    changes,
    emptied,
    is_trial,
    #[since(5)]
    tables
});
wire_struct!(TableNames { source, name });
wire_struct!(RestoredDatabase { id, point, source, position });
wire_struct!(Delegation { place, order });
wire_enum!(Place {
    0 = Coordinator,
    1 = Near { address, position },
});
wire_struct!(Read {
    slot,
    from,
    part,
    confirmed,
    #[since(2)]
    copier
});
wire_enum!(Copier {
    0 = Source,
    1 = Client { finished },
    #[since(4)]
    2 = Cluster { finished },
});
wire_struct!(Share { number, address, task });
wire_struct!(CopyAssignment { address, task });
wire_struct!(CopiedBatch { rows, task, is_last });
wire_struct!(Load { point, expected, rows });
wire_enum!(Start {
    0 = Copy,
    1 = Changes,
    2 = After(cursor),
});
wire_struct!(Batch {
    changes,
    part,
    end,
    #[since(2)]
    assignments,
    #[since(4)]
    shares
});
wire_struct!(Boundary {
    cursor,
    stamp,
    is_consistent,
    is_current,
    copied_rows,
    #[since(2)]
    expected_rows,
    #[since(4)]
    clock_errors
});
wire_struct!(RestorePoint { backup, until });
wire_struct!(Apply { point, expected, position, changes });
wire_struct!(Description {
    cluster,
    cluster_name,
    stamp,
    is_empty,
    fingerprint,
    restore,
    #[since(5)]
    is_modified_copy
});
