//! Range scans, which merge the runs of a tree.
//!
//! A cursor loads blocks lazily. After a miss it is unchanged, so the same call can be repeated
//! once the blocks are in memory.
//!
//! Rows are sorted by bucket first, so a range of primary keys is a separate scan in every bucket.
//! Such a scan skips the runs whose files have no primary key in that range. If keys grow with
//! time, those are nearly all runs.

use std::rc::Rc;

use bytes::Bytes;

use crate::block::BlockHandle;
use crate::cache::{CachedBlock, Pins};
use crate::file::{Access, BlockKind, Miss, SortedFile};
use crate::tree::{DroppedBuckets, Run, Tree, TreeKind};

/// The number of blocks on the path from a file's root to an entry.
const DEPTH: usize = 3;

/// The range, direction and caching of a scan.
#[derive(Clone, Debug)]
pub struct ScanOptions {
    /// The lowest key, inclusive.
    pub start: Vec<u8>,
    /// The end of the range, exclusive, or `None` if it is unbounded.
    pub end: Option<Vec<u8>>,
    pub is_backward: bool,
    pub access: Access,
    /// The number of data blocks to request on a miss.
    pub read_ahead: usize,
}

impl ScanOptions {
    /// Returns the options for a forward scan of all keys.
    pub fn all(access: Access, read_ahead: usize) -> ScanOptions {
        ScanOptions { start: Vec::new(), end: None, is_backward: false, access, read_ahead }
    }

    fn is_past_end(&self, key: &[u8]) -> bool {
        self.end.as_ref().is_some_and(|end| key >= end.as_slice())
    }

    fn is_before_start(&self, key: &[u8]) -> bool {
        key < self.start.as_slice()
    }

    /// Returns the start and the end of the primary keys that a scan of rows selects, or `None` if
    /// it covers more than one bucket.
    fn row_keys(&self) -> Option<(&[u8], Option<&[u8]>)> {
        let (bucket, start) = self.start.split_first_chunk()?;
        let (last_bucket, end) = self.end.as_ref()?.split_first_chunk()?;
        match u16::from_be_bytes(*last_bucket).checked_sub(u16::from_be_bytes(*bucket))? {
            0 => Some((start, Some(end))),
            1 if end.is_empty() => Some((start, None)),
            _ => None,
        }
    }

    /// Returns whether the `run` of a tree of rows may have an entry in the range.
    fn may_find_rows(&self, run: &Run) -> bool {
        let Some((start, end)) = self.row_keys() else { return true };
        let files = run.files[run.lower_bound(&self.start)..].iter().map(|file| &file.meta);
        files.take_while(|meta| !self.is_past_end(&meta.first_key)).any(|meta| {
            meta.row_keys.as_ref().is_none_or(|(lowest, highest)| {
                start <= highest.as_slice() && end.is_none_or(|end| lowest.as_slice() < end)
            })
        })
    }

    /// Returns the position after `at` in scan order. It wraps around before the first position.
    fn next(&self, at: usize) -> usize {
        if self.is_backward { at.wrapping_sub(1) } else { at + 1 }
    }
}

/// The newest entry for a key.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    pub key: &'a [u8],
    /// The value, or `None` if the key is deleted or its bucket was dropped.
    pub value: Option<&'a [u8]>,
    /// Whether the entry is a value of a dropped bucket.
    pub(crate) is_dropped: bool,
    position: &'a Position,
}

impl Entry<'_> {
    /// Returns the value without copying it. It shares the memory of its whole block.
    pub fn shared_value(&self) -> Option<Bytes> {
        self.value.and_then(|_| self.position.block.shared_value(self.position.at))
    }
}

