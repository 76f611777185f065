//! Snapshot files, named `snap/<group>/<index>` with 16 hexadecimal digits for each number.
//!
//! | part   | bytes | content                                                         |
//! |--------|-------|-----------------------------------------------------------------|
//! | chunks |       | the meta chunk, followed by the data chunks                     |
//! | footer | 4     | magic `BSFT`                                                    |
//! |        | 4     | version, 1                                                      |
//! |        | 8     | number of chunks                                                |
//! |        | 8     | bytes of all chunks                                             |
//! |        | 4     | CRC-32 (IEEE) of all chunks                                     |
//! |        | 4     | CRC-32 (IEEE) of the footer before this field                   |
//!
//! A file is written as `<index>.part`, synced and renamed, and then its directory is synced. A
//! crash before the rename is durable leaves at most a `.part` file, which [`clean`] removes.

use basalt_base::codec::{CodecError, Reader, Writer};
use basalt_base::{GroupId, LogIndex};
use basalt_runtime::{DiskOp, FileId, OpenMode, Sync};
use bytes::Bytes;

use super::chunk::{self, HEADER};
use super::{SnapshotError, SnapshotMeta};
use crate::DiskHandle;
use crate::disk::ROOT_DIR;
use crate::read_ahead::ReadAhead;

/// The directory that contains the snapshots of all groups.
pub const SNAPSHOT_DIR: &str = "snap";
const MAGIC: [u8; 4] = *b"BSFT";
const FILE_VERSION: u32 = 1;
const FOOTER: usize = 32;
/// The number of bytes after which a snapshot file is synced. This bounds the duration of each
/// sync, which delays WAL writes.
const SYNC_INTERVAL_BYTES: u64 = 8 << 20;

fn group_dir(group: GroupId) -> String {
    format!("{SNAPSHOT_DIR}/{:016x}", group.0)
}

/// Returns the path, relative to the data directory, of the snapshot of `group` at `index`.
pub fn file_path(group: GroupId, index: LogIndex) -> String {
    format!("{}/{:016x}", group_dir(group), index.0)
}

/// A writer for one snapshot file.
#[derive(Debug)]
pub struct SnapshotWriter {
    disk: DiskHandle,
    file: FileId,
    group: GroupId,
    index: LogIndex,
    chunks: u64,
    bytes: u64,
    synced: u64,
    crc: crc32fast::Hasher,
}

impl SnapshotWriter {
    /// Starts writing a snapshot: creates its temporary file and writes `meta` as the first chunk.
    pub async fn create(
        disk: DiskHandle,
        meta: &SnapshotMeta,
    ) -> Result<SnapshotWriter, SnapshotError> {
        let (group, index) = (meta.group, meta.index);
        disk.run(DiskOp::MakeDir { dir: SNAPSHOT_DIR.into() }).await?;
        disk.sync_dir(ROOT_DIR).await?;
        disk.run(DiskOp::MakeDir { dir: group_dir(group).into() }).await?;
        disk.sync_dir(SNAPSHOT_DIR).await?;
        let part = format!("{}.part", file_path(group, index));
        let (file, _) = disk.open(&part, OpenMode::Truncate).await?;
        let crc = crc32fast::Hasher::new();
        let (chunks, bytes, synced) = (0, 0, 0);
        let mut writer = SnapshotWriter { disk, file, group, index, chunks, bytes, synced, crc };
        match writer.append(meta.to_chunk()).await {
            Ok(()) => Ok(writer),
            Err(error) => writer.abandon().await.and(Err(error)),
        }
    }

    /// Appends a chunk after validating its checksum and number, because it may come from a peer.
    pub async fn append(&mut self, chunk: Bytes) -> Result<(), SnapshotError> {
        let (header, _) = chunk::open(&chunk)?;
        if header.number != self.chunks {
            return Err(SnapshotError::Corrupt(format!(
                "found chunk {}, expected chunk {}",
                header.number, self.chunks
            )));
        }
        self.crc.update(&chunk);
        self.chunks += 1;
        let offset = self.bytes;
        self.bytes += chunk.len() as u64;
        let is_due = self.bytes - self.synced >= SYNC_INTERVAL_BYTES;
        if is_due {
            self.synced = self.bytes;
        }
        self.write(offset, chunk, if is_due { Sync::Data } else { Sync::No }).await
    }

