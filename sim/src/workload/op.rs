//! The operations that simulated clients perform.

use std::fmt::Write as _;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::databases::DatabaseAction;
use super::read_committed::Race;
use super::snapshots::{FUTURE_TIME, NO_HISTORY, NO_SUCH_SNAPSHOT, OLD_FORMAT};
use super::transaction::Transaction;

/// The number of rows in the `registers` table. Keys start at 0, and every value is initially 0.
pub const REGISTERS: u64 = 12;
/// The number of bank accounts. Each starts with a balance of `ACCOUNT_START`.
pub const ACCOUNTS: u64 = 6;
pub const ACCOUNT_START: i64 = 100;
/// The number of `items` rows that each client owns.
pub const ITEM_ROWS: usize = 4;
/// The maximum number of rows in a batch insert.
pub const BATCH_ROWS_MAX: u64 = 100_000;
/// The maximum length of a text value. Texts are identified by a number; see [`text`].
pub const TEXT_BYTES_MAX: u64 = 200_000;
const TEXT_LENGTH_SHIFT: u32 = 24;
/// The bit position of the attempt number in a written value. A retried write uses
/// `value + (attempt << ATTEMPT_SHIFT)`, so that each attempt writes a distinct value.
pub const ATTEMPT_SHIFT: u32 = 40;

/// A client operation: a single statement or a whole transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "kebab-case")]
pub enum Op {
    /// Writes a register. Every write in a run has a unique value.
    Write {
        key: u64,
        value: i64,
    },
    Read {
        key: u64,
    },
    /// Reads a register with `max_staleness` set to `bound_ms`, or to no limit if that is `None`. A
    /// client that does this has no other operations, and only one bound.
    StaleRead {
        key: u64,
        bound_ms: Option<u64>,
    },
    /// Inserts a row with a new ID into the insert-only table.
    Insert {
        id: i64,
    },
    /// Reads all IDs in the insert-only table.
    ReadInserted,
    /// Looks up one ID in the insert-only table.
    ReadOneInserted {
        id: i64,
    },
    /// Transfers money between two accounts in one statement, or in a pipeline of two.
    Transfer {
        from: u64,
        to: u64,
        amount: i64,
    },
    BankRead,
    /// Inserts or replaces one of the client's rows of `items`. The unique value `u` may conflict
    /// with another row, and `t` is the number from which [`text`] generates a string.
    ItemWrite {
        row: usize,
        u: Option<i64>,
        t: i64,
    },
    ItemDelete {
        row: usize,
    },
    ItemRead,
    /// Inserts up to [`BATCH_ROWS_MAX`] rows in one statement, all tagged with the unique number
    /// `batch`.
    BatchInsert {
        batch: i64,
        rows: u64,
    },
    /// Counts the rows of each batch.
    BatchRead,
    /// Updates all rows of `batch`, or deletes them and inserts them under other keys if `moves` is
    /// set. Neither changes their count.
    BatchRewrite {
        batch: i64,
        moves: bool,
    },
    /// Calls `nextval` on a sequence.
    TakeNumber,
    /// Modifies one of two tables that are linked by a foreign key.
    Family {
        change: ForeignKeyChange,
    },
    /// Counts the child rows that have no parent row.
    Orphans,
    /// Reads all accounts twice in a read-only transaction.
    Snapshot,
    /// Exports a snapshot under the unique number `name`, and reads all accounts in it.
    ExportSnapshot {
        name: i64,
    },
    /// Reads all accounts in the snapshot of another client.
    ImportSnapshot,
    /// Reads all accounts as of about `ago_ms` earlier.
    ReadPast {
        ago_ms: u64,
    },
    /// Inserts a row with a new ID into `events` and sends the ID as a notification.
    Notify {
        id: i64,
    },
    /// Does the same as `Notify` in a transaction block, which commits or rolls back.
    NotifyBlock {
        id: i64,
        commits: bool,
    },
    /// Listens for a while and compares the notifications with `events`.
    Listen,
    /// Runs a transaction block that competes with those of other clients.
    Race {
        race: Race,
    },
    /// Runs a DDL statement. Only one client in a run does this.
    Schema {
        change: SchemaChange,
    },
    /// Cancels the statements of all other sessions in the cluster with `pid % 3 == part`, or
    /// terminates those sessions if `ends` is set.
    Cancel {
        part: u8,
        ends: bool,
    },
    /// Runs a statement that is unique to `id` several times, and checks its statistics.
    Statistics {
        id: i64,
    },
    /// Creates, drops or uses one of several databases.
    Database {
        number: usize,
        action: DatabaseAction,
    },
    /// Runs a list-append transaction.
    Transaction(Transaction),
}

