//! A replica's record of the log entries that have filled private storage.
//!
//! A leader acknowledges a fill before its entry commits. After a failover, the coordinator of an
//! online schema change asks for the last fill that has survived, and sends the later ones again.

use std::collections::{BTreeMap, VecDeque};

use basalt_base::{LogIndex, TableId, Timestamp};

/// The index of a fill that precedes the snapshot from which the replica was restored.
const UNKNOWN: LogIndex = LogIndex(u64::MAX);

/// The fills of each private table.
#[derive(Debug, Default)]
pub(crate) struct FillHistory(BTreeMap<TableId, TableFills>);

#[derive(Debug)]
struct TableFills {
    /// A timestamp that no filled row precedes.
    since: Timestamp,
    /// The indexes of the last applied fill and of the later ones, in log order.
    indexes: VecDeque<LogIndex>,
}

impl FillHistory {
    /// Returns the history of a replica whose snapshot has the private `tables`.
    pub fn restored(tables: impl IntoIterator<Item = TableId>) -> FillHistory {
        let unknown = || TableFills { since: Timestamp(0), indexes: [UNKNOWN].into() };
        FillHistory(tables.into_iter().map(|table| (table, unknown())).collect())
    }

    /// Returns the tables that may have been filled.
    pub fn tables(&self) -> impl Iterator<Item = TableId> {
        self.0.keys().copied()
    }

    /// Records that the entry at `index` fills `table` at the timestamp `at`. No entry up to
    /// `applied` can be undone.
    pub fn add(&mut self, table: TableId, index: LogIndex, at: Timestamp, applied: LogIndex) {
        let first = TableFills { since: at, indexes: VecDeque::new() };
        let TableFills { since, indexes: fills } = self.0.entry(table).or_insert(first);
        *since = at.min(*since);
        fills.push_back(index);
        while fills.get(1).is_some_and(|second| *second <= applied) {
            fills.pop_front();
        }
    }

    /// Forgets the fills after the entry at `index`, which are rolled back.
    pub fn undo_above(&mut self, index: LogIndex) {
        for fills in self.0.values_mut() {
            fills.indexes.retain(|fill| *fill <= index || *fill == UNKNOWN);
        }
    }

    /// Forgets `table`, and returns the timestamp since which it may have been filled, if any.
    pub fn remove(&mut self, table: TableId) -> Option<Timestamp> {
        self.0.remove(&table).map(|fills| fills.since)
    }

    /// Returns the index of the last fill of any of `tables`, which is 0 if there is none. Returns
    /// `None` if it is unknown.
    pub fn last(&self, tables: &[TableId]) -> Option<LogIndex> {
        let last = tables.iter().filter_map(|table| self.0.get(table)?.indexes.back()).max();
        Some(last.copied().unwrap_or_default()).filter(|last| *last != UNKNOWN)
    }
}