    /// Returns the bytes written so far.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Writes the footer and durably renames the file to its final name. Removes the file if the
    /// footer cannot be written.
    pub async fn finish(self) -> Result<(), SnapshotError> {
        if let Err(error) = self.write_footer().await {
            return self.abandon().await.and(Err(error));
        }
        self.disk.close(self.file).await?;
        let path = file_path(self.group, self.index);
        let from = format!("{path}.part").into();
        self.disk.run(DiskOp::Rename { from, to: path.into() }).await?;
        self.disk.sync_dir(&group_dir(self.group)).await?;
        Ok(())
    }

    async fn write_footer(&self) -> Result<(), SnapshotError> {
        let mut w = Writer::new();
        w.raw(&MAGIC);
        w.u32(FILE_VERSION);
        w.u64(self.chunks);
        w.u64(self.bytes);
        w.u32(self.crc.clone().finalize());
        let actual = crc32fast::hash(w.as_slice());
        w.u32(actual);
        self.write(self.bytes, w.into_bytes(), Sync::No).await?;
        // Use a full sync, because the new file length must be durable too.
        self.disk.run(DiskOp::Sync { file: self.file }).await?;
        Ok(())
    }

    /// Abandons the snapshot and removes its temporary file.
    pub async fn abandon(self) -> Result<(), SnapshotError> {
        self.disk.close(self.file).await?;
        let path = format!("{}.part", file_path(self.group, self.index)).into();
        self.disk.run(DiskOp::Remove { path }).await?;
        Ok(())
    }

    async fn write(&self, offset: u64, data: Bytes, then: Sync) -> Result<(), SnapshotError> {
        let file = self.file;
        self.disk.run(DiskOp::WriteAt { file, offset, data, then }).await?;
        Ok(())
    }
}

/// A reader that returns the chunks of one snapshot file in order.
#[derive(Debug)]
pub struct SnapshotReader {
    disk: DiskHandle,
    file: FileId,
    content: ReadAhead,
    /// The position of the next chunk.
    position: ChunkPosition,
    chunks: Footer,
}

/// The position of a chunk in a snapshot file, from which a reader can resume.
#[derive(Clone, Debug, Default)]
pub struct ChunkPosition {
    /// The number of the chunk.
    pub chunk: u64,
    offset: u64,
    /// The running checksum of all preceding chunks.
    crc: crc32fast::Hasher,
    /// The footer of the file to which this position belongs.
    footer: Footer,
}

/// The totals over all chunks that a file's footer records.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Footer {
    count: u64,
    bytes: u64,
    crc: u32,
}

impl SnapshotReader {
    /// Opens the finished snapshot of `group` at the log index `index`, and validates its footer.
    /// The file is read in blocks of `block_bytes`.
    pub async fn open(
        disk: DiskHandle,
        group: GroupId,
        index: LogIndex,
        block_bytes: usize,
    ) -> Result<SnapshotReader, SnapshotError> {
        SnapshotReader::open_at(disk, group, index, block_bytes, ChunkPosition::default()).await
    }

    /// Opens the finished snapshot of `group` at the log index `index`, validates its footer, and
    /// resumes reading at `position`, in blocks of `block_bytes`. Starts from the beginning if
    /// `position` belongs to a file with a different footer.
    pub async fn open_at(
        disk: DiskHandle,
        group: GroupId,
        index: LogIndex,
        block_bytes: usize,
        position: ChunkPosition,
    ) -> Result<SnapshotReader, SnapshotError> {
        let (file, len) = disk.open(&file_path(group, index), OpenMode::Existing).await?;
        let Some(end) = len.checked_sub(FOOTER as u64) else {
            disk.close(file).await?;
            return corrupt("the file is shorter than its footer");
        };
        let footer = disk.read_at(file, end, FOOTER as u32).await.map_err(SnapshotError::from);
        match footer.and_then(|footer| read_footer(footer, end)) {
            Ok(chunks) => {
                let start = ChunkPosition { footer: chunks, ..ChunkPosition::default() };
                let position = if position.footer == chunks { position } else { start };
                let content = ReadAhead::for_range(&disk, file, position.offset..end, block_bytes);
                Ok(SnapshotReader { disk, file, content, position, chunks })
            }
            Err(error) => {
                disk.close(file).await?;
                Err(error)
            }
        }
    }

    /// Returns the total number of chunks.
    pub fn chunks(&self) -> u64 {
        self.chunks.count
    }

    /// Returns the position of the next chunk.
    pub fn position(&self) -> &ChunkPosition {
        &self.position
    }

