//! The options of the clients with fixed operations, and the responses that they get.

use super::history::Rows;
use super::op::Op;

/// An optional table or setting that only some plans need during setup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SetupOption {
    /// Creates the index by which batches are rewritten.
    Bulk,
    /// Creates a sequence and two tables linked by a foreign key.
    SequenceAndForeignKey,
    /// Creates the table that records notifications.
    Events,
    /// Installs `pg_stat_statements`.
    Statistics,
    /// Creates the insert-only table without a primary key.
    Keyless,
    /// Shards the `items` table across all replica sets.
    ShardedItems,
    /// Makes the tables of the transactional workloads global.
    GlobalTables,
    /// Puts the tables that declare no placement into the home of their database.
    Homes,
    /// Makes every instance mirror that home as soon as it has forwarded a read.
    Mirrors,
    /// Spreads that home over all replica sets, while the clients start.
    SpreadHome,
    /// Puts some tables into the tier `cold`.
    ColdTables,
    /// Raises the replication factor of the only replica set, which leaves it with vacancies.
    Vacancies,
    /// Makes the governor migrate buckets in small batches and balance leaders often.
    MovingBuckets,
    /// Makes bucket handovers abort the transactions that use their buckets.
    ImpatientMoves,
    /// Makes a replica set refuse the writes that only one replica could store.
    RedundantWrites,
    /// Disables leader balancing, so that leaders change only because of faults.
    FixedLeaders,
    /// Makes one of the [`ENGINE_CHOICES`] a cold table.
    Vinyl(&'static str),
}

/// The tables whose engine a plan chooses. The last one stands for all that clients
/// create.
pub const ENGINE_CHOICES: [&str; 12] = [
    "registers",
    "accounts",
    "inserted",
    "batches",
    "items",
    "lists",
    "parents",
    "children",
    "counters",
    "claims",
    "events",
    "others",
];

/// The server's response to a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Response {
    /// A write succeeded and affected `rows` rows.
    Done { rows: u64 },
    /// A read succeeded. Holds (key, value) pairs in key order, with `None` for NULL.
    Rows(Rows),
    /// The request failed and had no effect. `retry` is whether the error is transient.
    Failed { code: String, message: String, retry: bool },
    /// The server reported that the outcome is unknown.
    Unknown { code: String, message: String },
}

impl Response {
    /// Returns whether the request failed because of a resource limit.
    pub fn is_limit_error(&self) -> bool {
        matches!(self, Response::Failed { code, .. } if LIMIT_SQLSTATES.contains(&code.as_str()))
    }
}

/// A resource limit that a plan sets low on purpose. A statement that it rejects has no effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TightLimit {
    /// Row memory. Writes that add data are rejected, and deletes only when memory is nearly
    /// exhausted.
    Rows,
    /// The volume of unreplicated writes. Further writes wait, and are rejected after a timeout.
    Unreplicated,
    /// The message size. A message longer than `bytes` closes its connection.
    Message { bytes: u64 },
    /// The memory for a statement's execution and its result.
    Statement,
}

impl TightLimit {
    /// Returns whether this limit can make `op` fail with SQLSTATE `code`.
    pub fn explains(self, op: Op, code: &str) -> bool {
        match self {
            TightLimit::Rows => code == "53200" && (op.needs_memory() || op.deletes()),
            TightLimit::Unreplicated => code == "53200" && !op.is_read(),
            // Requests pipelined after the oversized message fail with it.
            TightLimit::Message { .. } => code == "08P01",
            TightLimit::Statement => LIMIT_SQLSTATES.contains(&code),
        }
    }

    /// Returns whether this limit can still reject `op` when the cluster is otherwise idle.
    pub fn persists_when_idle(self, op: Op) -> bool {
        match self {
            TightLimit::Rows => op.needs_memory(),
            TightLimit::Statement => op.is_read(),
            TightLimit::Unreplicated | TightLimit::Message { .. } => false,
        }
    }
}

/// A client's connection options, and the conditions that determine which errors it must expect.
#[derive(Clone, Copy, Debug, Default)]
pub struct SessionOptions {
    /// Whether the client connects over TCP with a password, instead of over the admin socket as
    /// the superuser.
    pub has_password: bool,
    /// The resource limit that the plan sets low, if any.
    pub tight_limit: Option<TightLimit>,
    /// The statement, lock and idle-in-transaction timeout, or `None` for no timeout.
    pub timeout_ms: Option<u64>,
    /// How long the client waits for a response while faults are active, or `None` for the default.
    pub response_timeout_ms: Option<u64>,
    /// Whether another client may cancel this client's statements.
    pub may_be_canceled: bool,
    /// Whether list transactions take a value from the sequence `numbers`.
    pub takes_numbers: bool,
    /// How the client reads from followers, or `None` if it reads only from leaders.
    pub reads: Option<ReadOptions>,
}

/// The settings with which a client reads from followers.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadOptions {
    /// Whether `read_preference` is `any` instead of `replica`.
    pub includes_leader: bool,
    /// The value of `max_staleness`, in milliseconds.
    pub max_staleness_ms: i64,
}

impl ReadOptions {
    /// Returns the options of the client `id`, which runs `ops`, in a plan with follower reads.
    /// Returns `None` for one client in three, which keeps to the leaders.
    pub fn of_client(id: u16, ops: &[Op]) -> Option<ReadOptions> {
        let max_staleness_ms = match ops.first() {
            Some(Op::StaleRead { bound_ms, .. }) => bound_ms.map_or(-1, u64::cast_signed),
            _ if id.is_multiple_of(3) => return None,
            _ => 0,
        };
        Some(ReadOptions { includes_leader: id % 3 == 2, max_staleness_ms })
    }
}

/// The SQLSTATEs for a statement that exceeds a resource limit.
const LIMIT_SQLSTATES: &[&str] = &["53200", "54000"];