/// A scan of a tree as it was when the scan began. It also returns deleted keys, so that the caller
/// can bound the work of skipping them.
#[derive(Debug)]
pub struct Cursor {
    options: ScanOptions,
    kind: TreeKind,
    dropped: Rc<DroppedBuckets>,
    /// The runs that have entries left, newest first.
    runs: Vec<RunCursor>,
    /// The position in `runs` of the current entry, once [`Cursor::peek`] has found it.
    current: Option<usize>,
}

impl Cursor {
    pub fn new(tree: &Tree, options: ScanOptions) -> Cursor {
        let runs =
            tree.runs().filter(|run| tree.kind != TreeKind::Rows || options.may_find_rows(run));
        let runs = runs.map(|run| RunCursor::new(run.clone(), &options)).collect();
        Cursor { options, kind: tree.kind, dropped: tree.dropped.clone(), runs, current: None }
    }

    /// Returns the current entry, or `None` at the end of the range.
    ///
    /// # Errors
    /// The blocks that are needed to determine it.
    pub fn peek(&mut self) -> Result<Option<Entry<'_>>, Vec<Miss>> {
        if self.current.is_none() {
            self.current = self.find_current()?;
        }
        Ok(self.current.map(|at| {
            let run = &self.runs[at];
            let position = &run.path[DEPTH - 1];
            let (key, value) = (run.key(), position.block.value(position.at));
            let file = &run.run.files[run.file];
            let is_dropped =
                value.is_some_and(|v| self.dropped.covers(self.kind.bucket_of(key, v), file));
            Entry { key, value: value.filter(|_| !is_dropped), is_dropped, position }
        }))
    }

    fn find_current(&mut self) -> Result<Option<usize>, Vec<Miss>> {
        let (options, mut misses) = (&self.options, Vec::new());
        self.runs.retain_mut(|run| {
            run.is_settled
                || run.settle(options).unwrap_or_else(|miss| {
                    misses.push(miss);
                    true
                })
        });
        if !misses.is_empty() {
            return Err(misses);
        }
        let precedes = |a: &[u8], b: &[u8]| if options.is_backward { a > b } else { a < b };
        // Among equal keys, the newest run wins because it comes first.
        let first = |best: usize, at: usize| {
            if precedes(self.runs[at].key(), self.runs[best].key()) { at } else { best }
        };
        Ok((0..self.runs.len()).reduce(first))
    }

    /// Moves past the entry that [`Cursor::peek`] has returned. Does nothing if there is none.
    pub fn step(&mut self) {
        let Some(at) = self.current.take() else { return };
        let (newer, older) = self.runs.split_at_mut(at + 1);
        let current = &mut newer[at];
        for run in older.iter_mut().filter(|run| run.key() == current.key()) {
            run.step(&self.options);
        }
        current.step(&self.options);
    }

    /// Keeps the blocks in `pins`, which were loaded for this cursor's last miss, in memory until
    /// their run misses again.
    pub fn hold(&mut self, pins: &Pins) {
        for run in self.runs.iter_mut().filter(|run| !run.is_settled) {
            run.held = run.run.files.get(run.file).map_or(Vec::new(), |f| pins.of_file(&f.slots));
        }
    }
}

/// An entry of a block. `at` is out of range once the block is exhausted.
#[derive(Debug)]
struct Position {
    block: Rc<CachedBlock>,
    at: usize,
}

#[derive(Debug)]
struct RunCursor {
    run: Rc<Run>,
    /// The position of the current file, which is out of range once the run is exhausted.
    file: usize,
    /// The blocks from the file's root down, as far as they are known.
    path: Vec<Position>,
    /// Whether `path` leads to an entry in the range.
    is_settled: bool,
    held: Vec<Rc<CachedBlock>>,
}

impl RunCursor {
    fn new(run: Rc<Run>, options: &ScanOptions) -> RunCursor {
        let starts_in_range = |file: &Rc<SortedFile>| !options.is_past_end(&file.meta.first_key);
        let file = match options.is_backward {
            true => run.files.partition_point(starts_in_range).wrapping_sub(1),
            false => run.lower_bound(&options.start),
        };
        RunCursor { run, file, path: Vec::new(), is_settled: false, held: Vec::new() }
    }

