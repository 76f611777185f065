//! Writes sorted entries as the files of one run.

use std::rc::Rc;

use basalt_base::BucketId;
use basalt_runtime::WorkKind;

use crate::block::{Block, BlockBuilder, BlockHandle, FramePosition};
use crate::file::{Claim, FileMeta, SortedFile};
use crate::filter;
use crate::space::{FileSpace, LsmError, OutputFile};
use crate::tree::{Tree, TreeKind};

/// The number of bytes that are written to a file at once.
const WRITE_BYTES: usize = 256 << 10;

/// A writer of one run. Dropping it removes the files that it has written.
///
/// [`RunWriter::add`] only encodes. The caller must call [`RunWriter::write`] whenever the writer
/// [is full](RunWriter::is_full).
#[derive(Debug)]
pub struct RunWriter {
    space: FileSpace,
    kind: TreeKind,
    epoch: u64,
    /// Whether the bytes count as compacted rather than flushed.
    pub(crate) is_compaction: bool,
    current: Option<FileBuilder>,
    files: Vec<Rc<SortedFile>>,
}

impl RunWriter {
    /// Starts a run for `tree`. A bucket that is dropped from now on is also dropped from this run.
    pub fn new(space: &FileSpace, tree: &Tree) -> RunWriter {
        let (space, kind, epoch) = (space.clone(), tree.kind, tree.epoch);
        RunWriter { space, kind, epoch, is_compaction: false, current: None, files: Vec::new() }
    }

    /// Adds an entry, or a tombstone if `value` is `None`. Keys must be nonempty and ascending.
    pub fn add(&mut self, key: &[u8], value: Option<&[u8]>) {
        let file = self.current.get_or_insert_with(|| FileBuilder::new(&self.space, key));
        assert!(key > file.data.last_key(), "keys are added out of order");
        if self.kind == TreeKind::Rows {
            file.meta.add_row_key(key.get(size_of::<BucketId>()..).unwrap_or_default());
        }
        file.meta.entries += 1;
        match value {
            Some(value) => file.add_bucket(self.kind.bucket_of(key, value).0),
            None => file.meta.tombstones += 1,
        }
        file.hashes.extend(self.kind.filtered_part(key).map(filter::hash));
        file.data.add(key, value);
        if file.data.bytes() >= self.space.options().block_bytes {
            file.end_block();
        }
    }

    /// Returns whether there is enough output for [`RunWriter::write`].
    pub fn is_full(&self) -> bool {
        self.current.as_ref().is_some_and(|file| file.is_full() || file.output.len() >= WRITE_BYTES)
    }

    /// Writes the output if there is enough of it, and completes the current file if it is long
    /// enough.
    pub async fn write(&mut self) -> Result<(), LsmError> {
        match &mut self.current {
            Some(file) if file.is_full() => self.end_file().await,
            Some(file) if file.output.len() >= WRITE_BYTES => file.write().await,
            _ => Ok(()),
        }
    }

    /// Completes the run and returns its files, whose contents are durable.
    pub async fn finish(mut self) -> Result<Vec<Rc<SortedFile>>, LsmError> {
        self.end_file().await?;
        Ok(self.files)
    }

    /// Returns the first key of the file that is being written, if there is one.
    pub(crate) fn first_key_of_file(&self) -> Option<&[u8]> {
        self.current.as_ref().map(|file| file.meta.first_key.as_slice())
    }

    /// Completes the file that is being written, so that the next entry starts another.
    pub(crate) async fn end_file(&mut self) -> Result<(), LsmError> {
        let Some(builder) = self.current.take() else { return Ok(()) };
        let file = builder.finish(self.epoch).await?;
        self.space.count(|counters| match self.is_compaction {
            true => counters.compacted_bytes += file.bytes(),
            false => counters.flushed_bytes += file.bytes(),
        });
        self.files.push(file);
        Ok(())
    }
}

