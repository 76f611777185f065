//! The format of chunks, the checksummed units in which a snapshot is stored and transferred.
//!
//! | offset | bytes | field   | meaning                                                    |
//! |--------|-------|---------|------------------------------------------------------------|
//! | 0      | 4     | magic   | `BSNP`                                                     |
//! | 4      | 2     | version | the version that introduced the kind: 1, or 2 from kind 3  |
//! | 6      | 2     | kind    | 1 meta, 2 rows, 3 intents, 4 state                         |
//! | 8      | 8     | number  | 0 for the meta chunk, then 1, 2, …                         |
//! | 16     | 4     | len     | bytes of payload                                           |
//! | 20     | 4     | crc     | CRC-32 (IEEE) of bytes 0..20 and the payload               |
//! | 24     | len   | payload |                                                            |
//!
//! Integers in a payload are varints, and byte strings have a varint length prefix:
//!
//! - Meta: the group, index, term and timestamp, then the group's non-row state as a byte string.
//! - Rows: for each row, the table, bucket, key, timestamp, log index and row. In a cold table, an
//!   empty row is a deletion.
//! - Intents: for each intent, the log index and the encoded write.
//! - State: further bytes of the meta chunk's state. These chunks directly follow the meta chunk.
//!   The snapshots of replica sets have them since format 5.

use basalt_base::codec::{CodecError, CodecResult, Reader, Writer};
use basalt_base::{BucketId, GroupId, LogIndex, TableId, Term, Timestamp};
use basalt_types::RowWrite;
use bytes::Bytes;

use super::SnapshotError;
use crate::version::AsOf;

pub(super) const HEADER: usize = 24;
const MAGIC: [u8; 4] = *b"BSNP";
const CHUNK_VERSION: u16 = 2;

/// The type of a chunk's payload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ChunkKind {
    Meta = 1,
    Rows = 2,
    /// The intents of an undecided transaction.
    Intents = 3,
    /// A continuation of the state in the meta chunk.
    State = 4,
}

/// The metadata of a snapshot: its group, log position and non-row state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotMeta {
    pub group: GroupId,
    /// The index of the last log entry that the snapshot covers.
    pub index: LogIndex,
    pub term: Term,
    /// The MVCC timestamp at which the rows were read.
    pub ts: Timestamp,
    /// The group's state other than rows, which is opaque to the storage layer.
    pub state: Bytes,
}

impl SnapshotMeta {
    /// Returns the MVCC position at which the snapshot's rows are read.
    pub fn as_of(&self) -> AsOf {
        AsOf { ts: self.ts, log_index: self.index }
    }

    /// Encodes the metadata as the snapshot's first chunk.
    pub fn to_chunk(&self) -> Bytes {
        let mut w = begin();
        w.varint(self.group.0);
        w.varint(self.index.0);
        w.varint(self.term.0);
        w.varint(self.ts.0);
        w.bytes(&self.state);
        seal(w, ChunkKind::Meta, 0)
    }

    /// Decodes the metadata from a snapshot's first chunk.
    pub fn from_chunk(chunk: &Bytes) -> Result<SnapshotMeta, SnapshotError> {
        let (header, payload) = open(chunk)?;
        if header.kind != ChunkKind::Meta || header.number != 0 {
            return Err(SnapshotError::Corrupt("the first chunk is not the meta chunk".into()));
        }
        let mut r = Reader::new(payload, "snapshot meta");
        let meta = SnapshotMeta {
            group: GroupId(r.varint()?),
            index: LogIndex(r.varint()?),
            term: Term(r.varint()?),
            ts: Timestamp(r.varint()?),
            state: r.bytes()?,
        };
        r.finish()?;
        Ok(meta)
    }
}

/// Encodes `part`, which continues [`SnapshotMeta::state`], as the chunk numbered `number`.
pub fn encode_state_part(part: &[u8], number: u64) -> Bytes {
    let mut w = begin();
    w.raw(part);
    seal(w, ChunkKind::State, number)
}

/// Returns whether the header at the start of `chunk` is that of a part of the state.
pub fn is_state_part(chunk: &[u8]) -> bool {
    chunk.get(6..8) == Some(&(ChunkKind::State as u16).to_le_bytes())
}

/// Returns the bytes with which `chunk` continues [`SnapshotMeta::state`].
pub fn decode_state_part(chunk: &Bytes) -> Result<Bytes, SnapshotError> {
    let (header, payload) = open(chunk)?;
    if header.kind != ChunkKind::State {
        return Err(SnapshotError::Corrupt("expected a state chunk".into()));
    }
    Ok(payload)
}

