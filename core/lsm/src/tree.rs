//! A tree: its runs of files, lookups, dropped buckets and its manifest.
//!
//! ```text
//!   young runs   [────] [────] [────]          one per flush, newest first; they overlap
//!   levels       [──][──]                      each about a tenth of the next
//!                [─][─][─][─][─][─][─][─]
//! ```
//!
//! Every value belongs to a bucket. Dropping a bucket writes no tombstones. It increments the
//! tree's epoch instead, and makes the bucket's values count as deleted in all files of earlier
//! epochs. Later files are unaffected, so the bucket may return.

use std::collections::BTreeMap;
use std::rc::Rc;

use basalt_base::codec::{CodecError, CodecResult, Reader, Writer};
use basalt_base::{BucketId, Wire};
use bytes::Bytes;

use crate::file::{Access, FileMeta, FileName, Miss, SortedFile};
use crate::filter;
use crate::space::FileSpace;

/// The version of the manifest and of the files that it names.
const FORMAT_VERSION: u8 = 1;

/// The layout of a tree's entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TreeKind {
    /// Keys begin with their bucket, as two big-endian bytes. Files have Bloom filters.
    Rows,
    /// Values begin with their bucket. Files have no Bloom filters, because they are only scanned.
    Index,
    /// Like `Rows`, but keys end with a version of [`VERSION_BYTES`], which the filters ignore. No
    /// key without its version may be a prefix of another.
    Versions,
}

/// The length of the suffix of a key in a tree of [`TreeKind::Versions`].
pub const VERSION_BYTES: usize = 12;

impl TreeKind {
    /// Returns the part of `key` that Bloom filters record, or `None` if the tree has no filters.
    #[inline]
    pub(crate) fn filtered_part(self, key: &[u8]) -> Option<&[u8]> {
        match self {
            TreeKind::Rows => Some(key),
            TreeKind::Index => None,
            TreeKind::Versions => Some(&key[..key.len() - VERSION_BYTES]),
        }
    }

    /// Returns the bucket of the entry with `key` and `value`.
    #[inline]
    pub fn bucket_of(self, key: &[u8], value: &[u8]) -> BucketId {
        let bytes = if self == TreeKind::Index { value } else { key };
        BucketId(bytes.first_chunk().map_or(0, |bytes| u16::from_be_bytes(*bytes)))
    }
}

/// Files with disjoint key ranges, in key order.
#[derive(Debug)]
pub struct Run {
    pub files: Vec<Rc<SortedFile>>,
    pub bytes: u64,
    pub entries: u64,
    pub tombstones: u64,
}

impl Run {
    pub fn new(files: Vec<Rc<SortedFile>>) -> Rc<Run> {
        assert!(is_run(&files), "the files of a run overlap");
        let sum = |of: fn(&SortedFile) -> u64| files.iter().map(|file| of(file)).sum();
        let (entries, tombstones) = (sum(|f| f.meta.entries), sum(|f| f.meta.tombstones));
        Rc::new(Run { bytes: sum(SortedFile::bytes), entries, tombstones, files })
    }

    /// Returns the position of the first file that has a key of at least `key`.
    pub fn lower_bound(&self, key: &[u8]) -> usize {
        self.files.partition_point(|file| file.meta.last_key.as_slice() < key)
    }

    /// Returns the files that overlap the keys from `first` to `last`, inclusive.
    pub fn overlapping(&self, first: &[u8], last: &[u8]) -> &[Rc<SortedFile>] {
        let rest = &self.files[self.lower_bound(first)..];
        &rest[..rest.partition_point(|file| file.meta.first_key.as_slice() <= last)]
    }
}

/// Returns whether `files` have disjoint key ranges, and are in key order.
pub(crate) fn is_run(files: &[Rc<SortedFile>]) -> bool {
    files.is_sorted_by(|a, b| a.meta.last_key < b.meta.first_key)
}

/// The epoch in which each bucket was last dropped.
#[derive(Clone, Debug, Default)]
pub struct DroppedBuckets(pub BTreeMap<BucketId, u64>);

impl DroppedBuckets {
    /// Returns whether the values of `bucket` in `file` have been dropped.
    #[inline]
    pub fn covers(&self, bucket: BucketId, file: &SortedFile) -> bool {
        self.0.get(&bucket).is_some_and(|dropped| *dropped > file.meta.epoch)
    }
}

/// An ordered map on disk. A clone is a snapshot, and is cheap.
#[derive(Clone, Debug)]
pub struct Tree {
    pub(crate) kind: TreeKind,
    /// The runs that have not been compacted, newest first.
    pub(crate) young: Vec<Rc<Run>>,
    /// The compacted runs, newest and smallest first. None is empty.
    pub(crate) levels: Vec<Rc<Run>>,
    pub(crate) dropped: Rc<DroppedBuckets>,
    pub(crate) epoch: u64,
}

impl Tree {
    /// Creates an empty tree.
    pub fn new(kind: TreeKind) -> Tree {
        Tree { kind, young: Vec::new(), levels: Vec::new(), dropped: Rc::default(), epoch: 0 }
    }

    /// Returns all runs, newest first.
    pub(crate) fn runs(&self) -> impl Iterator<Item = &Rc<Run>> {
        self.young.iter().chain(&self.levels)
    }

    pub fn files(&self) -> impl Iterator<Item = &Rc<SortedFile>> {
        self.runs().flat_map(|run| &run.files)
    }

