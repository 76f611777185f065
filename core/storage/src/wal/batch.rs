//! Framing: what is written and made durable at once.
//!
//! | offset | bytes | field       | meaning                                                        |
//! |--------|-------|-------------|----------------------------------------------------------------|
//! | 0      | 4     | magic       | `BWAL`                                                         |
//! | 4      | 2     | version     | of this header, 1; later versions keep the header's shape      |
//! | 6      | 2     | zero        |                                                                |
//! | 8      | 8     | segment_seq | the segment the batch was written to                           |
//! | 16     | 8     | lsn         | number of the first record in it that is not carried           |
//! | 24     | 4     | n           | records, carried ones included                                 |
//! | 28     | 4     | len         | bytes of payload                                               |
//! | 32     | 8     | salt        | the log's, a random number                                     |
//! | 40     | 4     | crc         | CRC-32 (IEEE) of bytes 0..40 and payload, seeded by segment_seq |
//! | 44     | len   | payload     | the records                                                    |
//! |        |       | zeros       | up to the next multiple of 512                                 |
//!
//! A batch begins and ends on a sector boundary, so that writing one never touches a sector that
//! holds another. Integers are little-endian.
//!
//! Behind the last batch of a segment there may be anything that the file held before, rows of clients included.
//! Whoever writes a row that looks like a batch does not know the salt.

use bytes::Bytes;

use super::Lsn;

/// Batches start at multiples of this.
pub(super) const SECTOR: usize = 512;
pub(super) const HEADER: usize = 44;
/// Bytes of the header before the checksum.
const CHECKED: usize = 40;
const MAGIC: [u8; 4] = *b"BWAL";
/// Of the batches and of the rows in them. Those of versions 1 and 2 had other headers.
const BATCH_VERSION: u16 = 3;

/// What all batches of a segment have in common.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Origin {
    pub segment_seq: u64,
    /// `None` before the first batch of the log is read.
    pub salt: Option<u64>,
}

/// A batch's header, without magic, version and checksum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct BatchHeader {
    pub segment_seq: u64,
    pub salt: u64,
    pub lsn: Lsn,
    pub records: u32,
    pub len: u32,
}

/// A batch whose checksum holds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Batch {
    pub header: BatchHeader,
    /// From its first byte to the next batch's, padding included.
    pub bytes_on_disk: usize,
    pub payload: Bytes,
}

/// What is found at an offset of a segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Found {
    Batch(Batch),
    /// The checksum holds, but a newer build wrote it.
    Newer(u16),
    /// No batch of this segment.
    Nothing,
}

/// The bytes a batch with `payload` bytes takes on disk.
pub(super) fn size_on_disk(payload: usize) -> usize {
    (HEADER + payload).next_multiple_of(SECTOR)
}

/// Fills the header into `bytes`, whose payload starts at `HEADER`, and pads to a sector.
pub(super) fn seal(bytes: &mut Vec<u8>, (segment_seq, salt): (u64, u64), lsn: Lsn, records: u32) {
    let payload = bytes.len() - HEADER;
    let len = u32::try_from(payload).expect("a batch is far below 4 GiB");
    bytes[0..4].copy_from_slice(&MAGIC);
    bytes[4..6].copy_from_slice(&BATCH_VERSION.to_le_bytes());
    bytes[6..8].fill(0);
    bytes[8..16].copy_from_slice(&segment_seq.to_le_bytes());
    bytes[16..24].copy_from_slice(&lsn.0.to_le_bytes());
    bytes[24..28].copy_from_slice(&records.to_le_bytes());
    bytes[28..32].copy_from_slice(&len.to_le_bytes());
    bytes[32..CHECKED].copy_from_slice(&salt.to_le_bytes());
    let crc = checksum(segment_seq, &bytes[..CHECKED], &bytes[HEADER..]);
    bytes[CHECKED..HEADER].copy_from_slice(&crc.to_le_bytes());
    bytes.resize(size_on_disk(payload), 0);
}

/// Looks for a batch of a segment at `offset`.
pub(super) fn read_at(segment: &Bytes, offset: usize, origin: Origin) -> Found {
    let rest = segment.get(offset..).unwrap_or_default();
    let Some(header) = header_of(rest, origin) else { return Found::Nothing };
    let segment_seq = origin.segment_seq;
    let len = field_u32(header, 28);
    let start = offset + HEADER;
    let Some(payload) = segment.get(start..start.saturating_add(len as usize)) else {
        return Found::Nothing;
    };
    let crc = checksum(segment_seq, &header[..CHECKED], payload);
    if crc != field_u32(header, CHECKED) && !basalt_runtime::canary!(IgnoreBatchChecksum) {
        return Found::Nothing;
    }
    let version = u16::from_le_bytes([header[4], header[5]]);
    if version != BATCH_VERSION {
        return Found::Newer(version);
    }
    Found::Batch(Batch {
        header: BatchHeader {
            segment_seq,
            salt: field_u64(header, 32),
            lsn: Lsn(field_u64(header, 16)),
            records: field_u32(header, 24),
            len,
        },
        bytes_on_disk: size_on_disk(len as usize),
        payload: segment.slice(start..start + len as usize),
    })
}

/// The bytes of the batch of this segment that begins here, padding not counted, if its header is to be believed: whether
/// it is whole is not looked at.
pub(super) fn claimed_size(bytes: &[u8], origin: Origin) -> Option<usize> {
    header_of(bytes, origin).map(|header| HEADER + field_u32(header, 28) as usize)
}

/// The header of a batch of this segment, if one seems to begin here.
fn header_of(bytes: &[u8], origin: Origin) -> Option<&[u8]> {
    let header = bytes.get(..HEADER).filter(|header| header[0..4] == MAGIC)?;
    let is_its = field_u64(header, 8) == origin.segment_seq
        && origin.salt.is_none_or(|salt| salt == field_u64(header, 32));
    is_its.then_some(header)
}

/// The seed keeps a batch that a recycled file still holds from ever being taken for one of the
/// segment the file became.
fn checksum(segment_seq: u64, header: &[u8], payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&segment_seq.to_le_bytes());
    hasher.update(header);
    hasher.update(payload);
    hasher.finalize()
}

fn field_u32(header: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]])
}

fn field_u64(header: &[u8], at: usize) -> u64 {
    u64::from(field_u32(header, at)) | u64::from(field_u32(header, at + 4)) << 32
}
