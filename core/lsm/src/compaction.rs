//! Leveled compaction, which bounds the number of runs and the space that obsolete entries take.
//!
//! The target size of each level is a tenth of the next, counting up from the actual size of the
//! last level, so about 90% of the data is in the last level at any size (Dong et al., "Optimizing
//! Space Amplification in RocksDB", 2017). In order of priority, a compaction merges:
//!
//! 1. all young runs into the first level, or one file of an oversized level into the next;
//! 2. tombstones toward the last level if the tree has many, because they slow down scans and the
//!    space of deleted values is freed only there;
//! 3. a file with itself, if many of its buckets have been dropped.
//!
//! Files that overlap nothing change their level without being rewritten, so rows that arrive in
//! key order, as in a restore, are written only once.
//!
//! A file is kept from overlapping many files of the next level, so that merging it needs little
//! free disk space however large the tree is.
//!
//! At most one compaction may be in progress per tree. Runs can be added and buckets dropped
//! meanwhile.

use std::collections::BTreeSet;
use std::rc::Rc;

use basalt_runtime::WorkKind;

use crate::cursor::{Cursor, ScanOptions};
use crate::file::{Access, FileName, SortedFile};
use crate::space::{FileSpace, LsmError, Options};
use crate::tree::{Run, Tree, is_run};
use crate::writer::RunWriter;

/// The ratio between the target sizes of adjacent levels.
const FANOUT: u64 = 10;
/// Young runs become a new level if the first level's target exceeds their size by this factor.
const FIRST_LEVEL_RATIO_MAX: u64 = 4;
/// The maximum number of young runs in one compaction, which bounds its memory.
const YOUNG_RUNS_MAX: usize = 32;
/// The number of files in the next level that an output file may overlap.
const OUTPUT_OVERLAP_MAX: usize = 12;
/// A file that overlaps more files than this in the next level is split before it is merged.
const INPUT_OVERLAP_MAX: usize = 14;
/// Young files are rewritten if their average length is below the full one divided by this number.
const MOVED_FILE_DIVISOR: u64 = 4;
/// Garbage is compacted once it makes up one part in this many of the entries or buckets.
const GARBAGE_DIVISOR: u64 = 8;
/// The [urgency](Compaction::urgency) of a run count or level size that has just reached its limit.
const DUE: u64 = 100;

/// The level that receives the output of a compaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Target {
    /// A new level above all others.
    NewLevel,
    Level(usize),
}

/// A planned compaction.
#[derive(Debug)]
pub struct Compaction {
    /// The input files, as a tree of their own.
    inputs: Tree,
    target: Target,
    /// The level after the target, if there is one.
    next_level: Option<Rc<Run>>,
    /// Whether no level below the target has keys in the range of the inputs.
    is_bottom: bool,
    /// Whether the input files are disjoint, and move to the target without being rewritten.
    is_move: bool,
    urgency: u64,
}

impl Compaction {
    /// Returns the priority among the compactions of several trees. Higher is more urgent.
    pub fn urgency(&self) -> u64 {
        self.urgency
    }

    /// Returns the total length of the input files, which bounds the extra disk space needed.
    pub fn input_bytes(&self) -> u64 {
        self.inputs.bytes()
    }

    /// Returns the input files in the order of their first keys.
    fn sorted_inputs(&self) -> Vec<Rc<SortedFile>> {
        let mut files: Vec<_> = self.inputs.files().cloned().collect();
        files.sort_by(|a, b| a.meta.first_key.cmp(&b.meta.first_key));
        files
    }

    /// Makes this compaction a move if rewriting its inputs would gain nothing.
    fn move_if_disjoint(self, options: &Options) -> Compaction {
        let files = self.sorted_inputs();
        let is_move = is_run(&files)
            && files.iter().all(|file| file.meta.tombstones == 0)
            && self.inputs.bytes() / files.len() as u64 >= options.file_bytes / MOVED_FILE_DIVISOR;
        Compaction { is_move, ..self }
    }

    /// Returns whether an input file is known to be damaged, so that the compaction would fail.
    pub fn has_damaged_input(&self) -> bool {
        self.inputs.files().any(|file| file.is_damaged())
    }
}

