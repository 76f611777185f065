//! The changes of a transaction that the net writes in its log entries do not show.
//!
//! Consumers of a publication depend on each change and on their order: an outbox row is inserted
//! and deleted in one transaction. A transaction's buffer keeps every version of a row anyway, in
//! memory or on disk, for its savepoints. The commit adds those of the decoded tables to its log
//! entries, as their *history*:
//!
//! ```text
//!   buffer    row 1: statement 3, statement 1          row 2: statement 2
//!   writes    row 1, the newest version                row 2
//!   history   statement 3, replaces an own version     statement 2, replaces the stored row
//!             superseded: row 1 of statement 1, replaces the stored row
//! ```
//! Each version is complete in itself, so the versions can be divided among any number of entries.

use std::collections::VecDeque;
use std::task::Poll;

use basalt_base::{SqlError, SqlResult, TableId, wire_struct};
use basalt_exec::{Rank, RowOrder};
use basalt_types::RowWrite;
use bytes::Bytes;

use super::record::Previous;
use crate::write_buffer::{WriteBuffer, size_of_write};

/// The size in bytes at which a history makes the rest of the writes go to another entry.
const ENTRY_BYTES_MAX: usize = 512 << 10;

/// The change that has produced a row version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// The statement, or 0 if it is not recorded. Statements have the same numbers on all replica
    /// sets, starting at 1.
    pub statement: u64,
    pub rank: Option<Rank>,
    /// The transaction's own version that this one replaces, or `None` if it replaces the stored
    /// row.
    pub previous: Option<Previous>,
}

impl Origin {
    fn bytes(&self) -> usize {
        if let Some(Previous::Row(row)) = &self.previous { row.len() } else { 0 }
    }
}

/// The part of a transaction's history that is in one log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteHistory {
    /// The origins of the first writes in the entry. The others have the default origin.
    origins: Vec<Origin>,
    /// The versions that have no effect once the transaction has ended.
    superseded: Vec<(Origin, RowWrite)>,
}

impl WriteHistory {
    pub fn is_empty(&self) -> bool {
        self.origins.is_empty() && self.superseded.is_empty()
    }

    /// Returns the size of the superseded versions in bytes.
    pub fn bytes(&self) -> usize {
        self.superseded.iter().map(|(_, write)| size_of_write(write)).sum()
    }

    /// Returns the number of changes in an entry with this history and `writes`.
    #[inline]
    pub fn changes_with(&self, writes: &[RowWrite]) -> u64 {
        (writes.len() + self.superseded.len()) as u64
    }

    /// Returns each of the entry's `writes` with its origin.
    pub fn with_origins<'a>(
        &'a self,
        writes: &'a [RowWrite],
    ) -> impl Iterator<Item = (Origin, &'a RowWrite)> {
        self.origins.iter().cloned().chain(std::iter::repeat(Origin::default())).zip(writes)
    }

    pub fn superseded(&self) -> impl Iterator<Item = (Origin, &RowWrite)> {
        self.superseded.iter().map(|(origin, write)| (origin.clone(), write))
    }
}

/// The contents of one log entry of a commit.
#[derive(Debug, Default)]
pub struct LoggedWrites {
    pub writes: Vec<RowWrite>,
    pub history: WriteHistory,
}

impl LoggedWrites {
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty() && self.history.is_empty()
    }
}

/// The facts about a replica set that determine how its commits are logged.
pub trait CommitContext {
    /// Returns whether the history of the stored `table` is needed.
    fn has_history(&self, table: TableId) -> bool;

    /// Returns whether `write` deletes a row that is known not to be stored.
    fn is_noop_delete(&self, write: &RowWrite) -> bool;

    /// Returns what the feed records of the row `old`, which `write` replaces.
    fn previous(&self, write: &RowWrite, old: Option<Bytes>) -> Previous;
}

/// The version of a row that one statement has written.
#[derive(Debug)]
pub struct RowVersion {
    pub write: RowWrite,
    pub statement: u64,
    pub order: RowOrder,
    /// Whether it is the transaction's last version of the row.
    pub is_newest: bool,
}

/// A version on its way into an entry.
#[derive(Debug)]
struct Item {
    write: RowWrite,
    origin: Origin,
    is_newest: bool,
}

/// The conversion of a commit's row versions to log entries. The versions of a row must be added
/// together, the newest first.
#[derive(Debug, Default)]
pub struct EntryBuilder {
    /// The number of superseded versions that fill an entry, or `None` if the commit must have only
    /// one entry.
    versions_max: Option<usize>,
    /// The last version that was added, until it is known which one it replaces.
    incomplete: Option<Item>,
    /// The number of versions of the first row that [`EntryBuilder::add_buffered`] has added.
    added_versions: usize,
    /// Whether the next write is logged even if it has no effect.
    needs_write: bool,
    full: VecDeque<LoggedWrites>,
    current: LoggedWrites,
    current_bytes: usize,
}

impl EntryBuilder {
    /// Returns a builder for a commit in several entries, which should each have about `rows` rows.
    pub fn for_intents(rows: usize) -> EntryBuilder {
        // Only intents make the replicas keep track of a transaction that has logged entries.
        EntryBuilder { versions_max: Some(rows), needs_write: true, ..EntryBuilder::default() }
    }

    /// Adds the only version of a row that a statement outside of a transaction has written.
    pub fn add_write(&mut self, context: &impl CommitContext, write: RowWrite, order: RowOrder) {
        if !matches!(order, RowOrder::Ranked(_)) || !context.has_history(write.table) {
            return self.append(write, Origin::default(), false);
        }
        self.add(context, RowVersion { write, statement: 1, order, is_newest: true });
        self.end_row(context);
    }

