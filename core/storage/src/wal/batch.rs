//! The framing of WAL batches. A batch is the unit that is written and synced at once.
//!
//! | offset | bytes | field       | meaning                                                        |
//! |--------|-------|-------------|----------------------------------------------------------------|
//! | 0      | 4     | magic       | `BWAL`                                                         |
//! | 4      | 2     | version     | format version; later versions keep this header layout         |
//! | 6      | 2     | zero        |                                                                |
//! | 8      | 8     | segment_seq | the segment to which the batch was written                     |
//! | 16     | 8     | lsn         | LSN of the first record that is not a carried-over copy        |
//! | 24     | 4     | n           | number of records, including carried-over ones                 |
//! | 28     | 4     | len         | bytes of payload                                               |
//! | 32     | 8     | salt        | a random number chosen when the log was created                |
//! | 40     | 4     | crc         | CRC-32 (IEEE) of segment_seq, bytes 0..40 and the payload      |
//! | 44     | len   | payload     | the records                                                    |
//! |        |       | zeros       | padding to the next multiple of 512                            |
//!
//! A batch starts and ends on a sector boundary, so a torn write cannot damage another batch.
//! Integers are little-endian.
//!
//! After its last batch, a recycled segment may contain any earlier contents of the file, including
//! client data. The salt prevents a client from forging a row that recovery would accept as a
//! batch.

use bytes::Bytes;

use super::Lsn;

/// The alignment of batches in bytes.
pub(super) const SECTOR: usize = 512;
pub(super) const HEADER: usize = 44;
/// The number of header bytes that precede the checksum.
const CHECKSUM_OFFSET: usize = 40;
const MAGIC: [u8; 4] = *b"BWAL";
/// The format version of batches and of the rows in them. Versions 1 and 2 had different headers.
const BATCH_VERSION: u16 = 3;

/// The values that identify a batch as belonging to a given segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct SegmentIdentity {
    pub segment_seq: u64,
    /// The log's salt, or `None` until the first batch of the log has been read.
    pub salt: Option<u64>,
}

/// The decoded header of a batch, without its magic number, version and checksum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct BatchHeader {
    pub segment_seq: u64,
    pub salt: u64,
    pub lsn: Lsn,
    pub records: u32,
    pub len: u32,
}

/// A batch with a valid checksum.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Batch {
    pub header: BatchHeader,
    /// The size of the batch on disk, including header and padding.
    pub bytes_on_disk: usize,
    pub payload: Bytes,
}

/// The result of reading a batch at an offset of a segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum BatchRead {
    Batch(Batch),
    /// A batch with a valid checksum but an unsupported format version.
    UnknownVersion(u16),
    /// No valid batch of this segment.
    Invalid,
}

/// Returns the size on disk of a batch with `payload` bytes of payload.
pub(super) fn size_on_disk(payload: usize) -> usize {
    (HEADER + payload).next_multiple_of(SECTOR)
}

/// Fills in the header of the WAL batch in `bytes`, whose payload starts at offset `HEADER`, and
/// pads the batch to a sector boundary. The header stores the segment's sequence number, the log's
/// random `salt`, the batch's `lsn`, the number of `records` and a checksum.
pub(super) fn seal(bytes: &mut Vec<u8>, segment_seq: u64, salt: u64, lsn: Lsn, records: u32) {
    let payload = bytes.len() - HEADER;
    let len = u32::try_from(payload).expect("a batch is far below 4 GiB");
    bytes[0..4].copy_from_slice(&MAGIC);
    bytes[4..6].copy_from_slice(&BATCH_VERSION.to_le_bytes());
    bytes[6..8].fill(0);
    bytes[8..16].copy_from_slice(&segment_seq.to_le_bytes());
    bytes[16..24].copy_from_slice(&lsn.0.to_le_bytes());
    bytes[24..28].copy_from_slice(&records.to_le_bytes());
    bytes[28..32].copy_from_slice(&len.to_le_bytes());
    bytes[32..CHECKSUM_OFFSET].copy_from_slice(&salt.to_le_bytes());
    let crc = checksum(segment_seq, &bytes[..CHECKSUM_OFFSET], &bytes[HEADER..]);
    bytes[CHECKSUM_OFFSET..HEADER].copy_from_slice(&crc.to_le_bytes());
    bytes.resize(size_on_disk(payload), 0);
}

/// Decodes the batch at `offset` of `segment` and verifies its checksum and version. A batch whose
/// segment number or salt differs from `origin` is reported as invalid.
pub(super) fn read_at(segment: &Bytes, offset: usize, origin: SegmentIdentity) -> BatchRead {
    let rest = segment.get(offset..).unwrap_or_default();
    let Some(header) = header_of(rest, origin) else { return BatchRead::Invalid };
    let segment_seq = origin.segment_seq;
    let len = field_u32(header, 28);
    let start = offset + HEADER;
    let Some(payload) = segment.get(start..start.saturating_add(len as usize)) else {
        return BatchRead::Invalid;
    };
    let crc = checksum(segment_seq, &header[..CHECKSUM_OFFSET], payload);
    if crc != field_u32(header, CHECKSUM_OFFSET) {
        return BatchRead::Invalid;
    }
    let version = u16::from_le_bytes([header[4], header[5]]);
    if version != BATCH_VERSION {
        return BatchRead::UnknownVersion(version);
    }
    BatchRead::Batch(Batch {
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

/// Returns the unpadded size in bytes that the batch header at the start of `bytes` declares,
/// without verifying the checksum. Returns `None` if there is no header with the segment number and
/// salt in `origin`.
pub(super) fn claimed_size(bytes: &[u8], origin: SegmentIdentity) -> Option<usize> {
    header_of(bytes, origin).map(|header| HEADER + field_u32(header, 28) as usize)
}

/// Returns the batch header at the start of `bytes`, or `None` if it is incomplete, lacks the magic
/// number, or has a different segment number or salt than `origin`.
fn header_of(bytes: &[u8], origin: SegmentIdentity) -> Option<&[u8]> {
    let header = bytes.get(..HEADER).filter(|header| header[0..4] == MAGIC)?;
    let matches_segment = field_u64(header, 8) == origin.segment_seq
        && origin.salt.is_none_or(|salt| salt == field_u64(header, 32));
    matches_segment.then_some(header)
}

/// Computes a batch's checksum. Seeding it with the segment number keeps a stale batch in a
/// recycled file from validating as part of the new segment.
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