    /// Reads and validates the next chunk, starting with the meta chunk. Returns `None` after the
    /// last.
    pub async fn next_chunk(&mut self) -> Result<Option<Bytes>, SnapshotError> {
        let (position, footer) = (&mut self.position, self.chunks);
        if position.chunk == footer.count {
            let crc = position.crc.clone().finalize();
            if (position.offset, crc) != (footer.bytes, footer.crc) {
                return corrupt("the chunks do not match the footer");
            }
            return Ok(None);
        }
        let header = self.content.peek(HEADER).await?;
        let len = chunk::payload_bytes(&header)? + HEADER;
        if position.offset + len as u64 > footer.bytes {
            return corrupt("a chunk extends past the end of the file");
        }
        let mut bytes = self.content.peek(len).await?;
        bytes.truncate(len);
        chunk::open(&bytes)?;
        position.crc.update(&bytes);
        self.content.skip(len);
        position.offset += len as u64;
        position.chunk += 1;
        Ok(Some(bytes))
    }

    /// Reads the chunks that continue the state of the meta chunk, which must be the last one read.
    pub async fn state_parts(&mut self) -> Result<Vec<Bytes>, SnapshotError> {
        let mut parts = Vec::new();
        while self.position.chunk < self.chunks.count
            && chunk::is_state_part(&self.content.peek(HEADER).await?)
        {
            parts.extend(self.next_chunk().await?);
        }
        Ok(parts)
    }

    pub async fn close(self) -> Result<(), SnapshotError> {
        Ok(self.disk.close(self.file).await?)
    }
}

fn read_footer(footer: Bytes, chunk_bytes: u64) -> Result<Footer, SnapshotError> {
    if footer.len() != FOOTER || footer[0..4] != MAGIC {
        return corrupt("the footer is missing");
    }
    let actual = crc32fast::hash(&footer[..FOOTER - 4]);
    let mut r = Reader::new(footer.slice(4..), "snapshot footer");
    let (version, count, bytes) = (r.u32()?, r.u64()?, r.u64()?);
    let (crc, expected) = (r.u32()?, r.u32()?);
    if actual != expected || bytes != chunk_bytes {
        return corrupt("the footer is damaged");
    }
    if version > FILE_VERSION {
        let error = CodecError::NewerVersion { subject: "snapshot", version: version.into() };
        return Err(error.into());
    }
    Ok(Footer { count, bytes, crc })
}

fn corrupt<T>(reason: &str) -> Result<T, SnapshotError> {
    Err(SnapshotError::Corrupt(reason.into()))
}

/// Returns the log indexes of a group's finished snapshots, oldest first.
pub async fn list(disk: &DiskHandle, group: GroupId) -> Result<Vec<LogIndex>, SnapshotError> {
    let names = disk.list(&group_dir(group)).await?;
    Ok(names.iter().filter_map(|name| finished_index(name)).collect())
}

/// Removes a group's unfinished snapshots and the finished ones whose index is not in `needed`:
/// obsolete, corrupt, or fetched but never installed. Must not run while a snapshot is being
/// written.
pub async fn clean(
    disk: &DiskHandle,
    group: GroupId,
    needed: &[LogIndex],
) -> Result<(), SnapshotError> {
    let is_obsolete = |name: &str| match finished_index(name) {
        Some(index) => !needed.contains(&index),
        None => is_unfinished(name),
    };
    remove(disk, group, is_obsolete).await
}

/// Removes the unfinished snapshots left by a crash, which could otherwise fill the disk.
pub async fn remove_unfinished(disk: &DiskHandle, group: GroupId) -> Result<(), SnapshotError> {
    remove(disk, group, is_unfinished).await
}

fn is_unfinished(name: &str) -> bool {
    name.ends_with(".part")
}

async fn remove(
    disk: &DiskHandle,
    group: GroupId,
    should_remove: impl Fn(&str) -> bool,
) -> Result<(), SnapshotError> {
    let dir = group_dir(group);
    let names = disk.list(&dir).await?;
    let is_obsolete = |name: &&String| should_remove(name);
    let mut obsolete = names.iter().filter(is_obsolete).peekable();
    if obsolete.peek().is_none() {
        return Ok(());
    }
    for name in obsolete {
        disk.run(DiskOp::Remove { path: format!("{dir}/{name}").into() }).await?;
    }
    disk.sync_dir(&dir).await?;
    Ok(())
}

/// Parses the log index from the file name of a finished snapshot. Returns `None` for other names.
fn finished_index(name: &str) -> Option<LogIndex> {
    let index = u64::from_str_radix(name, 16).ok()?;
    (format!("{index:016x}") == name).then_some(LogIndex(index))
}
