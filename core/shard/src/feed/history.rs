//! The statements of a transaction, which the net writes in its log entry do not show.
//!
//! Consumers of a publication depend on each change and on their order: an outbox row is inserted
//! and deleted in one transaction. While the feed is recording, a transaction that fits in one log
//! entry therefore adds its *history* to that entry.

use basalt_base::wire_struct;
use basalt_types::RowWrite;
use itertools::Itertools;

use crate::write_buffer::{BATCH_BITS, WriteBuffer, size_of_write};

/// The maximum number of row versions in a history, and their maximum size in bytes.
const VERSIONS_MAX: usize = 8_000;
const BYTES_MAX: usize = 1 << 20;

/// The row versions of a transaction on one replica set, by statement. It is empty if they are not
/// known. Statements have the same numbers on all replica sets, starting at 1.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteHistory {
    /// The statement of each write in the log entry.
    statements: Vec<u64>,
    /// The versions that are not among those writes, each with its statement.
    superseded: Vec<(u64, RowWrite)>,
}

/// A write, with its place in a [`WriteHistory`].
pub struct HistoryItem<'a> {
    pub write: &'a RowWrite,
    /// The statement, or 0 if it is not known.
    pub statement: u64,
    /// Whether the write has no effect once the transaction has ended.
    pub is_superseded: bool,
}

impl WriteHistory {
    /// Returns the history of a transaction that has filled `buffer`, and will log `writes`: the
    /// newest ones in their order, except for some that have no effect.
    pub fn of(buffer: &WriteBuffer, writes: &[RowWrite]) -> WriteHistory {
        let Some(versions) = buffer.versions(VERSIONS_MAX, BYTES_MAX) else {
            return WriteHistory::default();
        };
        let (mut history, mut logged) = (WriteHistory::default(), writes.iter().peekable());
        let mut versions = versions.into_iter().map(|(at, of)| (at.0 >> BATCH_BITS, of)).peekable();
        while let Some((statement, write)) = versions.next() {
            match versions.peek().filter(|(_, next)| next.place() == write.place()) {
                // A statement has one effect on a row.
                Some((next, _)) if *next == statement => {}
                None if logged.next_if(|of| of.place() == write.place()).is_some() => {
                    history.statements.push(statement);
                }
                _ => history.superseded.push((statement, write)),
            }
        }
        assert!(logged.next().is_none(), "a logged write is not in the buffer");
        history
    }

    pub fn is_empty(&self) -> bool {
        self.statements.is_empty() && self.superseded.is_empty()
    }

    /// Returns the size of the superseded versions in bytes.
    pub fn bytes(&self) -> usize {
        self.superseded.iter().map(|(_, write)| size_of_write(write)).sum()
    }

    /// Returns all versions, given the `writes` of the log entry. Those of one row are adjacent,
    /// and in the order of their statements.
    pub fn versions<'a>(&'a self, writes: &'a [RowWrite]) -> impl Iterator<Item = HistoryItem<'a>> {
        let statements = self.statements.iter().copied().chain(std::iter::repeat(0));
        let logged = writes.iter().zip(statements);
        let logged =
            logged.map(|(write, statement)| HistoryItem { write, statement, is_superseded: false });
        let superseded = self.superseded.iter().map(|(statement, write)| HistoryItem {
            write,
            statement: *statement,
            is_superseded: true,
        });
        superseded.merge_by(logged, |earlier, last| earlier.write.place() <= last.write.place())
    }
}

wire_struct!(WriteHistory { statements, superseded });
