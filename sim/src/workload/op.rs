//! The operations that simulated clients perform.

use std::fmt::Write as _;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use super::batched_statements::Message;
use super::databases::DatabaseAction;
use super::exported_snapshot::NO_SUCH_SNAPSHOT;
use super::read_committed::Race;
use super::transaction::Transaction;

/// The number of rows in the `registers` table. Keys start at 0, and every value is initially 0.
pub const REGISTERS: u64 = 12;
/// The number of row pairs, which are always written together. Pair `p` is rows `2p` and `2p + 1`.
pub const PAIRS: u64 = 4;
/// The number of bank accounts. Each starts with a balance of `ACCOUNT_START`.
pub const ACCOUNTS: u64 = 6;
pub const ACCOUNT_START: i64 = 100;
/// The number of `items` rows that each client owns.
pub const ITEM_ROWS: usize = 4;
/// The maximum number of rows in a batch insert.
pub const BATCH_ROWS_MAX: u64 = 100_000;
/// The number of distinct non-NULL values of `items.u`. `GROUPS` is the same for `items.g`.
pub const UNIQUES: i64 = 16;
pub const GROUPS: i64 = 4;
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
    /// Writes both rows of a pair in one statement. Values are unique, as for `Write`.
    PairWrite {
        pair: u64,
        value: i64,
    },
    PairRead {
        pair: u64,
    },
    /// Transfers money between two accounts in one statement, or in a pipeline of two.
    Transfer {
        from: u64,
        to: u64,
        amount: i64,
    },
    BankRead,
    /// Inserts one of the client's rows into `items`. Its `u` may conflict with another client's
    /// row.
    ItemInsert {
        row: usize,
        item: Item,
    },
    ItemUpdate {
        row: usize,
        to: ItemChange,
    },
    ItemDelete {
        row: usize,
    },
    /// Deletes the client's `items` rows that have this value of `g`.
    ItemDeleteGroup {
        g: i64,
    },
    ItemRead {
        by: ItemKey,
    },
    /// Inserts up to [`BATCH_ROWS_MAX`] rows in one statement, all tagged with the unique number
    /// `batch`.
    BatchInsert {
        batch: i64,
        rows: u64,
    },
    /// Counts the rows of each batch.
    BatchRead,
    /// Inserts `rows` rows for this client into `bulk` in one statement, with IDs that follow
    /// `first`.
    BulkInsert {
        first: i64,
        rows: u64,
    },
    /// Increments the counter in all of the client's `bulk` rows.
    BulkUpdate,
    /// Deletes all of the client's `bulk` rows.
    BulkDelete,
    /// Reads the count of the client's `bulk` rows and the sum of their counters.
    BulkRead,
    /// Updates the client's `bulk` rows twice and then counts them, in one transaction.
    BulkBlock,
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
    /// Inserts a row with a new ID into `scratch`, the table that DDL creates and drops.
    ScratchInsert {
        id: i64,
    },
    /// Reads all rows of `scratch`.
    ScratchRead,
    /// Reads `scratch`, inserts a row and reads it again, in one transaction.
    ScratchBlock {
        id: i64,
        /// The average pause between the statements, in microseconds.
        pause_us: u32,
    },
    /// Sends several statements in one message. Row IDs are unique, as for `Insert`.
    Message {
        first: i64,
        message: Message,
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

/// The non-key columns of an `items` row.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Item {
    /// The column with a unique constraint.
    pub u: Option<i64>,
    /// The column with a secondary index.
    pub g: Option<i64>,
    /// The value of the text column, represented by the number from which [`text`] generates the
    /// string.
    pub t: Option<i64>,
}

/// An assignment to one column of an `items` row.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ItemChange {
    U(Option<i64>),
    G(Option<i64>),
    T(Option<i64>),
}

/// The predicate and access path of a read of `items`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ItemKey {
    /// Looks up one of the client's rows by primary key.
    Row(usize),
    U(i64),
    Group(i64),
    All,
}

