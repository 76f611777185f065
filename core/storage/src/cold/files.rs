//! The files of a cold table, and the encoding of their entries.

use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::{BucketId, IndexId, LogIndex, TableId, Timestamp, Wire};
use basalt_lsm::{FileSpace, Tree, TreeKind};
use basalt_types::schema::IndexDef;
use itertools::Itertools;

use crate::secondary::SecondaryIndex;
use crate::version::AsOf;

/// The bytes of a bucket ID at the start of a row's key.
pub(super) const BUCKET_BYTES: usize = 2;

/// Returns the key of a row in the tree of rows.
pub(super) fn row_key(bucket: BucketId, key: &[u8]) -> Vec<u8> {
    [&bucket.0.to_be_bytes(), key].concat()
}

/// Splits a key of the tree of rows into the bucket and the primary key.
pub(super) fn split_row_key(key: &[u8]) -> (BucketId, &[u8]) {
    (TreeKind::Rows.bucket_of(key, &[]), key.get(BUCKET_BYTES..).unwrap_or_default())
}

/// The value of an index entry: the row's bucket and the length of its primary key, both
/// big-endian.
pub(super) type IndexValue = [u8; 4];

pub(super) fn index_value(bucket: BucketId, primary_key: &[u8]) -> IndexValue {
    let len = u16::try_from(primary_key.len()).expect("the length of keys is limited");
    (u32::from(bucket.0) << 16 | u32::from(len)).to_be_bytes()
}

/// Returns the bucket and the primary key of the row that an index entry points to.
pub(super) fn indexed_row<'k>(index_key: &'k [u8], value: &[u8]) -> (BucketId, &'k [u8]) {
    let len = value.last_chunk().map_or(0, |len| usize::from(u16::from_be_bytes(*len)));
    (TreeKind::Index.bucket_of(&[], value), &index_key[index_key.len().saturating_sub(len)..])
}

/// The identity of a table's files or of an index, by which background work finds it again. IDs do
/// not suffice, because they are reused after a truncation, a rewrite or the installation of a
/// snapshot.
#[derive(Clone, Debug, Default)]
pub(super) struct Identity(Rc<()>);

impl PartialEq for Identity {
    fn eq(&self, other: &Identity) -> bool {
        Rc::ptr_eq(&self.0, &other.0)
    }
}

/// A reference to the files of a cold table that outlives borrows of the store.
#[derive(Clone, Debug)]
pub(super) struct TableHandle {
    /// The table's ID when the handle was created. A rewrite can change it.
    pub id: TableId,
    pub identity: Identity,
}

/// The files of one secondary index.
#[derive(Clone, Debug)]
pub(super) struct IndexFiles {
    pub def: Rc<IndexDef>,
    pub identity: Identity,
    pub tree: Tree,
    /// The first key in the tree of rows that the index build has not reached, or `None` if the
    /// index is complete.
    pub unbuilt_from: Option<Vec<u8>>,
}

impl IndexFiles {
    /// Creates the empty tree of an index. `has_rows` tells whether it has yet to be built.
    pub fn new(def: &IndexDef, identity: Identity, has_rows: bool) -> IndexFiles {
        IndexFiles {
            def: Rc::new(def.clone()),
            identity,
            tree: Tree::new(TreeKind::Index),
            unbuilt_from: has_rows.then(Vec::new),
        }
    }

    /// Returns whether the tree is maintained for the row with this key in the tree of rows.
    pub fn covers(&self, row_key: &[u8]) -> bool {
        self.unbuilt_from.as_ref().is_none_or(|from| row_key < from.as_slice())
    }
}

/// The state of a table as of one flush. A clone is a snapshot, and is cheap.
#[derive(Clone, Debug)]
pub(super) struct TableFiles {
    pub identity: Identity,
    pub rows: Tree,
    pub indexes: Vec<IndexFiles>,
    /// The number of rows in each bucket that has any.
    pub counts: Rc<BTreeMap<BucketId, u64>>,
    /// The position as of which the files hold the table.
    pub flushed: AsOf,
    /// The timestamp of the newest version that was flushed. The files are valid for readers from
    /// this timestamp on.
    pub newest_flushed: Timestamp,
    /// The log index of the last commit of staged intents. Until a flush reaches it, the write
    /// buffer has the rest of that transaction.
    pub complete_at: LogIndex,
}

impl TableFiles {
    pub fn trees(&self) -> impl Iterator<Item = &Tree> {
        std::iter::once(&self.rows).chain(self.indexes.iter().map(|index| &index.tree))
    }

    pub fn index(&self, id: IndexId) -> Option<&IndexFiles> {
        self.indexes.iter().find(|index| index.def.id == id)
    }

