//! The order in which a subscriber can apply the changes of one statement to one table.
//!
//! The writes of a statement are its net effect on each key, and a subscriber checks unique keys
//! after every row. Most changes are independent, and their kind follows from the row that they
//! replace. The others get a [`Rank`]: an update of the primary key, which writes two keys, and
//! changes that use the same key one after another. `UPDATE t SET id = id + 1` on the rows 1 and 2
//! gives:
//!
//! | key | earlier versions | write |
//! |---|---|---|
//! | 1 | | none, rank 1 |
//! | 2 | none, rank 0 | the former row 1, rank 1 |
//! | 3 | | the former row 2, rank 0 |
//!
//! The ranks are a topological order of the changes, in which each follows those that give up its
//! keys. They are computed only for a table that is [decoded](crate::Reader::is_decoded).

use std::collections::BTreeMap;
use std::task::Poll;

use basalt_base::limits::VALUE_BYTES_MAX;
use basalt_base::{BucketId, SqlError, SqlResult, SqlState, wire_enum, wire_struct};
use basalt_types::schema::TableDef;
use bytes::Bytes;

use super::change_map::{ChangeEntry, KeyChange};
use crate::ExecContext;

/// The approximate memory of a ranked change, of a dependency or of a version, in bytes.
const ITEM_BYTES: usize = 128;

/// The number of ranked changes that are freed at once.
const FREED_CHANGES: usize = 64;

/// The place of a change among those of its statement and table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    pub number: u32,
    /// Whether the change is an update that deletes one key and inserts another, both of which have
    /// this rank.
    pub is_move: bool,
}

/// The place of one write in the order of its statement's changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum RowOrder {
    /// The write is one change, which depends on no other.
    #[default]
    Independent,
    /// Some writes to this table would need ranks, but the table was not decoded.
    Unknown,
    Ranked(Box<RankedWrite>),
}

/// The changes that a statement has made to one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RankedWrite {
    /// The rank of the change that the write shows.
    pub last: Rank,
    /// The earlier changes in order, each with the encoded row, or `None` for a delete.
    pub earlier: Vec<(Rank, Option<Bytes>)>,
}

impl RowOrder {
    /// Returns the size of the rows of the earlier changes in bytes.
    pub fn row_bytes(&self) -> usize {
        let RowOrder::Ranked(ranked) = self else { return 0 };
        ranked.earlier.iter().flat_map(|(_, row)| row).map(Bytes::len).sum()
    }
}

/// The use of one key by two changes, each identified by its number in the write set.
pub struct KeyReuse {
    earlier: u32,
    later: u32,
    key: Bytes,
    /// The value that the earlier change leaves.
    value: Option<Bytes>,
}

impl KeyReuse {
    /// Records that the change `number` is about to write or remove the key of `entry`, and returns
    /// its conflict with the key's previous change, if there is one.
    #[inline]
    pub fn of(entry: &mut ChangeEntry<'_>, number: u32, is_removal: bool) -> Option<KeyReuse> {
        let other = std::mem::replace(&mut entry.change.last_change, number);
        if other == 0 || other == number {
            return None;
        }
        Some(KeyReuse::between(entry, other, number, is_removal))
    }

    /// Returns the conflict of the change `number` with the `other` one, which has last written
    /// `entry`.
    #[cold]
    fn between(entry: &mut ChangeEntry<'_>, other: u32, number: u32, is_removal: bool) -> KeyReuse {
        let key = Bytes::copy_from_slice(entry.get().key);
        if is_removal && entry.change.unchecked_row.is_some() {
            // The other change has taken the key from the stored row, which gives it up only now.
            entry.change.last_change = other;
            return KeyReuse { earlier: number, later: other, key, value: None };
        }
        let value = entry.get().value.map(Bytes::copy_from_slice);
        KeyReuse { earlier: other, later: number, key, value }
    }
}