/// A DDL statement.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SchemaChange {
    /// Creates a second unique index on `items`, which existing rows may violate.
    CreateUnique,
    DropUnique,
    /// Adds a column to `lists`. `AlterListsBack` drops it.
    AlterLists,
    AlterListsBack,
    RewriteInserted,
    /// Adds a primary key to `inserted` if it has none, which moves most rows to another bucket.
    KeyInserted,
    /// Distributes `lists` by its groups, so that a global index enforces its primary key.
    /// `DistributeListsBack` distributes it by that key.
    DistributeLists,
    DistributeListsBack,
    /// Rewrites `items`, whose writers exchange the values of its unique column.
    RewriteItems,
    RewriteAccounts,
}

/// A write after which a row of `parents` can get children, or be removed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ForeignKeyChange {
    AddParent(i64),
    RemoveChildren(i64),
}

/// Generates the test string that `number` stands for, so that a history can record a long string
/// as one integer. The string starts with `number` and is padded to the length in its upper bits.
pub fn text(number: i64) -> String {
    let length = (number >> TEXT_LENGTH_SHIFT) as usize;
    let mut text = format!("{number}:");
    text.reserve(length);
    while text.len() < length {
        let word = text.len() as i64 ^ number;
        write!(text, "{word:x}.").expect("writing to a String cannot fail");
    }
    text.truncate(length.max(text.find(':').map_or(0, |at| at + 1)));
    text
}

/// Returns the number from which [`text`] generates a string of about `bytes` bytes. `mark`
/// distinguishes strings of equal length.
pub fn text_number(bytes: u64, mark: u64) -> i64 {
    let length = bytes.min(TEXT_BYTES_MAX) << TEXT_LENGTH_SHIFT;
    let mark = mark % (1 << TEXT_LENGTH_SHIFT);
    (length | mark) as i64
}

impl Op {
    /// Returns the operation to send for retry number `attempt`, where 0 is the first try. Its
    /// written values and row IDs are unique to the attempt, so that the checks can tell which
    /// attempt took effect.
    pub fn attempt(self, attempt: u32) -> Op {
        let mark = i64::from(attempt) << ATTEMPT_SHIFT;
        match self {
            Op::Write { key, value } => Op::Write { key, value: value + mark },
            Op::Insert { id } => Op::Insert { id: id + mark },
            Op::ExportSnapshot { name } => Op::ExportSnapshot { name: name + mark },
            Op::Statistics { id } => Op::Statistics { id: id + mark },
            Op::Notify { id } => Op::Notify { id: id + mark },
            Op::NotifyBlock { id, commits } => Op::NotifyBlock { id: id + mark, commits },
            Op::BatchInsert { batch, rows } => Op::BatchInsert { batch: batch + mark, rows },
            Op::Database { number, action: DatabaseAction::Insert { id } } => {
                Op::Database { number, action: DatabaseAction::Insert { id: id + mark } }
            }
            Op::Transaction(transaction) => Op::Transaction(transaction.attempt(attempt)),
            other => other,
        }
    }

    /// Returns whether the operation leaves the data unchanged, so that an unknown outcome is
    /// harmless.
    pub fn is_read(self) -> bool {
        if let Op::Transaction(transaction) = self {
            return !transaction.appends();
        } else if let Op::Database { action, .. } = self {
            return action.is_read();
        }
        matches!(
            self,
            Op::Read { .. }
                | Op::StaleRead { .. }
                | Op::ReadInserted
                | Op::ReadOneInserted { .. }
                | Op::BankRead
                | Op::ItemRead
                | Op::BatchRead
                | Op::Orphans
                | Op::Snapshot
                | Op::ExportSnapshot { .. }
                | Op::ImportSnapshot
                | Op::ReadPast { .. }
                | Op::Listen
                | Op::Statistics { .. }
                | Op::Cancel { .. }
        )
    }

    /// Returns whether the operation takes several round trips.
    pub fn is_multi_statement(self) -> bool {
        matches!(
            self,
            Op::Transaction(_)
                | Op::Race { .. }
                | Op::Snapshot
                | Op::ExportSnapshot { .. }
                | Op::ImportSnapshot
                | Op::ReadPast { .. }
                | Op::NotifyBlock { .. }
                | Op::Listen
                | Op::Statistics { .. }
        )
    }