/// A DDL statement.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SchemaChange {
    CreateScratch,
    DropScratch,
    TruncateScratch,
    AddColumn,
    /// Creates the index on `items (g)`.
    CreateIndex,
    DropIndex,
    /// Creates a unique index on `items` that no row can violate, because it includes the primary
    /// key.
    CreateUnique,
    DropUnique,
    /// Creates a unique index on `items (g)`, which existing rows may violate.
    CreateOnce,
    DropOnce,
    /// Adds a column to `lists`. `AlterListsBack` drops it.
    AlterLists,
    AlterListsBack,
    /// Makes `lists` a cold table. `ListsToMemory` moves it back.
    ListsToDisk,
    ListsToMemory,
    /// Adds a primary key to `inserted` if it has none, which moves most rows to another bucket.
    KeyInserted,
}

/// A write to `parents` or to `children`, whose rows each reference a parent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ForeignKeyChange {
    AddParent(i64),
    RemoveParent(i64),
    /// Inserts a child row with a new ID that references the parent `p`.
    AddChild {
        id: i64,
        p: i64,
    },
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
            Op::PairWrite { pair, value } => Op::PairWrite { pair, value: value + mark },
            Op::Insert { id } => Op::Insert { id: id + mark },
            Op::ExportSnapshot { name } => Op::ExportSnapshot { name: name + mark },
            Op::Statistics { id } => Op::Statistics { id: id + mark },
            Op::Notify { id } => Op::Notify { id: id + mark },
            Op::NotifyBlock { id, commits } => Op::NotifyBlock { id: id + mark, commits },
            Op::ScratchInsert { id } => Op::ScratchInsert { id: id + mark },
            Op::ScratchBlock { id, pause_us } => Op::ScratchBlock { id: id + mark, pause_us },
            Op::Message { first, message } => Op::Message { first: first + mark, message },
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
                | Op::PairRead { .. }
                | Op::BankRead
                | Op::ItemRead { .. }
                | Op::BatchRead
                | Op::BulkRead
                | Op::Orphans
                | Op::Snapshot
                | Op::ExportSnapshot { .. }
                | Op::ImportSnapshot
                | Op::Listen
                | Op::ScratchRead
                | Op::Statistics { .. }
                | Op::Cancel { .. }
        )
    }

    /// Returns whether the operation takes several round trips.
    pub fn is_multi_statement(self) -> bool {
        matches!(
            self,
            Op::Transaction(_)
                | Op::ScratchBlock { .. }
                | Op::BulkBlock
                | Op::Race { .. }
                | Op::Snapshot
                | Op::ExportSnapshot { .. }
                | Op::ImportSnapshot
                | Op::NotifyBlock { .. }
                | Op::Listen
                | Op::Statistics { .. }
        )
    }

    /// Returns whether the operation's result is reported as rows rather than as a row count.
    pub fn returns_rows(self) -> bool {
        self.is_read()
            || self.is_multi_statement()
            || matches!(self, Op::Message { .. } | Op::TakeNumber)
    }

    /// Returns whether the operation only deletes rows.
    pub fn deletes(self) -> bool {
        use ForeignKeyChange::{RemoveChildren, RemoveParent};
        matches!(
            self,
            Op::ItemDelete { .. }
                | Op::ItemDeleteGroup { .. }
                | Op::BulkDelete
                | Op::Family { change: RemoveParent(_) | RemoveChildren(_) }
        )
    }

    /// Returns whether the operation needs additional row memory. Updates do, for the new row
    /// version.
    pub fn needs_memory(self) -> bool {
        match self {
            Op::Schema { change } => {
                matches!(
                    change,
                    SchemaChange::CreateIndex
                        | SchemaChange::CreateUnique
                        | SchemaChange::CreateOnce
                        | SchemaChange::AlterLists
                        // Dropping a column rewrites every row.
                        | SchemaChange::AlterListsBack
                        | SchemaChange::ListsToDisk
                        | SchemaChange::ListsToMemory
                        | SchemaChange::KeyInserted
                )
            }
            _ => !self.is_read() && !self.deletes(),
        }
    }

    /// Returns the read with which any client can observe this write, or `None` if the checks could
    /// not verify such a read.
    pub fn observing_read(self) -> Option<Op> {
        match self {
            Op::Write { key, .. } => Some(Op::Read { key }),
            Op::PairWrite { pair, .. } => Some(Op::PairRead { pair }),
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
            | Op::ItemInsert { .. }
            | Op::ScratchInsert { .. }
            | Op::Database { action: DatabaseAction::Insert { .. }, .. }
            | Op::Family {
                change: ForeignKeyChange::AddParent(_) | ForeignKeyChange::AddChild { .. },
            } => 1..=1,
            Op::PairWrite { .. } | Op::Transfer { .. } => 2..=2,
            Op::BatchInsert { rows, .. } | Op::BulkInsert { rows, .. } => rows..=rows,
            Op::BulkUpdate
            | Op::BulkDelete
            | Op::Family { change: ForeignKeyChange::RemoveChildren(_) } => 0..=u64::MAX,
            Op::ItemUpdate { .. }
            | Op::ItemDelete { .. }
            | Op::Family { change: ForeignKeyChange::RemoveParent(_) } => 0..=1,
            Op::ItemDeleteGroup { .. } => 0..=ITEM_ROWS as u64,
            _ => 0..=0,
        }
    }

    /// Returns the maximum number of rows that the operation adds to a table.
    pub fn rows_added(self) -> u64 {
        match self {
            Op::Insert { .. }
            | Op::ItemInsert { .. }
            | Op::ScratchInsert { .. }
            | Op::ScratchBlock { .. }
            | Op::Race { .. }
            | Op::Notify { .. }
            | Op::NotifyBlock { .. }
            | Op::Family { .. } => 1,
            Op::Message { message, .. } => message.committed_ids(0).len() as u64,
            Op::BatchInsert { rows, .. } | Op::BulkInsert { rows, .. } => rows,
            _ => 0,
        }
    }

    /// Returns the length of the text that the operation may store, in bytes.
    pub fn text_bytes(self) -> u64 {
        match self {
            Op::ItemInsert { item: Item { t: Some(text), .. }, .. }
            | Op::ItemUpdate { to: ItemChange::T(Some(text)), .. } => {
                (text >> TEXT_LENGTH_SHIFT) as u64
            }
            _ => 0,
        }
    }

    /// Returns whether the operation uses the `bulk` table.
    pub fn is_bulk(self) -> bool {
        matches!(
            self,
            Op::BulkInsert { .. } | Op::BulkUpdate | Op::BulkDelete | Op::BulkRead | Op::BulkBlock
        )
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
            Op::ItemInsert { .. }
            | Op::ItemUpdate { to: ItemChange::U(_) | ItemChange::G(_), .. } => code == "23505",
            Op::ScratchInsert { .. } | Op::ScratchRead | Op::ScratchBlock { .. } => code == "42P01",
            Op::Family { change: ForeignKeyChange::AddParent(_) } => code == "23505",
            Op::Family { change: ForeignKeyChange::RemoveChildren(_) } => false,
            Op::Family { .. } => code == "23503",
            Op::Race { race } => race.may_fail_with(code),
            Op::Database { action, .. } => action.may_fail_with(code),
            Op::ImportSnapshot => code == NO_SUCH_SNAPSHOT,
            Op::BulkBlock | Op::Snapshot => matches!(code, "40001" | "40P01"),
            Op::Schema { change: SchemaChange::CreateOnce } if code == "23505" => true,
            Op::Schema { change } => code == change.expected_sqlstate(),
            Op::Transaction(transaction) => transaction.may_fail_with(code),
            // The statements run as one transaction, which can conflict.
            Op::Message { .. } => matches!(code, "40001" | "40P01"),
            _ => false,
        }
    }
}

/// The SQLSTATE for adding a primary key to a table that already has one.
pub const DUPLICATE_PRIMARY_KEY: &str = "42P16";

impl SchemaChange {
    /// Returns the SQLSTATE that this statement fails with if the object to create already exists
    /// or the object to change does not.
    pub fn expected_sqlstate(self) -> &'static str {
        match self {
            SchemaChange::CreateScratch
            | SchemaChange::CreateIndex
            | SchemaChange::CreateUnique
            | SchemaChange::CreateOnce => "42P07",
            SchemaChange::KeyInserted => DUPLICATE_PRIMARY_KEY,
            SchemaChange::DropIndex | SchemaChange::DropUnique | SchemaChange::DropOnce => "42704",
            _ => "42P01",
        }
    }
}