impl Tree {
    /// Returns the target size of the level at position `at`, in bytes.
    fn target_bytes(&self, at: usize) -> u64 {
        let last = self.levels.last().map_or(0, |level| level.bytes);
        (at + 1..self.levels.len()).fold(last, |bytes, _| bytes / FANOUT).max(1)
    }

    /// Estimates the bytes that must move to a lower level before all levels are within their
    /// limits.
    pub fn compaction_debt(&self, options: &Options) -> u64 {
        let is_due = self.young.len() >= options.runs_before_compaction;
        let young = self.young.iter().filter(|_| is_due).map(|run| run.bytes);
        let excess =
            |(at, level): (usize, &Rc<Run>)| level.bytes.saturating_sub(self.target_bytes(at));
        young.chain(self.levels.iter().enumerate().map(excess)).sum()
    }

    /// Returns the most urgent compaction, or `None` if the tree needs none.
    pub fn plan_compaction(&self, options: &Options) -> Option<Compaction> {
        let young = DUE * self.young.len() as u64 / options.runs_before_compaction.max(1) as u64;
        let fill =
            |at: usize| (self.levels[at].bytes.saturating_mul(DUE) / self.target_bytes(at), at);
        let (urgency, level) = (0..self.levels.len().saturating_sub(1)).map(fill).max().unzip();
        match level.filter(|_| urgency >= Some(DUE.max(young))) {
            Some(at) => Some(self.push_down(at, self.cheapest_file(at)?, urgency?)),
            None if young >= DUE => Some(self.merge_young(young).move_if_disjoint(options)),
            None if self.has_many_tombstones() => self.plan_for_tombstones(),
            None => self.plan_for_dropped_buckets(),
        }
    }

    /// Returns the file of level `at` that overlaps the fewest bytes below it, relative to its
    /// size.
    fn cheapest_file(&self, at: usize) -> Option<&Rc<SortedFile>> {
        self.levels[at].files.iter().min_by_key(|file| {
            let below = self.levels[at + 1].overlapping(&file.meta.first_key, &file.meta.last_key);
            below.iter().map(|file| file.bytes()).sum::<u64>() * 1_024 / file.bytes().max(1)
        })
    }

    fn has_many_tombstones(&self) -> bool {
        let tombstones: u64 = self.runs().map(|run| run.tombstones).sum();
        tombstones > 0 && tombstones * GARBAGE_DIVISOR >= self.runs().map(|run| run.entries).sum()
    }

    /// Returns a compaction that moves tombstones toward the last level, however few they are, or
    /// `None` if the tree has none.
    pub fn plan_for_tombstones(&self) -> Option<Compaction> {
        let runs = self.runs().enumerate().filter(|(_, run)| run.tombstones > 0);
        let (at, run) = runs.max_by_key(|(_, run)| run.tombstones)?;
        let Some(level) = at.checked_sub(self.young.len()) else {
            return Some(self.merge_young(2));
        };
        let file = run.files.iter().max_by_key(|file| file.meta.tombstones)?;
        match level + 1 < self.levels.len() {
            true => Some(self.push_down(level, file, 2)),
            false => Some(self.rewrite(level, file)),
        }
    }

    fn plan_for_dropped_buckets(&self) -> Option<Compaction> {
        let has_garbage = |file: &&Rc<SortedFile>| {
            let enough = file.meta.bucket_count.div_ceil(GARBAGE_DIVISOR).max(1);
            let dropped = self.dropped.0.range(file.meta.buckets());
            let mut dropped = dropped.filter(|(_, epoch)| **epoch > file.meta.epoch);
            self.epoch - file.meta.epoch >= enough && dropped.nth(enough as usize - 1).is_some()
        };
        let mut runs = self.runs().enumerate();
        let (at, file) =
            runs.find_map(|(at, run)| Some((at, run.files.iter().find(has_garbage)?)))?;
        match at.checked_sub(self.young.len()) {
            Some(level) => Some(self.rewrite(level, file)),
            None => Some(self.merge_young(1)),
        }
    }

