//! The search of an [inverted index](basalt_types::inverted).
//!
//! A search finds candidate rows in primary key order, so it can resume from a key and needs no
//! memory for its result. Each node of the query can skip to the first key at which it might match,
//! so a conjunction costs about as much as its rarest operand.
//!
//! Index entries are not versioned. A candidate is therefore a row of which *some* version may
//! match, and the caller must test the version that it sees.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use basalt_base::{BucketId, IndexId, TableId};
use basalt_lsm::{Access, Cursor, ScanOptions, Tree, TreeKind};
use basalt_types::inverted::{TermQuery, split_key};

use crate::cold::ColdWait;
use crate::inline_key::Key;
use crate::posting_lists::{PostingCursor, PostingLists};
use crate::store::Store;

/// The most terms to which the prefixes of a query are expanded, for an index in memory and on
/// disk.
const EXPANDED_TERMS_MAX: [usize; 2] = [4_096, 256];
/// The number of seeks in an index that cost as much as reading a row.
const SEEKS_PER_ROW: usize = 4;
/// The number of entries in files beyond which a new descent is cheaper than stepping over them.
const STEPS_PER_DESCENT: usize = 32;
/// The number of blocks of a term's entries that are read from disk at once.
const READ_AHEAD_BLOCKS: usize = 4;