    /// Returns the number of runs, which is the most files that a lookup examines.
    pub fn run_count(&self) -> usize {
        self.young.len() + self.levels.len()
    }

    /// Returns the number of runs that have not been compacted.
    pub fn young_runs(&self) -> usize {
        self.young.len()
    }

    /// Returns the total length of the files.
    pub fn bytes(&self) -> u64 {
        self.runs().map(|run| run.bytes).sum()
    }

    /// Returns the number of times that a bucket has been dropped.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns whether `bucket` has been dropped since the tree had this `epoch`.
    pub fn is_dropped_since(&self, bucket: BucketId, epoch: u64) -> bool {
        self.dropped.0.get(&bucket).is_some_and(|dropped| *dropped > epoch)
    }

    /// Adds the `files` of a [`RunWriter`](crate::RunWriter), whose entries replace older ones.
    pub fn add_run(&mut self, files: Vec<Rc<SortedFile>>) {
        if !files.is_empty() {
            self.young.insert(0, Run::new(files));
        }
    }

    /// Deletes the values of `bucket`, including those in runs that are being written.
    pub fn drop_bucket(&mut self, bucket: BucketId) {
        self.epoch += 1;
        Rc::make_mut(&mut self.dropped).0.insert(bucket, self.epoch);
    }

    /// Returns the value of `key`, which shares the memory of its whole block.
    ///
    /// # Errors
    /// The next block that the lookup needs.
    pub fn get(&self, key: &[u8], access: Access) -> Result<Option<Bytes>, Miss> {
        let hash = filter::hash(key);
        for run in self.runs() {
            let file = run.files.get(run.lower_bound(key));
            let Some(file) = file.filter(|file| file.meta.first_key.as_slice() <= key) else {
                continue;
            };
            if let Some(value) = file.get(key, hash, access)? {
                return Ok(
                    value.filter(|v| !self.dropped.covers(self.kind.bucket_of(key, v), file))
                );
            }
        }
        Ok(None)
    }

    /// Returns a tree with only the runs that may have a version of `key`, which has no version
    /// suffix. Returns `None` if the Bloom filters exclude all of them.
    ///
    /// # Errors
    /// The blocks with the filters that are not in memory.
    pub fn with_versions_of(&self, key: &[u8], access: Access) -> Result<Option<Tree>, Vec<Miss>> {
        let (hash, mut young, mut misses) = (filter::hash(key), Vec::new(), Vec::new());
        for run in self.runs() {
            let Some(file) = run.files.get(run.lower_bound(key)) else { continue };
            match file.partition_with(key, hash, access) {
                Ok(partition) => young.extend(partition.map(|_| run.clone())),
                Err(miss) => misses.push(miss),
            }
        }
        if !misses.is_empty() {
            return Err(misses);
        }
        Ok((!young.is_empty()).then(|| self.with_runs(young)))
    }

    /// Returns the number of entries, including tombstones and replaced ones.
    pub fn entries(&self) -> u64 {
        self.runs().map(|run| run.entries).sum()
    }

    /// Estimates the number of entries from `start` up to `end`, or to the last for `None`. It
    /// reads no data blocks, so the result can be off by a block per run.
    ///
    /// # Errors
    /// The next index block that the estimate needs.
    pub fn estimate_entries(&self, start: &[u8], end: Option<&[u8]>) -> Result<u64, Miss> {
        let mut entries = 0;
        for run in self.runs() {
            let files = run.files[run.lower_bound(start)..].iter();
            for file in
                files.take_while(|file| end.is_none_or(|end| &file.meta.first_key[..] < end))
            {
                let to = end.map_or(Ok(file.bytes()), |end| file.offset_of(end))?;
                let bytes = to.saturating_sub(file.offset_of(start)?);
                entries += file.meta.entries.saturating_mul(bytes) / file.bytes();
            }
        }
        Ok(entries)
    }

    /// Encodes the tree's structure and the descriptions of its files.
    pub fn write_manifest(&self, w: &mut Writer) {
        w.u8(FORMAT_VERSION);
        w.varint(self.epoch);
        self.dropped.0.write(w);
        for runs in [&self.young, &self.levels] {
            w.list(runs, |w, run| {
                w.list(&run.files, |w, file| {
                    w.u64(file.name().0);
                    file.meta.write(w);
                });
            });
        }
    }

    /// Decodes a manifest and registers its files in `space`, whether or not the disk has them.
    pub fn read_manifest(r: &mut Reader, kind: TreeKind, space: &FileSpace) -> CodecResult<Tree> {
        let version = r.u8()?;
        if version != FORMAT_VERSION {
            return Err(CodecError::NewerVersion {
                subject: "cold table",
                version: version.into(),
            });
        }
        let epoch = r.varint()?;
        let dropped = Rc::new(DroppedBuckets(Wire::read(r)?));
        let read_file = |r: &mut Reader| {
            let (name, meta) = (FileName(r.u64()?), FileMeta::read(r)?);
            let file = Some(meta).filter(|meta| meta.epoch <= epoch);
            let file = file.and_then(|meta| space.adopt(name, meta));
            file.map_or_else(|| r.invalid("file description is inconsistent"), Ok)
        };
        let read_run = |r: &mut Reader| match r.list(read_file)? {
            files if !files.is_empty() && is_run(&files) => Ok(Run::new(files)),
            _ => r.invalid("run is empty or has overlapping files"),
        };
        Ok(Tree { kind, young: r.list(read_run)?, levels: r.list(read_run)?, dropped, epoch })
    }
}