/// The ranks of the changes in one write set.
#[derive(Default)]
pub enum ChangeOrder {
    /// No change has needed a rank so far.
    #[default]
    Independent,
    Undecoded {
        /// Whether [`RowOrder::Unknown`] has yet to be returned.
        is_unknown: bool,
    },
    Decoded(Box<Dependencies>),
}

/// The number of a change, and the encoded row that it wrote or `None` for a delete.
type ReplacedVersion = (u32, Option<Bytes>);

/// The dependency graph of the changes that need ranks, and the state of its depth-first search.
#[derive(Default)]
pub struct Dependencies {
    pub changes: BTreeMap<u32, Node>,
    /// The row versions that later changes have replaced, by primary key.
    pub versions: BTreeMap<(BucketId, Bytes), Vec<ReplacedVersion>>,
    pub version_bytes: usize,
    pub path: Vec<u32>,
    /// The last change from which the search has started.
    pub root: u32,
    pub next_rank: u32,
}

#[derive(Default)]
pub struct Node {
    /// The changes that must precede this one, and that the search has yet to follow.
    predecessors: Vec<u32>,
    is_move: bool,
    is_visited: bool,
    rank: Option<u32>,
}

impl ChangeOrder {
    /// Returns the graph with room for `items` more, or `None` if `table` is not decoded.
    fn graph(
        &mut self,
        table: &TableDef,
        items: usize,
        context: &ExecContext<'_>,
    ) -> SqlResult<Option<&mut Dependencies>> {
        if matches!(self, ChangeOrder::Independent) {
            *self = match context.reader.is_decoded(table) {
                true => ChangeOrder::Decoded(Box::default()),
                false => ChangeOrder::Undecoded { is_unknown: true },
            };
        }
        let ChangeOrder::Decoded(graph) = self else { return Ok(None) };
        context.memory.reserve(items * ITEM_BYTES)?;
        Ok(Some(graph))
    }

    /// Records that the change `number` is an update of the primary key.
    pub fn add_move(
        &mut self,
        table: &TableDef,
        number: u32,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        if let Some(graph) = self.graph(table, 2, context)? {
            graph.changes.entry(number).or_default().is_move = true;
        }
        Ok(())
    }

    /// Gives the change `number`, which must depend on no other, the given `rank`.
    pub fn add_ranked(
        &mut self,
        table: &TableDef,
        number: u32,
        rank: u32,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        match self.graph(table, 1, context)? {
            Some(graph) => {
                let node = Node { is_visited: true, rank: Some(rank), ..Node::default() };
                graph.changes.insert(number, node);
            }
            // The change is complete without its rank.
            None => *self = ChangeOrder::Undecoded { is_unknown: false },
        }
        Ok(())
    }

    /// Records `reuse`. `row_bucket` is the bucket of its key if that is a primary key.
    ///
    /// # Errors
    /// 53200, or 54000 if the replaced versions may not fit in a request.
    #[cold]
    pub fn add_reuse(
        &mut self,
        table: &TableDef,
        KeyReuse { earlier, later, key, value }: KeyReuse,
        row_bucket: Option<BucketId>,
        context: &ExecContext<'_>,
    ) -> SqlResult<()> {
        let Some(graph) = self.graph(table, 3, context)? else { return Ok(()) };
        graph.changes.entry(earlier).or_default();
        graph.changes.entry(later).or_default().predecessors.push(earlier);
        let Some(bucket) = row_bucket else { return Ok(()) };
        let bytes = value.as_ref().map_or(0, Bytes::len);
        context.memory.reserve(key.len() + bytes)?;
        graph.version_bytes += bytes;
        graph.versions.entry((bucket, key)).or_default().push((earlier, value));
        if graph.version_bytes <= VALUE_BYTES_MAX {
            return Ok(());
        }
        let message = format!("too many rows of published table \"{}\" change twice", table.name);
        Err(SqlError::new(SqlState::ProgramLimitExceeded, message)
            .with_hint("Change fewer rows in one statement."))
    }