    /// Returns whether the operation's result is reported as rows rather than as a row count.
    pub fn returns_rows(self) -> bool {
        self.is_read() || self.is_multi_statement() || self == Op::TakeNumber
    }

    /// Returns whether the operation only deletes rows.
    pub fn deletes(self) -> bool {
        matches!(
            self,
            Op::ItemDelete { .. } | Op::Family { change: ForeignKeyChange::RemoveChildren(_) }
        )
    }

    /// Returns whether the operation needs additional row memory. Updates do, for the new row
    /// version.
    pub fn needs_memory(self) -> bool {
        match self {
            // All other changes may rewrite every row.
            Op::Schema { change } => change != SchemaChange::DropUnique,
            _ => !self.is_read() && !self.deletes(),
        }
    }

    /// Returns the read with which any client can observe this write, or `None` if the checks could
    /// not verify such a read.
    pub fn observing_read(self) -> Option<Op> {
        match self {
            Op::Write { key, .. } => Some(Op::Read { key }),
            Op::Insert { id } => Some(Op::ReadOneInserted { id }),
            _ => None,
        }
    }

    /// Returns the range of row counts that this write may report. If the range has several values,
    /// the count is recorded in the history.
    pub fn rows_written(self) -> RangeInclusive<u64> {
        match self {
            Op::Write { .. }
            | Op::Insert { .. }
            | Op::Notify { .. }
            | Op::ItemWrite { .. }
            | Op::Database { action: DatabaseAction::Insert { .. }, .. }
            | Op::Family { change: ForeignKeyChange::AddParent(_) } => 1..=1,
            Op::Transfer { .. } => 2..=2,
            Op::BatchInsert { rows, .. } => rows..=rows,
            Op::BatchRewrite { .. }
            | Op::Family { change: ForeignKeyChange::RemoveChildren(_) } => 0..=u64::MAX,
            Op::ItemDelete { .. } => 0..=1,
            _ => 0..=0,
        }
    }

    /// Returns the maximum number of rows that the operation adds to a table.
    pub fn rows_added(self) -> u64 {
        match self {
            Op::Insert { .. }
            | Op::ItemWrite { .. }
            | Op::Race { .. }
            | Op::Notify { .. }
            | Op::NotifyBlock { .. }
            | Op::Family { .. } => 1,
            Op::BatchInsert { rows, .. } => rows,
            _ => 0,
        }
    }

    /// Returns the length of the text that the operation may store, in bytes.
    pub fn text_bytes(self) -> u64 {
        match self {
            Op::ItemWrite { t, .. } => (t >> TEXT_LENGTH_SHIFT) as u64,
            _ => 0,
        }
    }

    /// Returns whether the operation needs the sequence or the foreign key tables.
    pub fn uses_sequence_or_fk(self) -> bool {
        matches!(self, Op::TakeNumber | Op::Family { .. } | Op::Orphans | Op::Race { .. })
    }

    /// Returns whether the operation needs the `events` table.
    pub fn uses_notifications(self) -> bool {
        matches!(self, Op::Notify { .. } | Op::NotifyBlock { .. } | Op::Listen)
    }

    /// Returns whether the operation changes the schema.
    pub fn is_ddl(self) -> bool {
        matches!(self, Op::Schema { .. } | Op::Race { race: Race { ddl: Some(_), .. } })
            || matches!(self, Op::Database { action, .. } if action.is_ddl())
    }

    /// Returns whether some state of the data or the schema makes this operation fail with SQLSTATE
    /// `code`.
    pub fn may_fail_with(self, code: &str) -> bool {
        match self {
            Op::ItemWrite { .. } | Op::Schema { change: SchemaChange::CreateUnique } => {
                code == "23505"
            }
            Op::Family { change: ForeignKeyChange::AddParent(_) } => code == "23505",
            Op::Race { race } => race.may_fail_with(code),
            Op::Database { action, .. } => action.may_fail_with(code),
            Op::ImportSnapshot => code == NO_SUCH_SNAPSHOT,
            Op::ReadPast { .. } => [NO_HISTORY, FUTURE_TIME, OLD_FORMAT].contains(&code),
            Op::Schema { change: SchemaChange::KeyInserted } => code == "42P16",
            Op::Transaction(transaction) => transaction.may_fail_with(code),
            _ => false,
        }
    }
}