#[derive(Debug)]
struct FileBuilder {
    space: FileSpace,
    /// The open file. It precedes `claim`, so that it is closed before it is removed.
    file: Option<OutputFile>,
    claim: Claim,
    meta: FileMeta,
    /// The frames that have not been written yet.
    output: Vec<u8>,
    /// The offset of the next frame.
    len: u64,
    data: BlockBuilder,
    /// The last key and the handle of each data block in the current partition.
    partition: Vec<(Vec<u8>, BlockHandle)>,
    /// The filter hashes of the keys in the current partition.
    hashes: Vec<u64>,
    root: BlockBuilder,
    /// Whether each bucket has a value in the file.
    buckets: Vec<bool>,
}

impl FileBuilder {
    fn new(space: &FileSpace, first_key: &[u8]) -> FileBuilder {
        FileBuilder {
            space: space.clone(),
            file: None,
            claim: space.claim(),
            meta: FileMeta { first_key: first_key.to_vec(), ..FileMeta::default() },
            output: Vec::new(),
            len: 0,
            data: BlockBuilder::default(),
            partition: Vec::new(),
            hashes: Vec::new(),
            root: BlockBuilder::default(),
            buckets: Vec::new(),
        }
    }

    fn is_full(&self) -> bool {
        self.len >= self.space.options().file_bytes
    }

    fn add_bucket(&mut self, bucket: u16) {
        let (meta, at) = (&mut self.meta, usize::from(bucket));
        if at >= self.buckets.len() {
            self.buckets.resize(at + 1, false);
        }
        if !std::mem::replace(&mut self.buckets[at], true) {
            meta.first_bucket =
                if meta.bucket_count == 0 { bucket } else { meta.first_bucket.min(bucket) };
            meta.last_bucket = meta.last_bucket.max(bucket);
            meta.bucket_count += 1;
        }
    }

    /// Appends the frame of the block in `builder` to the output.
    fn emit(&mut self, builder: &mut BlockBuilder) -> BlockHandle {
        let position = FramePosition { file: self.claim.name.0, offset: self.len };
        self.space.work().add(WorkKind::Code, 2 * builder.bytes());
        let start = self.output.len();
        let handle = builder.finish(position, &mut self.output);
        self.len = handle.end();
        if let Some(archive) = self.space.archive() {
            let block = Block::decode(position, &self.output[start..]);
            archive.insert(self.claim.name, handle.offset, block.expect("a new block is valid"));
        }
        handle
    }

    fn end_block(&mut self) {
        let mut data = std::mem::take(&mut self.data);
        let handle = self.emit(&mut data);
        self.partition.push((data.last_key().to_vec(), handle));
        self.data = data;
        if self.partition.len() >= self.space.options().partition_blocks {
            self.end_partition();
        }
    }

    fn end_partition(&mut self) {
        let mut partition = BlockBuilder::default();
        partition.add(&[], Some(&filter::build(&self.hashes)));
        self.hashes.clear();
        for (last_key, handle) in self.partition.drain(..) {
            partition.add(&last_key, Some(&handle.encode()));
        }
        let handle = self.emit(&mut partition);
        self.root.add(partition.last_key(), Some(&handle.encode()));
    }

    async fn write(&mut self) -> Result<(), LsmError> {
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(self.space.create(self.claim.name.path()).await?),
        };
        Ok(file.append(std::mem::take(&mut self.output).into()).await?)
    }

    async fn finish(mut self, epoch: u64) -> Result<Rc<SortedFile>, LsmError> {
        if !self.data.is_empty() {
            self.end_block();
        }
        if !self.partition.is_empty() {
            self.end_partition();
        }
        let mut root = std::mem::take(&mut self.root);
        let root = self.emit(&mut root);
        self.write().await?;
        self.file.take().expect("the file was written").finish().await?;
        let meta = FileMeta { root, last_key: self.data.last_key().to_vec(), epoch, ..self.meta };
        let file = SortedFile::new(self.claim, meta);
        file.is_present.set(true);
        Ok(file)
    }
}