    pub fn index_mut(&mut self, identity: &Identity) -> Option<&mut IndexFiles> {
        self.indexes.iter_mut().find(|index| index.identity == *identity)
    }

    /// Returns whether the files alone are the table as of `at`.
    pub fn is_snapshot_at(&self, at: Timestamp) -> bool {
        self.is_complete() && (self.newest_flushed..=self.flushed.ts).contains(&at)
    }

    /// Returns whether the files have all writes up to the timestamp of `flushed`.
    pub fn is_complete(&self) -> bool {
        self.flushed.log_index >= self.complete_at
    }

    pub fn write_manifest(&self, w: &mut Writer) {
        let TableFiles { rows, indexes, counts, flushed, complete_at, .. } = self;
        w.u64(flushed.ts.0);
        flushed.log_index.write(w);
        complete_at.write(w);
        counts.as_ref().write(w);
        rows.write_manifest(w);
        w.list(indexes, |w, index| {
            index.def.id.write(w);
            w.option(index.unbuilt_from.as_deref(), Writer::bytes);
            index.tree.write_manifest(w);
        });
    }

    /// Decodes files that have the same indexes as these, and gives them a new identity.
    pub fn read_manifest(&self, r: &mut Reader, space: &FileSpace) -> CodecResult<TableFiles> {
        let flushed = AsOf { ts: Timestamp(r.u64()?), log_index: Wire::read(r)? };
        let (complete_at, counts) = (Wire::read(r)?, Rc::new(Wire::read(r)?));
        let rows = Tree::read_manifest(r, TreeKind::Rows, space)?;
        let mut missing = self.indexes.clone();
        let indexes = r.list(|r| {
            let id = IndexId::read(r)?;
            let unbuilt_from = r.option(Reader::bytes)?.map(|key| key.to_vec());
            let tree = Tree::read_manifest(r, TreeKind::Index, space)?;
            match missing.iter().position(|index| index.def.id == id) {
                Some(at) => Ok(IndexFiles { tree, unbuilt_from, ..missing.remove(at) }),
                None => r.invalid("files belong to an unknown index"),
            }
        })?;
        if !missing.is_empty() {
            return r.invalid("an index has no files");
        }
        let (identity, newest_flushed) = (Identity::default(), Timestamp(0));
        Ok(TableFiles { identity, rows, indexes, counts, flushed, newest_flushed, complete_at })
    }
}

/// The progress of a table's [staged intents](super::staging).
#[derive(Debug)]
pub(super) struct Staging {
    /// The indexes of the first and the last log entry with intents for the table.
    pub first: LogIndex,
    pub last: LogIndex,
    /// The log index up to which the intents are in `files`, or 0 if none is.
    pub flushed: LogIndex,
    /// The copy of the table's files, once a flush of intents has begun.
    pub files: Option<TableFiles>,
}

impl Staging {
    pub fn write_manifest(&self, w: &mut Writer) {
        [self.first, self.last, self.flushed].iter().for_each(|index| index.write(w));
        w.option(self.files.as_ref(), |w, files| files.write_manifest(w));
    }

    /// Decodes the state of the table whose current files are `current`.
    pub fn read_manifest(
        r: &mut Reader,
        current: &TableFiles,
        space: &FileSpace,
    ) -> CodecResult<Staging> {
        let (first, last, flushed) = (Wire::read(r)?, Wire::read(r)?, Wire::read(r)?);
        Ok(Staging { first, last, flushed, files: r.option(|r| current.read_manifest(r, space))? })
    }

    /// Returns whether there are unflushed intents among the log entries up to `applied`.
    pub fn has_unflushed(&self, applied: LogIndex) -> bool {
        self.flushed < self.last.min(applied)
    }
}

/// The part of a cold table that is not in its write buffer.
#[derive(Debug)]
pub struct ColdTable {
    pub(super) files: TableFiles,
    /// The state of the table's intents, if they may be flushed.
    pub(super) staging: Option<Staging>,
    /// Earlier states, which serve the readers that a flush has passed.
    pub(super) retained: Vec<TableFiles>,
    /// The horizon of the flush in progress, if any.
    pub(super) flushing: Weak<AsOf>,
    /// The log index of the last rows that arrived without a timestamp, in a bucket migration.
    pub(crate) last_ingest: LogIndex,
    /// Whether a write was rolled back since the last flush began. The row that it replaced may
    /// still be in the write buffer, so a flush is useful even if it has nothing to write.
    pub(crate) has_rolled_back: bool,
}