    /// Removes the first of the newest `writes` of `buffer`, and adds all versions of their rows.
    /// Stops early when an entry is full, after which the call must be repeated with the rest.
    /// The same holds if it returns `Pending`, because it must wait for ranks that are on disk.
    ///
    /// # Errors
    /// `XX000` if `buffer` no longer has one of the rows, or `58030` if the ranks cannot be read.
    pub fn add_buffered(
        &mut self,
        context: &impl CommitContext,
        buffer: Option<&WriteBuffer>,
        writes: &mut VecDeque<RowWrite>,
    ) -> Poll<SqlResult<()>> {
        while let Some(newest) = writes.pop_front() {
            let Some(buffer) = buffer.filter(|_| context.has_history(newest.table)) else {
                // The table may have lost its history since the previous call.
                self.end_row(context);
                if std::mem::take(&mut self.added_versions) == 0 {
                    self.log(context, Item::without_history(newest));
                }
                continue;
            };
            let place = newest.clone();
            for (statement, row) in buffer.versions_of(&place).skip(self.added_versions) {
                if self.is_full() {
                    writes.push_front(newest);
                    return Poll::Ready(Ok(()));
                }
                let Poll::Ready(order) = buffer.orders.poll_order(statement, &place)? else {
                    writes.push_front(newest);
                    return Poll::Pending;
                };
                let is_newest = self.added_versions == 0;
                let row = if is_newest {
                    place.row.clone()
                } else {
                    row.map(basalt_types::RowBytes::copy_from_slice)
                };
                let write = RowWrite { row, ..place.clone() };
                self.add(context, RowVersion { write, statement, order, is_newest });
                self.added_versions += 1;
            }
            if std::mem::take(&mut self.added_versions) == 0 {
                let message = "a write has left its buffer during the commit";
                return Poll::Ready(Err(SqlError::internal(message)));
            }
            self.end_row(context);
        }
        Poll::Ready(Ok(()))
    }

    /// Adds one version. [`EntryBuilder::end_row`] must follow the last one.
    pub fn add(&mut self, context: &impl CommitContext, version: RowVersion) {
        let RowVersion { write, statement, order, is_newest } = version;
        if is_newest {
            self.end_row(context);
            if !context.has_history(write.table) {
                return self.log(context, Item::without_history(write));
            }
        } else if self.incomplete.as_ref().is_none_or(|newer| newer.origin.statement == statement) {
            // The row has no history, or a later batch of the same statement has written it again.
            return;
        }
        let (rank, earlier) = match order {
            RowOrder::Ranked(ranked) => (Some(ranked.last), ranked.earlier),
            RowOrder::Independent | RowOrder::Unknown => (None, Vec::new()),
        };
        let origin = |rank| Origin { statement, rank, previous: None };
        self.push(context, Item { write: write.clone(), origin: origin(rank), is_newest });
        for (rank, row) in earlier.into_iter().rev() {
            let write = RowWrite { row: row.map(Into::into), ..write.clone() };
            self.push(context, Item { write, origin: origin(Some(rank)), is_newest: false });
        }
    }

    /// Declares that the last version that was added is the oldest one of its row.
    pub fn end_row(&mut self, context: &impl CommitContext) {
        if let Some(oldest) = self.incomplete.take() {
            self.log(context, oldest);
        }
    }

    /// Removes and returns the next entry, or `None` if everything has been taken.
    pub fn take_entry(&mut self) -> Option<LoggedWrites> {
        if self.full.is_empty() {
            self.end_entry();
        }
        self.full.pop_front()
    }

    fn is_full(&self) -> bool {
        let has_enough = |count: usize| self.current.history.superseded.len() >= count.max(1);
        !self.full.is_empty() || self.versions_max.is_some_and(has_enough)
    }

    /// Adds `older`, which the incomplete version replaces if there is one.
    fn push(&mut self, context: &impl CommitContext, older: Item) {
        let row = older.write.row.clone().map(basalt_types::RowBytes::into_bytes);
        if let Some(mut newer) = self.incomplete.replace(older) {
            newer.origin.previous = Some(context.previous(&newer.write, row));
            self.log(context, newer);
        }
    }

    fn log(&mut self, context: &impl CommitContext, Item { write, origin, is_newest }: Item) {
        let has_effect = is_newest && (self.needs_write || !context.is_noop_delete(&write));
        if has_effect || origin.statement != 0 {
            self.append(write, origin, !has_effect);
        }
    }

    fn append(&mut self, write: RowWrite, origin: Origin, is_superseded: bool) {
        let bytes = size_of_write(&write) + origin.bytes();
        // The caller limits the writes, so only a history can make an entry too large.
        let has_history = origin.statement != 0 || !self.current.history.is_empty();
        if has_history
            && self.versions_max.is_some()
            && self.current_bytes + bytes > ENTRY_BYTES_MAX
        {
            self.end_entry();
        }
        self.current_bytes += bytes;
        let LoggedWrites { writes, history } = &mut self.current;
        if is_superseded {
            return history.superseded.push((origin, write));
        }
        if origin.statement != 0 {
            history.origins.resize(writes.len(), Origin::default());
            history.origins.push(origin);
        }
        writes.push(write);
        self.needs_write = false;
    }

    fn end_entry(&mut self) {
        self.full.extend(Some(std::mem::take(&mut self.current)).filter(|entry| !entry.is_empty()));
        self.current_bytes = 0;
    }
}

impl Item {
    fn without_history(write: RowWrite) -> Item {
        Item { write, origin: Origin::default(), is_newest: true }
    }
}

wire_struct!(Origin { statement, rank, previous });
wire_struct!(WriteHistory { origins, superseded });