    /// Returns the current key. The cursor must be settled.
    #[inline]
    fn key(&self) -> &[u8] {
        let Position { block, at } = &self.path[DEPTH - 1];
        block.key(*at)
    }

    fn step(&mut self, options: &ScanOptions) {
        self.is_settled = false;
        let at = self.path.last_mut().map_or(&mut self.file, |position| &mut position.at);
        *at = options.next(*at);
    }

    /// Descends to the next entry, and returns whether there is one in the range.
    fn settle(&mut self, options: &ScanOptions) -> Result<bool, Miss> {
        loop {
            let Some(file) = self.run.files.get(self.file) else { return Ok(false) };
            let depth = self.path.len();
            let handle = match self.path.last() {
                None if options.is_past_end(&file.meta.first_key) => return Ok(false),
                None if options.is_before_start(&file.meta.last_key) => return Ok(false),
                None => file.meta.root,
                Some(Position { block, at }) if !(first_at(depth)..block.count()).contains(at) => {
                    self.path.pop();
                    self.step(options);
                    continue;
                }
                Some(Position { block, at }) if options.is_before_start(block.key(*at)) => {
                    return Ok(false);
                }
                Some(Position { block, at }) if depth == DEPTH => {
                    self.is_settled = !options.is_past_end(block.key(*at));
                    return Ok(self.is_settled);
                }
                Some(Position { block, at }) => block.handle(*at),
            };
            let position = self.enter(file, handle, options)?;
            self.path.push(position);
        }
    }

    /// Returns the first position in scan order in the block at `handle`, which is next on the
    /// path.
    fn enter(
        &self,
        file: &Rc<SortedFile>,
        handle: BlockHandle,
        options: &ScanOptions,
    ) -> Result<Position, Miss> {
        let depth = self.path.len() + 1;
        let kind = if depth == DEPTH { BlockKind::Data } else { BlockKind::Index };
        let block = file.block(handle, kind, options.access).map_err(|miss| match kind {
            BlockKind::Data => Miss { span: self.span_from(file, handle, options), ..miss },
            BlockKind::Index => miss,
        })?;
        let end = || options.end.as_ref().map_or(block.count(), |end| block.lower_bound(end));
        let at = match kind {
            _ if !options.is_backward => block.lower_bound(&options.start).max(first_at(depth)),
            BlockKind::Data => end().wrapping_sub(1),
            // An index entry has the last key of its child, which can begin before the end.
            BlockKind::Index => end().max(first_at(depth)).min(block.count() - 1),
        };
        Ok(Position { block, at })
    }

    /// Returns the data block `needed` and the missing ones that the scan will read next.
    fn span_from(
        &self,
        file: &SortedFile,
        needed: BlockHandle,
        options: &ScanOptions,
    ) -> Vec<BlockHandle> {
        let Position { block: partition, at } = &self.path[DEPTH - 2];
        let (mut span, mut last, mut at) = (vec![needed], needed, *at);
        while span.len() < options.read_ahead && (1..partition.count()).contains(&options.next(at))
        {
            let handle = partition.handle(options.next(at));
            let is_wanted = match options.is_backward {
                true => {
                    handle.end() == last.offset && !options.is_before_start(partition.key(at - 1))
                }
                false => last.end() == handle.offset && !options.is_past_end(partition.key(at)),
            };
            if !is_wanted || file.has_block(handle) {
                break;
            }
            span.push(handle);
            (last, at) = (handle, options.next(at));
        }
        span.sort_by_key(|handle| handle.offset);
        span
    }
}

/// Returns the position of the first ordinary entry in a block at `depth`, which is 1 for a root. A
/// partition begins with its filter.
fn first_at(depth: usize) -> usize {
    usize::from(depth == DEPTH - 1)
}
