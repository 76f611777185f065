//! The log entries that change which tables a replica set stores, and under which definitions.
//!
//! The ring decides what the catalog contains. A replica set's leader derives these entries from
//! its replica of the ring and from the requests of uncommitted drafts, and followers only apply
//! them.

use std::collections::{BTreeMap, BTreeSet};

use basalt_base::codec::CodecResult;
use basalt_base::format;
use basalt_base::{
    CatalogVersion, IndexId, LogIndex, TableId, TransactionId, wire_enum, wire_struct,
};
use basalt_types::schema::TableRef;
use bytes::Bytes;

/// The definition version of a table whose schema change is prepared but not yet decided. No plan
/// has this version, so no statement can use the table.
pub const FENCED: CatalogVersion = CatalogVersion(u64::MAX);

/// The storage of a table that a committing draft drops. No table has this ID. In format 3, such a
/// table keeps its own.
pub const NO_STORAGE: TableId = TableId(0);

/// The replicated state that a replica set keeps for one transaction's uncommitted schema changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardDraft {
    /// The index of the ring entry that opened the draft.
    pub opened_at: LogIndex,
    /// The stored tables that exist only for the draft, or that have extra columns or indexes for
    /// it.
    pub tables: BTreeSet<TableId>,
    /// The tables that are [`FENCED`] until the draft is decided, each with the ID of the storage
    /// that has its rows if the draft commits, or with [`NO_STORAGE`].
    pub fenced: BTreeMap<TableId, TableId>,
    /// The other tables that the transaction has read. No write to them commits until the draft is
    /// decided.
    pub held: BTreeSet<TableId>,
}

impl ShardDraft {
    /// Returns whether other transactions must wait until the draft is decided.
    pub fn is_committing(&self) -> bool {
        !self.fenced.is_empty() || !self.held.is_empty()
    }

    /// Returns the tables that get other storage if the draft commits, each with that storage.
    pub fn swaps(&self) -> impl Iterator<Item = (TableId, TableId)> {
        let fenced = self.fenced.iter().map(|(table, storage)| (*table, *storage));
        fenced.filter(|(table, storage)| table != storage && *storage != NO_STORAGE)
    }

    /// Returns the tables whose stored rows are discarded if the draft commits, because it
    /// rewrites, truncates or drops them.
    pub fn discarded_tables(&self) -> impl Iterator<Item = TableId> {
        self.fenced.iter().filter(|(table, storage)| table != storage).map(|(table, _)| *table)
    }
}

/// Returns the stored tables that `drafts` have created or extended.
pub(crate) fn tables_of(drafts: &BTreeMap<TransactionId, ShardDraft>) -> BTreeSet<TableId> {
    drafts.values().flat_map(|draft| &draft.tables).copied().collect()
}

/// One change to a replica set's stored tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StorageOp {
    /// Creates a table, or changes its definition and keeps its rows. An existing table must
    /// already have every index of the definition.
    PutTable(TableRef),
    DropTable(TableId),
    /// Changes a table's definition and replaces its rows with those of `storage`, which is
    /// removed.
    SwapIn {
        table: TableRef,
        storage: TableId,
    },
    /// Builds `index` in the background, and then changes the definition to `table`.
    BuildIndex {
        table: TableRef,
        index: IndexId,
    },
    /// Sets the state of a transaction's draft, or deletes it for `None`.
    PutDraft {
        transaction: TransactionId,
        draft: Option<ShardDraft>,
    },
    /// Takes a [checkpoint](crate::table_capture) of `table` for a transaction that has a draft.
    Checkpoint {
        transaction: TransactionId,
        table: TableId,
    },
}

impl StorageOp {
    /// Returns whether the operation changes or removes the stored table `id`.
    pub fn changes(&self, id: TableId) -> bool {
        match self {
            StorageOp::PutTable(table) | StorageOp::BuildIndex { table, .. } => table.id == id,
            StorageOp::DropTable(table) => *table == id,
            StorageOp::SwapIn { table, storage } => table.id == id || *storage == id,
            StorageOp::PutDraft { .. } | StorageOp::Checkpoint { .. } => false,
        }
    }
}

/// The operations of one schema entry, which are applied in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SchemaChange(pub Vec<StorageOp>);

impl SchemaChange {
    pub fn encode(&self) -> Bytes {
        format::encode(&self.0)
    }

    pub fn decode(bytes: Bytes) -> CodecResult<SchemaChange> {
        format::decode(bytes, "schema change").map(SchemaChange)
    }
}

wire_struct!(ShardDraft { opened_at, tables, fenced, held });
wire_enum!(StorageOp {
    0 = PutTable(table),
    1 = DropTable(id),
    2 = SwapIn { table, storage },
    3 = BuildIndex { table, index },
    4 = PutDraft { transaction, draft },
    #[since(5)]
    5 = Checkpoint { transaction, table },
});