    /// Ranks the changes. Returns `Pending` if the time slice runs out first.
    ///
    /// # Errors
    /// 0A000 if rows exchange their keys. PostgreSQL rejects such a statement with 23505.
    pub fn sort(&mut self, table: &TableDef, context: &ExecContext<'_>) -> Poll<SqlResult<()>> {
        let ChangeOrder::Decoded(graph) = self else { return Poll::Ready(Ok(())) };
        let Dependencies { changes, path, root, next_rank, .. } = &mut **graph;
        loop {
            let next = match path.last() {
                Some(current) => {
                    let node = changes.get_mut(current).expect("the path has known changes");
                    let predecessor = node.predecessors.pop();
                    if predecessor.is_none() {
                        (node.rank, node.predecessors) = (Some(*next_rank), Vec::new());
                        *next_rank += 1;
                        path.pop();
                    }
                    predecessor
                }
                None => match changes.range(*root + 1..).next() {
                    Some((number, _)) => {
                        *root = *number;
                        Some(*number)
                    }
                    None => return Poll::Ready(Ok(())),
                },
            };
            if let Some(next) = next {
                let node = changes.get_mut(&next).expect("a predecessor is a known change");
                if !std::mem::replace(&mut node.is_visited, true) {
                    path.push(next);
                } else if node.rank.is_none() {
                    return Poll::Ready(Err(exchanged_keys(table)));
                }
            }
            context.slice.charge_rows(1);
            if context.slice.is_exhausted() {
                return Poll::Pending;
            }
        }
    }

    /// Removes and returns the order of the write for the primary key `entry` in `bucket`.
    #[inline]
    pub fn take(&mut self, bucket: BucketId, entry: &KeyChange<Bytes>) -> RowOrder {
        match self {
            ChangeOrder::Decoded(graph) => graph.take(bucket, entry).unwrap_or_default(),
            ChangeOrder::Undecoded { is_unknown: is_unknown @ true } => {
                *is_unknown = false;
                RowOrder::Unknown
            }
            _ => RowOrder::Independent,
        }
    }

    /// Frees a few ranks, after the last [`ChangeOrder::take`]. Returns their number, or `None` if
    /// none were left.
    #[inline]
    pub fn free_some(&mut self) -> Option<usize> {
        let ChangeOrder::Decoded(graph) = self else { return None };
        graph.free_some()
    }
}

impl Dependencies {
    fn free_some(&mut self) -> Option<usize> {
        let freed = std::iter::from_fn(|| self.changes.pop_first()).take(FREED_CHANGES).count();
        (freed > 0).then_some(freed)
    }

    fn rank_of(&self, number: u32) -> Option<Rank> {
        let node = self.changes.get(&number)?;
        Some(Rank { number: node.rank?, is_move: node.is_move })
    }

    /// Returns `None` if the last change of `entry` has no rank.
    fn take(&mut self, bucket: BucketId, entry: &KeyChange<Bytes>) -> Option<RowOrder> {
        let versions = self.versions.remove(&(bucket, entry.key.clone())).unwrap_or_default();
        let last = self.rank_of(entry.last_change)?;
        let earlier = versions.into_iter().map(|(number, row)| Some((self.rank_of(number)?, row)));
        let earlier = earlier.collect::<Option<_>>()?;
        Some(RowOrder::Ranked(Box::new(RankedWrite { last, earlier })))
    }
}

fn exchanged_keys(table: &TableDef) -> SqlError {
    let message = format!("cannot exchange unique keys in published table \"{}\"", table.name);
    SqlError::new(SqlState::FeatureNotSupported, message)
        .with_detail("A subscriber applies one row at a time, and would find a duplicate key.")
        .with_hint("Give one row a temporary key first, or make the constraint DEFERRABLE.")
}

wire_struct!(Rank { number, is_move });
wire_struct!(RankedWrite { last, earlier });
wire_enum!(RowOrder {
    0 = Independent,
    1 = Unknown,
    2 = Ranked(write),
});