    /// Plans to merge the oldest young runs into the first level.
    fn merge_young(&self, urgency: u64) -> Compaction {
        let runs = self.young[self.young.len().saturating_sub(YOUNG_RUNS_MAX)..].to_vec();
        let bytes: u64 = runs.iter().map(|run| run.bytes).sum();
        let is_too_large = self.target_bytes(0) > bytes * FIRST_LEVEL_RATIO_MAX;
        let is_new = self.levels.is_empty()
            || is_too_large
            || self.levels.len() == 1
                && basalt_runtime::buggify!("cold: a small tree gets a level");
        self.plan(runs, if is_new { Target::NewLevel } else { Target::Level(0) }, urgency)
    }

    /// Plans to merge `file` of level `at` into the next level, or to split it first.
    fn push_down(&self, at: usize, file: &Rc<SortedFile>, urgency: u64) -> Compaction {
        let overlapped = self.levels[at + 1].overlapping(&file.meta.first_key, &file.meta.last_key);
        if overlapped.len() > INPUT_OVERLAP_MAX {
            return Compaction { urgency, ..self.rewrite(at, file) };
        }
        let planned = self.plan(vec![Run::new(vec![file.clone()])], Target::Level(at + 1), urgency);
        let drops_tombstones = planned.is_bottom && file.meta.tombstones > 0;
        Compaction { is_move: planned.inputs.run_count() == 1 && !drops_tombstones, ..planned }
    }

    /// Plans to rewrite `file` within its level `at`.
    fn rewrite(&self, at: usize, file: &Rc<SortedFile>) -> Compaction {
        let inputs = vec![Run::new(vec![file.clone()])];
        let is_bottom = self.is_bottom(&inputs, at + 1);
        let (inputs, target) = (self.with_runs(inputs), Target::Level(at));
        let next_level = self.levels.get(at + 1).cloned();
        Compaction { inputs, target, next_level, is_bottom, is_move: false, urgency: 1 }
    }

    /// Plans to merge `runs` with the files of `target` that they overlap.
    fn plan(&self, mut runs: Vec<Rc<Run>>, target: Target, urgency: u64) -> Compaction {
        let mut below = 0;
        if let Target::Level(at) = target {
            let (first, last) = key_range(&runs);
            let files = self.levels[at].overlapping(first, last).to_vec();
            runs.extend((!files.is_empty()).then(|| Run::new(files)));
            below = at + 1;
        }
        let is_bottom = self.is_bottom(&runs, below);
        let (inputs, next_level) = (self.with_runs(runs), self.levels.get(below).cloned());
        Compaction { inputs, target, next_level, is_bottom, is_move: false, urgency }
    }

    /// Returns whether no level from position `below` on has keys in the range of `runs`.
    fn is_bottom(&self, runs: &[Rc<Run>], below: usize) -> bool {
        let (first, last) = key_range(runs);
        self.levels[below..].iter().all(|level| level.overlapping(first, last).is_empty())
    }

    pub(crate) fn with_runs(&self, runs: Vec<Rc<Run>>) -> Tree {
        Tree { young: runs, levels: Vec::new(), dropped: self.dropped.clone(), ..*self }
    }

    /// Replaces the inputs of `compaction`, which was planned for this tree, with its `outputs`.
    pub fn install(&mut self, compaction: &Compaction, mut outputs: Vec<Rc<SortedFile>>) {
        let inputs: BTreeSet<FileName> =
            compaction.inputs.files().map(|file| file.name()).collect();
        let is_input = |file: &Rc<SortedFile>| inputs.contains(&file.name());
        let found = self.files().filter(|file| is_input(file)).count();
        assert_eq!(found, inputs.len(), "the inputs of a compaction are not in the tree");
        self.young.retain(|run| !run.files.iter().any(is_input));
        for (at, level) in self.levels.iter_mut().enumerate() {
            let is_target = compaction.target == Target::Level(at);
            if is_target || level.files.iter().any(is_input) {
                let mut files = level.files.clone();
                files.retain(|file| !is_input(file));
                if is_target {
                    files.append(&mut outputs);
                    files.sort_by(|a, b| a.meta.first_key.cmp(&b.meta.first_key));
                }
                *level = Run::new(files);
            }
        }
        self.levels.insert(0, Run::new(outputs));
        self.levels.retain(|level| !level.files.is_empty());
    }
}