impl Default for ColdTable {
    fn default() -> ColdTable {
        let files = TableFiles {
            identity: Identity::default(),
            rows: Tree::new(TreeKind::Rows),
            indexes: Vec::new(),
            counts: Rc::default(),
            flushed: AsOf { ts: Timestamp(0), log_index: LogIndex(0) },
            newest_flushed: Timestamp(0),
            complete_at: LogIndex(0),
        };
        let (staging, retained, flushing) = Default::default();
        ColdTable {
            files,
            staging,
            retained,
            flushing,
            last_ingest: LogIndex(0),
            has_rolled_back: false,
        }
    }
}

impl ColdTable {
    /// Returns the position as of which the files hold the table.
    pub(crate) fn flushed(&self) -> AsOf {
        self.files.flushed
    }

    /// Returns the number of rows in the files for each bucket that has any.
    pub(crate) fn counts(&self) -> &BTreeMap<BucketId, u64> {
        &self.files.counts
    }

    /// Returns the buckets that have rows or staged intents in the files, in ascending order from
    /// `first`. A bucket can occur twice.
    pub(crate) fn buckets_from(&self, first: BucketId) -> impl Iterator<Item = BucketId> {
        let staged = self.staged().into_iter().flat_map(move |files| files.counts.range(first..));
        let bucket = |(bucket, _): (&BucketId, &u64)| *bucket;
        self.files.counts.range(first..).map(bucket).merge(staged.map(bucket))
    }

    /// Returns the copy of the files to which intents are flushed, if there is one.
    pub(super) fn staged(&self) -> Option<&TableFiles> {
        self.staging.as_ref()?.files.as_ref()
    }

    /// Returns the current files, followed by the staged copy if there is one.
    pub(super) fn all_files(&self) -> impl Iterator<Item = &TableFiles> {
        std::iter::once(&self.files).chain(self.staged())
    }

    pub(super) fn all_files_mut(&mut self) -> impl Iterator<Item = &mut TableFiles> {
        let staged = self.staging.as_mut().and_then(|staging| staging.files.as_mut());
        std::iter::once(&mut self.files).chain(staged)
    }

    /// Returns the total length of the table's current files.
    pub(crate) fn disk_bytes(&self) -> u64 {
        self.files.trees().map(Tree::bytes).sum()
    }

    pub(crate) fn index_disk_bytes(&self, index: IndexId) -> u64 {
        self.files.index(index).map_or(0, |files| files.tree.bytes())
    }

    /// Gives each of the write buffer's `indexes` a tree, and drops all other trees.
    pub(crate) fn match_indexes(&mut self, indexes: &[&SecondaryIndex]) {
        let is_flushing = self.flushing.strong_count() > 0;
        let identities: Vec<Identity> = indexes.iter().map(|_| Identity::default()).collect();
        for files in self.all_files_mut() {
            let (has_rows, trees) = (!files.counts.is_empty() || is_flushing, &mut files.indexes);
            trees.retain(|tree| indexes.iter().any(|index| index.implements(&tree.def)));
            for (def, identity) in indexes.iter().map(|index| index.def()).zip(&identities) {
                if trees.iter().all(|tree| tree.def.id != def.id) {
                    trees.push(IndexFiles::new(def, identity.clone(), has_rows));
                }
            }
        }
    }

    /// Drops the rows of `bucket` from the files and from the flush in progress.
    pub(crate) fn drop_bucket(&mut self, bucket: BucketId) {
        let is_flushing = self.flushing.strong_count() > 0;
        for files in self.all_files_mut() {
            if files.counts.contains_key(&bucket) || is_flushing {
                basalt_runtime::sometimes!("cold: a bucket is dropped from the files");
                Rc::make_mut(&mut files.counts).remove(&bucket);
                files.rows.drop_bucket(bucket);
                files.indexes.iter_mut().for_each(|index| index.tree.drop_bucket(bucket));
            }
        }
    }

    /// Encodes the current files, and the staged files unless staging began after `applied`.
    pub(super) fn write_manifest(&self, w: &mut Writer, applied: LogIndex) {
        self.last_ingest.write(w);
        self.files.write_manifest(w);
        let staging = self.staging.as_ref().filter(|staging| staging.first <= applied);
        w.option(staging, |w, staging| staging.write_manifest(w));
    }

    /// Decodes the files of this empty table, which must have the same indexes as the encoded one.
    pub(super) fn read_manifest(&mut self, r: &mut Reader, space: &FileSpace) -> CodecResult<()> {
        self.last_ingest = Wire::read(r)?;
        self.files = self.files.read_manifest(r, space)?;
        self.staging = r.option(|r| Staging::read_manifest(r, &self.files, space))?;
        Ok(())
    }
}