/// A part of the entries of an inverted index.
#[derive(Clone, Copy, Debug)]
pub enum PostingSource<'a> {
    Memory(&'a PostingLists),
    Files(&'a Tree),
}

impl Store {
    /// Returns the entries that the inverted index `id` of `table` has in memory.
    pub fn posting_lists(&self, table: TableId, id: IndexId) -> Option<&PostingLists> {
        self.tables.get(&table)?.index(id)?.postings()
    }

    /// Returns whether the row with the primary key `key` is in memory, and all its index entries
    /// belong to one version. A candidate then needs no test.
    pub fn has_entries_of_one_version(&self, table: TableId, bucket: BucketId, key: &[u8]) -> bool {
        let chain = self.in_memory(table).and_then(|table| table.chain(bucket, key));
        chain.is_some_and(|chain| chain.is_single()) && !self.has_dropped_buckets()
    }
}

/// The result of one step of a search.
#[derive(Debug)]
pub struct Candidates {
    /// The buckets and primary keys of the rows, in key order.
    pub rows: Vec<(BucketId, Key)>,
    /// The primary key from which the search continues, or `None` if it is complete.
    pub rest: Option<Vec<u8>>,
    /// The work done, in rows.
    pub cost: usize,
    /// Whether a prefix had too many terms, so that rows without any of them are included.
    pub is_widened: bool,
}

/// Finds the rows from the primary key `start` on that `query` selects in `sources`, until that has
/// cost `limit` rows or needs a block from disk. Always makes progress.
///
/// # Errors
/// The blocks that are needed to make any progress.
pub fn find_candidates(
    query: &TermQuery,
    sources: &[PostingSource<'_>],
    start: &[u8],
    limit: usize,
) -> Result<Candidates, ColdWait> {
    let has_files = sources.iter().any(|source| matches!(source, PostingSource::Files(_)));
    let is_scarce = basalt_runtime::buggify!("search: a prefix has too many terms");
    let terms_left = if is_scarce { 1 } else { EXPANDED_TERMS_MAX[usize::from(has_files)] };
    let mut builder = NodeBuilder { sources, terms_left, is_widened: false };
    let mut root = builder.node(query)?;
    let (mut rows, mut target, mut seeks) = (Vec::new(), start.to_vec(), 0);
    let is_complete = loop {
        let head = match root.seek(&target, &mut seeks) {
            Ok(Some(head)) => head,
            Ok(None) => break true,
            Err(wait) if target == start => return Err(wait),
            Err(_) => break false,
        };
        if head.key.as_slice() == target {
            rows.extend(head.bucket.map(|bucket| (bucket, head.key)));
            target.push(0);
        } else {
            head.key.as_slice().clone_into(&mut target);
        }
        seeks += 1;
        if rows.len() + seeks / SEEKS_PER_ROW >= limit {
            break false;
        }
    };
    let cost = (1 + rows.len() + seeks / SEEKS_PER_ROW).min(limit);
    Ok(Candidates {
        rows,
        rest: (!is_complete).then_some(target),
        cost,
        is_widened: builder.is_widened,
    })
}

/// A lower bound of the keys at which a node matches.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Head {
    key: Key,
    /// If `key` is the one that was sought, the bucket of the row if the node matches there.
    bucket: Option<BucketId>,
}

/// Orders by key, and puts an entry before a tombstone with the same key.
impl Ord for Head {
    fn cmp(&self, other: &Head) -> std::cmp::Ordering {
        self.key.cmp(&other.key).then(other.bucket.cmp(&self.bucket))
    }
}

impl PartialOrd for Head {
    fn partial_cmp(&self, other: &Head) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

/// A position in the entries that one term has in one source.
enum TermCursor<'a> {
    Memory(PostingCursor<'a>),
    Files { tree: &'a Tree, term: Vec<u8>, cursor: Option<Box<Cursor>> },
}

/// Returns the first key after those of the entries of `term`.
fn term_end(term: &[u8]) -> Vec<u8> {
    [&term[..term.len().saturating_sub(1)], &[1]].concat()
}

impl TermCursor<'_> {
    fn seek(&mut self, target: &[u8]) -> Result<Option<Head>, ColdWait> {
        let (tree, term, cursor) = match self {
            TermCursor::Memory(cursor) => {
                let found = cursor.seek(target);
                return Ok(
                    found.map(|at| Head { key: Key::new(at.primary_key), bucket: Some(at.bucket) })
                );
            }
            TermCursor::Files { tree, term, cursor } => (*tree, &term[..], cursor),
        };
        loop {
            let entries = cursor.get_or_insert_with(|| {
                let (start, end) = ([term, target].concat(), Some(term_end(term)));
                let all = ScanOptions::all(Access::Lookup, READ_AHEAD_BLOCKS);
                Box::new(Cursor::new(tree, ScanOptions { start, end, ..all }))
            });
            for _ in 0..STEPS_PER_DESCENT {
                let Some(entry) = entries.peek()? else { return Ok(None) };
                let key = split_key(entry.key).1;
                if key >= target {
                    let bucket = entry.value.map(|value| TreeKind::Index.bucket_of(&[], value));
                    return Ok(Some(Head { key: Key::new(key), bucket }));
                }
                entries.step();
            }
            *cursor = None;
        }
    }
}

/// The union of the entries of several cursors.
#[derive(Default)]
struct Union<'a> {
    cursors: Vec<TermCursor<'a>>,
    /// The current entry and the position in `cursors` of each cursor that is not exhausted. `None`
    /// before the first seek.
    heads: Option<BinaryHeap<Reverse<(Head, usize)>>>,
}

impl Union<'_> {
    fn seek(&mut self, target: &[u8], seeks: &mut usize) -> Result<Option<Head>, ColdWait> {
        let heads = match &mut self.heads {
            Some(heads) => heads,
            None => self.heads.insert(Union::start(&mut self.cursors, target)?),
        };
        while let Some(mut first) = heads.peek_mut() {
            let Reverse((head, at)) = &*first;
            if head.key.as_slice() >= target {
                return Ok(Some(head.clone()));
            }
            *seeks += 1;
            match self.cursors[*at].seek(target)? {
                Some(head) => first.0.0 = head,
                None => drop(PeekMut::pop(first)),
            }
        }
        Ok(None)
    }

    /// Positions all `cursors`. This is not charged, because each step of a search repeats it.
    fn start(
        cursors: &mut [TermCursor<'_>],
        target: &[u8],
    ) -> Result<BinaryHeap<Reverse<(Head, usize)>>, ColdWait> {
        let (mut heads, mut waits) = (BinaryHeap::new(), None::<ColdWait>);
        for (at, cursor) in cursors.iter_mut().enumerate() {
            match cursor.seek(target) {
                Ok(head) => heads.extend(head.map(|head| Reverse((head, at)))),
                Err(wait) => waits.get_or_insert_default().absorb(wait),
            }
        }
        waits.map_or(Ok(heads), Err)
    }
}

/// A node of a query under evaluation.
enum Node<'a> {
    Union(Union<'a>),
    All(Vec<Node<'a>>),
    AtLeast(usize, Vec<Node<'a>>),
}

impl Node<'_> {
    /// Returns a key, not less than `target`, before which the node does not match. Returns `None`
    /// if it matches no further key. `target` must not decrease between calls.
    fn seek(&mut self, target: &[u8], seeks: &mut usize) -> Result<Option<Head>, ColdWait> {
        match self {
            Node::Union(union) => union.seek(target, seeks),
            Node::All(operands) => {
                let mut bound: Option<Head> = None;
                for operand in operands {
                    let Some(head) = operand.seek(target, seeks)? else { return Ok(None) };
                    // The greatest head is also one without a bucket, if there is one at its key.
                    bound = bound.max(Some(head));
                }
                Ok(bound)
            }
            Node::AtLeast(count, operands) => {
                let mut heads = Vec::with_capacity(operands.len());
                for operand in operands.iter_mut() {
                    heads.extend(operand.seek(target, seeks)?);
                }
                *seeks += operands.len() / SEEKS_PER_ROW;
                Ok((heads.len() >= *count).then(|| heads.select_nth_unstable(*count - 1).1.clone()))
            }
        }
    }
}

/// The state of the conversion of a query to nodes.
struct NodeBuilder<'s, 'a> {
    sources: &'s [PostingSource<'a>],
    /// The number of further terms to which prefixes may be expanded.
    terms_left: usize,
    /// See [`Candidates::is_widened`].
    is_widened: bool,
}

impl<'a> NodeBuilder<'_, 'a> {
    fn node(&mut self, query: &TermQuery) -> Result<Node<'a>, ColdWait> {
        let (count, operands) = match query {
            TermQuery::AtLeast(count, operands) => (*count, &operands[..]),
            leaf => (1, std::slice::from_ref(leaf)),
        };
        let (mut union, mut nodes) = (Union::default(), Vec::new());
        for operand in operands {
            match operand {
                TermQuery::Term(term) if count == 1 => self.add_term(term, &mut union),
                TermQuery::Prefix(prefix) if count == 1 => self.add_prefix(prefix, &mut union)?,
                _ => nodes.push(self.node(operand)?),
            }
        }
        Ok(match count {
            1 if nodes.is_empty() => Node::Union(union),
            1 => Node::AtLeast(1, nodes.into_iter().chain([Node::Union(union)]).collect()),
            _ if count == nodes.len() => Node::All(nodes),
            _ => Node::AtLeast(count, nodes),
        })
    }

    fn add_term(&self, term: &[u8], union: &mut Union<'a>) {
        union.cursors.extend(self.sources.iter().map(|source| source.cursor(term)));
    }

    fn add_prefix(&mut self, prefix: &[u8], union: &mut Union<'a>) -> Result<(), ColdWait> {
        let known = union.cursors.len();
        for source in self.sources {
            let mut start = prefix.to_vec();
            while let Some(term) = source.next_term(&start)?.filter(|of| of.starts_with(prefix)) {
                if self.terms_left == 0 {
                    self.is_widened = true;
                    union.cursors.truncate(known);
                    self.add_term(&TermQuery::fallback_term(prefix), union);
                    return Ok(());
                }
                self.terms_left -= 1;
                union.cursors.push(source.cursor(&term));
                start = term_end(&term);
            }
        }
        Ok(())
    }
}

impl<'a> PostingSource<'a> {
    fn cursor(self, term: &[u8]) -> TermCursor<'a> {
        match self {
            PostingSource::Memory(lists) => TermCursor::Memory(lists.cursor(term)),
            PostingSource::Files(tree) => {
                TermCursor::Files { tree, term: term.to_vec(), cursor: None }
            }
        }
    }

    /// Returns the first term that is not less than `start`. It may have only tombstones.
    fn next_term(self, start: &[u8]) -> Result<Option<Vec<u8>>, ColdWait> {
        match self {
            PostingSource::Memory(lists) => Ok(lists.next_term(start).map(<[u8]>::to_vec)),
            PostingSource::Files(tree) => {
                let all = ScanOptions::all(Access::Lookup, 1);
                let mut cursor = Cursor::new(tree, ScanOptions { start: start.to_vec(), ..all });
                Ok(cursor.peek()?.map(|entry| split_key(entry.key).0.to_vec()))
            }
        }
    }
}