/// Returns the lowest and the highest key of `runs`.
fn key_range(runs: &[Rc<Run>]) -> (&[u8], &[u8]) {
    let first = runs.iter().filter_map(|run| run.files.first()).map(|f| &f.meta.first_key[..]);
    let last = runs.iter().filter_map(|run| run.files.last()).map(|f| &f.meta.last_key[..]);
    (first.min().unwrap_or_default(), last.max().unwrap_or_default())
}

/// Returns the key before which an output file that begins with `first` must end, so that it
/// overlaps few files of `next_level`.
fn overlap_limit<'a>(next_level: Option<&'a Run>, first: &[u8]) -> Option<&'a [u8]> {
    let level = next_level?;
    Some(&level.files.get(level.lower_bound(first) + OUTPUT_OVERLAP_MAX)?.meta.first_key)
}

/// A compaction in progress. Dropping it removes its output.
#[derive(Debug)]
pub struct Merge {
    space: FileSpace,
    cursor: Cursor,
    writer: RunWriter,
    next_level: Option<Rc<Run>>,
    is_bottom: bool,
    /// The files that move unchanged, if that is all there is to do.
    moved: Option<Vec<Rc<SortedFile>>>,
}

impl Merge {
    pub fn new(space: &FileSpace, compaction: &Compaction) -> Merge {
        let inputs = compaction.inputs.clone();
        let mut writer = RunWriter::new(space, &inputs);
        writer.is_compaction = true;
        let options = ScanOptions::all(Access::Compaction, space.options().read_ahead_blocks);
        let moved = compaction.is_move.then(|| compaction.sorted_inputs());
        let (space, cursor) = (space.clone(), Cursor::new(&inputs, options));
        let (next_level, is_bottom) = (compaction.next_level.clone(), compaction.is_bottom);
        Merge { space, cursor, writer, next_level, is_bottom, moved }
    }

    /// Merges about `budget` bytes of keys and values, or fewer if it has to wait for the disk.
    /// Returns whether the inputs are exhausted.
    pub async fn advance(&mut self, budget: usize) -> Result<bool, LsmError> {
        let (mut entries, mut bytes) = (0, 0);
        let (next_level, mut limit, mut ends_file) = (self.next_level.as_deref(), None, false);
        let stop = loop {
            if self.moved.is_some() || bytes >= budget || self.writer.is_full() {
                break Ok(self.moved.is_some());
            }
            let entry = match self.cursor.peek() {
                Ok(Some(entry)) => entry,
                Ok(None) => break Ok(true),
                Err(misses) => break Err(misses),
            };
            if let Some(first) = self.writer.first_key_of_file() {
                let limit = *limit.get_or_insert_with(|| overlap_limit(next_level, first));
                ends_file = limit.is_some_and(|limit| entry.key >= limit);
            }
            if ends_file {
                break Ok(false);
            }
            // A dropped value needs no tombstone, because the older ones are dropped as well.
            if entry.value.is_some() || !self.is_bottom && !entry.is_dropped {
                self.writer.add(entry.key, entry.value);
            }
            entries += 1;
            bytes += ENTRY_COST_BYTES + entry.key.len() + entry.value.map_or(0, <[u8]>::len);
            self.cursor.step();
        };
        self.space.work().add(WorkKind::Merge, entries);
        match ends_file {
            true => self.writer.end_file().await?,
            false => self.writer.write().await?,
        }
        match stop {
            Ok(is_done) => Ok(is_done),
            Err(misses) => {
                self.cursor.hold(&self.space.load(misses).await?);
                Ok(false)
            }
        }
    }

    /// Returns the output files for [`Tree::install`]. The inputs must be exhausted.
    pub async fn finish(self) -> Result<Vec<Rc<SortedFile>>, LsmError> {
        match self.moved {
            Some(files) => Ok(files),
            None => self.writer.finish().await,
        }
    }
}

/// The fixed cost of merging an entry, as the number of bytes that take equally long.
const ENTRY_COST_BYTES: usize = 64;