/// The validated header of a chunk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct ChunkHeader {
    pub kind: ChunkKind,
    pub number: u64,
}

/// Returns a writer for a new chunk, with space reserved for the header.
pub(super) fn begin() -> Writer {
    let mut w = Writer::new();
    w.raw(&[0; HEADER]);
    w
}

/// Fills in the header and checksum of the snapshot chunk whose payload is in `w`, and returns the
/// encoded chunk. `number` is the chunk's sequence number within the snapshot.
pub(super) fn seal(w: Writer, kind: ChunkKind, number: u64) -> Bytes {
    let mut bytes = w.into_vec();
    let len = u32::try_from(bytes.len() - HEADER).expect("a chunk is far below 4 GiB");
    bytes[0..4].copy_from_slice(&MAGIC);
    let version: u16 = if matches!(kind, ChunkKind::Intents | ChunkKind::State) { 2 } else { 1 };
    bytes[4..6].copy_from_slice(&version.to_le_bytes());
    bytes[6..8].copy_from_slice(&(kind as u16).to_le_bytes());
    bytes[8..16].copy_from_slice(&number.to_le_bytes());
    bytes[16..20].copy_from_slice(&len.to_le_bytes());
    let crc = checksum(&bytes);
    bytes[20..24].copy_from_slice(&crc.to_le_bytes());
    Bytes::from(bytes)
}

/// Validates a complete chunk and returns its header and payload.
pub(super) fn open(chunk: &Bytes) -> Result<(ChunkHeader, Bytes), SnapshotError> {
    let len = payload_bytes(chunk)?;
    if chunk.len() != HEADER + len {
        return Err(SnapshotError::Corrupt(format!(
            "chunk has {} bytes, but its header specifies {}",
            chunk.len(),
            HEADER + len
        )));
    }
    let mut r = Reader::new(chunk.slice(4..HEADER), "snapshot chunk");
    let (version, kind, number) = (r.u16()?, r.u16()?, r.u64()?);
    let (_, crc) = (r.u32()?, r.u32()?);
    if crc != checksum(chunk) {
        return Err(SnapshotError::Corrupt("chunk checksum mismatch".into()));
    }
    if version > CHUNK_VERSION {
        let error = CodecError::NewerVersion { subject: "snapshot chunk", version: version.into() };
        return Err(error.into());
    }
    let kind = match kind {
        1 => ChunkKind::Meta,
        2 => ChunkKind::Rows,
        3 => ChunkKind::Intents,
        4 => ChunkKind::State,
        other => {
            return Err(SnapshotError::Corrupt(format!("unknown chunk kind {other}")));
        }
    };
    Ok((ChunkHeader { kind, number }, chunk.slice(HEADER..)))
}

/// Returns the payload length in bytes from the header at the start of a chunk.
pub(super) fn payload_bytes(start: &[u8]) -> Result<usize, SnapshotError> {
    match start.get(..HEADER) {
        Some(header) if header[0..4] == MAGIC => {
            Ok(u32::from_le_bytes([header[16], header[17], header[18], header[19]]) as usize)
        }
        _ => Err(SnapshotError::Corrupt("invalid chunk header".into())),
    }
}

fn checksum(chunk: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&chunk[..20]);
    hasher.update(&chunk[HEADER..]);
    hasher.finalize()
}

/// A row in a chunk, with its location and commit position.
pub(super) struct ChunkRow<'a> {
    pub table: TableId,
    pub bucket: BucketId,
    pub key: &'a [u8],
    pub as_of: AsOf,
    pub row: &'a [u8],
}

impl ChunkRow<'_> {
    pub fn write(&self, w: &mut Writer) {
        w.varint(self.table.0.into());
        w.varint(self.bucket.0.into());
        w.bytes(self.key);
        w.varint(self.as_of.ts.0);
        w.varint(self.as_of.log_index.0);
        w.bytes(self.row);
    }
}

pub(super) fn read_row(r: &mut Reader) -> CodecResult<(AsOf, RowWrite)> {
    let table = TableId(r.varint_as()?);
    let bucket = BucketId(r.varint_as()?);
    let key = r.bytes()?;
    let as_of = AsOf { ts: Timestamp(r.varint()?), log_index: LogIndex(r.varint()?) };
    let row = Some(r.bytes()?.into());
    Ok((as_of, RowWrite { table, bucket, key, row }))
}
