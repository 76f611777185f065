//! The entries of a replica set's Raft log. They contain row-level effects, never SQL.
//!
//! ```text
//! format    u8       the first byte of every [frame](basalt_base::format)
//! tag       u8       1 write · 2 schema · 3 intents · 4 decision · 5 prepare · 6 end · 7 forget ·
//!                    8 buckets · 9 prepare intents · 20 forwarded · 60 staged intents ·
//!                    210 fill · 211 feed · 212 format, which has no fields
//!                    since format 4: 21 forwarded prepare · 61 deferred writes · 62 steps ·
//!                    63 compressed intents · 213 compressed fill
//!                    since format 5: 22 forwarded end · 23 patched · 218 catalog fence
//! write     timestamp u64, writes, history
//! schema    catalog version varint, change bytes (a `SchemaChange`)
//! intents, staged intents, deferred writes    writes, history
//! decision  option<timestamp u64>
//! prepare   transaction, primary participant varint, option<[`FinalVote`]>, writes, history
//! forwarded prepare    a [`Receipt`], the fields of a `prepare`
//! end       option<timestamp u64>, transaction, list<group varint>, stamp u64
//! forwarded end        the fields of an `end`, a [`Receipt`]
//! steps     until the end of the entry: length u16, a whole `prepare` or `end` entry
//! patched   length u32, a whole `write`, `intents`, `prepare` or forwarded entry, list<[`RowPatch`]>
//! forget    list<transaction>
//! prepare intents    transaction, primary participant varint
//! forwarded timestamp u64, a [`Receipt`], option<writes>, history
//! fill      timestamp u64, transaction, writes
//! compressed fill    timestamp u64, transaction, compressed writes
//! compressed intents compressed writes, history
//! catalog fence      catalog version varint
//! feed      a [`FeedChange`], tag first
//! buckets   a [`BucketChange`], tag first
//! writes    count varint, then: table varint, bucket varint, key bytes, row option<bytes>
//! compressed writes  size varint, the writes without their count as bytes in the LZ4 block format
//! history   a [`WriteHistory`], or nothing if it is empty
//! transaction        instance varint, number u64
//! ```
//! `prepare`, `prepare intents`, `end` and `forget` implement two-phase commit: see
//! [`Ledger`](super::Ledger).
//!
//! A transaction that is too large for one entry is logged as several `intents` entries and a
//! `decision`, possibly interleaved with entries of other transactions. An entry of a later term
//! implicitly aborts undecided intents, because their leader is gone and any decision of its own
//! would precede that entry. After a `prepare intents`, the intents wait for their `end` instead.
//!
//! An empty entry is the no-op that starts a leader's term. Applying an entry cannot fail and
//! depends only on state built from the log, so all replicas reach the same state.

use basalt_base::codec::{CodecResult, Reader, Writer};
use basalt_base::format::{self, FormatVersion};
use basalt_base::{CatalogVersion, GroupId, Timestamp, TransactionId, Wire};
use basalt_types::RowWrite;
use basalt_types::write_block::WriteBlock;
use bytes::Bytes;

use super::ledger::{BucketChange, FinalVote};
use super::receipts::Receipt;
use super::row_patch::RowPatch;
use crate::feed::{FeedChange, WriteHistory};

const FORWARDED: u8 = 20;
const FORWARDED_PREPARE: u8 = 21;
const FORWARDED_END: u8 = 22;
const PATCHED: u8 = 23;
const STAGED_INTENTS: u8 = 60;
const DEFERRED_WRITES: u8 = 61;
const STEPS: u8 = 62;
const COMPRESSED_INTENTS: u8 = 63;
const FILL: u8 = 210;
const FEED: u8 = 211;
const FORMAT: u8 = 212;
const COMPRESSED_FILL: u8 = 213;
const CATALOG_FENCE: u8 = 218;

/// The first format with [`ShardEntry::DeferredWrites`].
pub const DEFERRED_WRITES_SINCE: FormatVersion = FormatVersion(4);
/// The first format in which a [`ShardEntry::Fill`] or [`ShardEntry::Intents`] can be compressed.
pub const COMPRESSION_SINCE: FormatVersion = FormatVersion(4);
/// The first format with [`ShardEntry::Steps`].
pub const STEPS_SINCE: FormatVersion = FormatVersion(4);
/// The first format in which a [`ShardEntry::Prepare`] can have a receipt.
pub const PREPARE_RECEIPTS_SINCE: FormatVersion = FormatVersion(4);
/// The first format in which a [`ShardEntry::End`] can have a receipt.
pub const END_RECEIPTS_SINCE: FormatVersion = FormatVersion(5);
/// The first format with [`ShardEntry::CatalogFence`].
pub const CATALOG_FENCE_SINCE: FormatVersion = FormatVersion(5);
/// The first format with [`ShardEntry::Patched`].
pub const PATCHES_SINCE: FormatVersion = FormatVersion(5);
/// The size of the format, the tag and the length that precede the entry in a `Patched` entry.
const PATCHED_HEADER_BYTES: usize = 6;
/// The highest ratio by which LZ4 can compress.
const LZ4_RATIO_MAX: usize = 255;
/// The size in bytes up to which a [`Compressor`] keeps its buffer.
const KEPT_BUFFER_BYTES_MAX: usize = 512 << 10;

/// An entry of a replica set's Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShardEntry {
    /// The writes of one transaction, committed atomically at `timestamp`.
    Write {
        timestamp: Timestamp,
        writes: Vec<RowWrite>,
        history: WriteHistory,
    },
    /// A schema change, which takes effect at this log position.
    Schema {
        version: CatalogVersion,
        change: Bytes,
    },
    /// A batch of a large transaction's writes, which a later entry commits or aborts.
    Intents {
        writes: Vec<RowWrite>,
        history: WriteHistory,
        /// Whether the encoding of `writes` is compressed, as in a `Fill`.
        is_compressed: bool,
    },
    /// Like `Intents`, for rows of cold tables that replicas may flush before the decision.
    StagedIntents {
        writes: Vec<RowWrite>,
        history: WriteHistory,
    },
    /// Like `Intents`, for rows of tables in memory that replicas keep on disk until the decision.
    DeferredWrites {
        writes: Vec<RowWrite>,
        history: WriteHistory,
    },
    /// Commits all preceding intents at the timestamp `commit`, or aborts them if it is `None`.
    Decision {
        commit: Option<Timestamp>,
    },
    /// Prepares this replica set's writes of a distributed transaction. `primary` decides the
    /// outcome.
    Prepare {
        transaction: TransactionId,
        primary: GroupId,
        final_vote: Option<FinalVote>,
        /// The results of the statements that have arrived in the same request, if any.
        receipt: Option<Receipt>,
        writes: Vec<RowWrite>,
        history: WriteHistory,
    },
    /// Commits a prepared transaction at the timestamp `commit`, or aborts it if that is `None`. On
    /// the primary participant this is the decision. `others` are the participants to notify, and
    /// `stamp` is the transaction's [stamp](crate::feed), or 0 after an abort.
    End {
        commit: Option<Timestamp>,
        transaction: TransactionId,
        others: Vec<GroupId>,
        stamp: Timestamp,
        /// The result of the delegated statement that this decision commits, if any.
        receipt: Option<Receipt>,
    },
    /// Consecutive `Prepare` and `End` entries, which take effect in this order at one log index.
    Steps(Vec<ShardEntry>),
    /// An `entry` with [writes](ShardEntry::patchable_writes) whose rows omit unchanged values.
    Patched {
        entry: Box<ShardEntry>,
        patches: Vec<RowPatch>,
    },
    /// Deletes the decision records of transactions that all participants have completed.
    Forget {
        transactions: Vec<TransactionId>,
    },
    /// A step of a bucket migration.
    Buckets(BucketChange),
    /// Prepares a distributed transaction whose writes on this replica set are the preceding
    /// intents. The participant `primary` decides the outcome.
    PrepareIntents {
        transaction: TransactionId,
        primary: GroupId,
    },
    /// Commits a write that another instance forwarded: `writes`, or all preceding intents if that
    /// is `None`.
    Forwarded {
        timestamp: Timestamp,
        receipt: Receipt,
        writes: Option<Vec<RowWrite>>,
        history: WriteHistory,
    },
    /// Writes to storage that is private to the uncommitted schema changes of `transaction`.
    Fill {
        timestamp: Timestamp,
        transaction: TransactionId,
        writes: WriteBlock,
        /// Whether the encoding is compressed. That costs less than it saves in writing the WAL
        /// and in sending the entry, and makes a snapshot during a load less likely.
        is_compressed: bool,
    },
    Feed(FeedChange),
    /// Switches the replica set to a newer format, which is that of the entry itself.
    Format(FormatVersion),
    /// Raises [`ShardReplica::catalog_fence`](crate::ShardReplica::catalog_fence).
    CatalogFence(CatalogVersion),
}

fn write_header(tag: u8, capacity: usize) -> Writer {
    let mut w = format::begin_base_format(capacity);
    w.u8(tag);
    w
}

/// Returns the buffer size in bytes to reserve for encoding `writes`.
fn encoded_capacity(writes: &[RowWrite]) -> usize {
    writes.iter().map(|x| x.key.len() + x.row_len() + 16).sum()
}

/// Returns the entry in `w`, which ends with `history`.
fn with_history(mut w: Writer, history: &WriteHistory) -> Bytes {
    if !history.is_empty() {
        history.write(&mut w);
    }
    w.into_bytes()
}

fn read_history(r: &mut Reader) -> CodecResult<WriteHistory> {
    if r.remaining() == 0 {
        return Ok(WriteHistory::default());
    }
    let history = WriteHistory::read(r)?;
    if history.is_empty() { r.unknown_tag(0_u8) } else { Ok(history) }
}

fn read_prepare(r: &mut Reader, receipt: Option<Receipt>) -> CodecResult<ShardEntry> {
    let (transaction, primary) = Wire::read(r)?;
    let (final_vote, writes, history) = (Wire::read(r)?, Wire::read(r)?, read_history(r)?);
    Ok(ShardEntry::Prepare { transaction, primary, final_vote, receipt, writes, history })
}

fn read_end(r: &mut Reader, has_receipt: bool) -> CodecResult<ShardEntry> {
    let commit = r.option(Reader::u64)?.map(Timestamp);
    let (transaction, others) = Wire::read(r)?;
    let stamp = Wire::read(r)?;
    let receipt = if has_receipt { Some(Receipt::read(r)?) } else { None };
    Ok(ShardEntry::End { commit, transaction, others, stamp, receipt })
}

/// An encoder of compressed entries. LZ4 needs a zeroed buffer of the input's size, and allocating
/// one for each entry can cost as much as the compression.
#[derive(Debug, Default)]
pub struct Compressor {
    buffer: Vec<u8>,
}

impl Compressor {
    /// Encodes a compressed `Fill` entry.
    pub fn encode_fill(
        &mut self,
        timestamp: Timestamp,
        transaction: TransactionId,
        writes: &WriteBlock,
    ) -> Bytes {
        let mut w = format::begin_format(COMPRESSION_SINCE);
        w.u8(COMPRESSED_FILL);
        timestamp.write(&mut w);
        transaction.write(&mut w);
        self.write(&mut w, writes);
        w.into_bytes()
    }

    /// Encodes a compressed `Intents` entry.
    pub fn encode_intents(&mut self, writes: &WriteBlock, history: &WriteHistory) -> Bytes {
        let mut w = format::begin_format(COMPRESSION_SINCE);
        w.u8(COMPRESSED_INTENTS);
        self.write(&mut w, writes);
        with_history(w, history)
    }

    fn write(&mut self, w: &mut Writer, writes: &WriteBlock) {
        let needed = lz4_flex::block::get_maximum_output_size(writes.size());
        if self.buffer.len() < needed {
            self.buffer = vec![0; needed + needed / 8];
        }
        let size = lz4_flex::block::compress_into(writes.as_bytes(), &mut self.buffer);
        w.varint(writes.size() as u64);
        w.bytes(&self.buffer[..size.expect("the buffer has the largest size of the output")]);
        if self.buffer.len() > KEPT_BUFFER_BYTES_MAX {
            self.buffer = Vec::new();
        }
    }
}

fn read_compressed(r: &mut Reader) -> CodecResult<WriteBlock> {
    let (size, compressed): (usize, Bytes) = (r.varint_as()?, r.bytes()?);
    if size / LZ4_RATIO_MAX > compressed.len() {
        return r.invalid("compressed writes are too short");
    }
    let bytes = lz4_flex::block::decompress(&compressed, size).ok();
    let bytes = bytes.filter(|bytes| bytes.len() == size);
    match bytes.and_then(|bytes| WriteBlock::from_bytes(bytes.into())) {
        Some(writes) => Ok(writes),
        None => r.invalid("invalid compressed writes"),
    }
}

/// Removes and returns the first step of `rest`, which are the fields of a `Steps` entry. Returns
/// `None` if no whole step is left.
fn next_step<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, after) = rest.split_first_chunk()?;
    let (step, after) = after.split_at_checked(u16::from_le_bytes(*length).into())?;
    *rest = after;
    Some(step)
}

/// Returns the encoded steps of the encoded `Steps` entry.
fn encoded_steps(entry: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = &entry[2..];
    std::iter::from_fn(move || next_step(&mut rest))
}

fn push_step(entry: &mut Vec<u8>, step: &[u8]) {
    entry.extend(u16::try_from(step.len()).expect("a step is small").to_le_bytes());
    entry.extend_from_slice(step);
}

fn read_steps(r: &mut Reader) -> CodecResult<Vec<ShardEntry>> {
    let (fields, mut steps) = (r.raw(r.remaining())?, Vec::new());
    let mut rest = &fields[..];
    while !rest.is_empty() {
        // Check the tag first, so that a malformed entry cannot nest without bound.
        let Some(step @ [_, 5 | 6, ..]) = next_step(&mut rest) else {
            return r.invalid("invalid step of two-phase commit");
        };
        steps.push(ShardEntry::decode(fields.slice_ref(step))?);
    }
    Ok(steps)
}

fn read_patched(r: &mut Reader) -> CodecResult<ShardEntry> {
    let length = r.u32()?;
    let bytes = r.raw(length as usize)?;
    // Check the tag first, so that a malformed entry cannot nest without bound.
    if bytes.get(1) == Some(&PATCHED) {
        return r.invalid("nested patched entry");
    }
    let (mut entry, patches) = (ShardEntry::decode(bytes)?, r.list(RowPatch::read)?);
    let count = entry.patchable_writes().map_or(0, |writes| writes.len());
    if patches.is_empty() || patches.iter().any(|patch| patch.position >= count) {
        return r.invalid("patch without a write");
    }
    Ok(ShardEntry::Patched { entry: Box::new(entry), patches })
}

/// Returns the bytes from the start of the entry that an encoded `Patched` entry contains, and any
/// other entry as it is.
fn skip_patched_header(bytes: &[u8]) -> &[u8] {
    if bytes.get(1) == Some(&PATCHED) {
        bytes.get(PATCHED_HEADER_BYTES..).unwrap_or_default()
    } else {
        bytes
    }
}

impl ShardEntry {
    /// Encodes a `Patched` entry from the encoded `entry` that it contains.
    pub fn encode_patched(entry: &[u8], patches: &[RowPatch]) -> Bytes {
        let mut w = format::begin_format(PATCHES_SINCE);
        w.u8(PATCHED);
        w.u32(u32::try_from(entry.len()).expect("an entry is smaller than 4 GB"));
        assert_eq!(w.len(), PATCHED_HEADER_BYTES);
        w.raw(entry);
        w.list(patches, |w, patch| patch.write(w));
        w.into_bytes()
    }

    /// Returns the writes of an entry that a `Patched` entry can contain.
    pub fn patchable_writes(&mut self) -> Option<&mut Vec<RowWrite>> {
        match self {
            ShardEntry::Write { writes, .. }
            | ShardEntry::Forwarded { writes: Some(writes), .. }
            | ShardEntry::Intents { writes, is_compressed: false, .. }
            | ShardEntry::Prepare { writes, .. } => Some(writes),
            _ => None,
        }
    }

    /// Returns a `Steps` entry with the steps of the encoded `entry`, followed by the encoded
    /// `step`. `entry` may itself be a single step. Each step must be shorter than 65,536 bytes.
    pub fn append_step(entry: &[u8], step: &[u8]) -> Bytes {
        let mut joined = Vec::with_capacity(entry.len() + step.len() + 6);
        if entry[1] == STEPS {
            joined.extend_from_slice(entry);
        } else {
            joined.extend([STEPS_SINCE.0, STEPS]);
            push_step(&mut joined, entry);
        }
        push_step(&mut joined, step);
        joined.into()
    }

    /// Returns the steps of a `Steps` entry, the entry with incomplete rows in a `Patched` entry,
    /// and any other entry as it is.
    pub fn flatten(self) -> Vec<ShardEntry> {
        match self {
            ShardEntry::Steps(steps) => steps,
            ShardEntry::Patched { entry, .. } => vec![*entry],
            entry => vec![entry],
        }
    }

    /// Encodes a `Write` entry from borrowed writes.
    pub fn encode_write(
        timestamp: Timestamp,
        writes: &[RowWrite],
        history: &WriteHistory,
    ) -> Bytes {
        let mut w = write_header(1, encoded_capacity(writes) + history.bytes() + 24);
        w.u64(timestamp.0);
        w.list(writes, |w, write| write.write(w));
        with_history(w, history)
    }

    /// Encodes a `Forwarded` entry from borrowed writes.
    pub fn encode_forwarded(
        timestamp: Timestamp,
        receipt: &Receipt,
        writes: Option<&[RowWrite]>,
        history: &WriteHistory,
    ) -> Bytes {
        let capacity = writes.map_or(0, encoded_capacity) + receipt.response.len() + 64;
        let mut w = write_header(FORWARDED, capacity);
        w.u64(timestamp.0);
        receipt.write(&mut w);
        w.option(writes, |w, writes| w.list(writes, |w, write| write.write(w)));
        with_history(w, history)
    }

    /// Returns the receipt of an encoded entry, if it has one.
    pub fn receipt(bytes: &Bytes) -> Option<Receipt> {
        let entry = skip_patched_header(bytes);
        if !matches!(entry.get(1), Some(&(FORWARDED | FORWARDED_PREPARE | FORWARDED_END))) {
            return None;
        }
        let mut r = format::open(bytes.slice_ref(entry), "shard entry").ok()?;
        match r.u8().ok()? {
            FORWARDED => _ = r.u64().ok()?,
            FORWARDED_END => _ = read_end(&mut r, false).ok()?,
            _ => {}
        }
        Receipt::read(&mut r).ok()
    }

    /// Encodes a `StagedIntents` entry from borrowed writes.
    pub fn encode_staged_intents(writes: &[RowWrite], history: &WriteHistory) -> Bytes {
        let mut w = write_header(STAGED_INTENTS, encoded_capacity(writes) + history.bytes() + 16);
        w.list(writes, |w, write| write.write(w));
        with_history(w, history)
    }

    /// Encodes a `DeferredWrites` entry from borrowed writes.
    pub fn encode_deferred_writes(writes: &[RowWrite], history: &WriteHistory) -> Bytes {
        let buffer = Vec::with_capacity(encoded_capacity(writes) + history.bytes() + 16);
        let is_first_pass = std::cell::Cell::new(true);
        let write = |w: &mut Writer| {
            w.require(DEFERRED_WRITES_SINCE);
            // The frame starts over in that format, so the first pass need not encode the writes.
            if is_first_pass.replace(false) {
                return;
            }
            w.u8(DEFERRED_WRITES);
            w.list(writes, |w, write| write.write(w));
            if !history.is_empty() {
                history.write(w);
            }
        };
        format::append_frame(buffer, write).into()
    }

    /// Returns whether an encoded entry, which may be empty, is a `DeferredWrites` entry.
    pub fn is_deferred_writes(bytes: &[u8]) -> bool {
        bytes.get(1) == Some(&DEFERRED_WRITES)
    }

    /// Encodes an `Intents` entry from borrowed writes.
    pub fn encode_intents(writes: &[RowWrite], history: &WriteHistory) -> Bytes {
        let mut w = write_header(3, encoded_capacity(writes) + history.bytes() + 16);
        w.list(writes, |w, write| write.write(w));
        with_history(w, history)
    }

    /// Returns whether an encoded entry, which may be empty, is a `Schema` entry.
    pub fn is_schema(bytes: &[u8]) -> bool {
        bytes.get(1) == Some(&2)
    }

    /// Returns whether an encoded entry, which may be empty, is a `Buckets` entry.
    pub fn is_buckets(bytes: &[u8]) -> bool {
        bytes.get(1) == Some(&8)
    }

    /// Returns whether an encoded entry, which may be empty, is a `Feed` entry.
    pub fn is_feed(bytes: &[u8]) -> bool {
        bytes.get(1) == Some(&FEED)
    }

    /// Returns whether applying an encoded entry, which may be empty, can add row versions.
    pub fn adds_rows(bytes: &[u8]) -> bool {
        let bytes = skip_patched_header(bytes);
        let is_commit = matches!(bytes.get(1..3), Some([6, 1]));
        let is_fill = matches!(bytes.get(1), Some(&(FILL | COMPRESSED_FILL)));
        is_commit
            || is_fill
            || bytes.get(1) == Some(&STEPS) && encoded_steps(bytes).any(Self::adds_rows)
            || Self::is_intents(bytes)
            || matches!(bytes.get(1), Some(&(1 | 8 | FORWARDED)))
    }

    /// Returns whether an encoded entry, which may be empty, has intents.
    pub fn is_intents(bytes: &[u8]) -> bool {
        matches!(
            skip_patched_header(bytes).get(1),
            Some(&(3 | STAGED_INTENTS | COMPRESSED_INTENTS))
        )
    }

    /// Returns the last commit timestamp of an encoded entry, or `None` if it commits no writes.
    pub fn timestamp(bytes: &[u8]) -> Option<Timestamp> {
        let bytes = skip_patched_header(bytes);
        let at = match bytes.get(1..3)? {
            [1 | FORWARDED | FILL | COMPRESSED_FILL, _] => 2,
            [4 | 6 | FORWARDED_END, 1] => 3,
            [STEPS, _] => return encoded_steps(bytes).filter_map(Self::timestamp).last(),
            _ => return None,
        };
        let bytes = bytes.get(at..at + 8)?.try_into().ok()?;
        Some(Timestamp(u64::from_le_bytes(bytes)))
    }

    pub fn encode(&self) -> Bytes {
        match self {
            ShardEntry::Write { timestamp, writes, history } => {
                Self::encode_write(*timestamp, writes, history)
            }
            ShardEntry::Forwarded { timestamp, receipt, writes, history } => {
                Self::encode_forwarded(*timestamp, receipt, writes.as_deref(), history)
            }
            ShardEntry::Schema { version, change } => {
                let mut w = write_header(2, change.len() + 16);
                w.varint(version.0);
                w.bytes(change);
                w.into_bytes()
            }
            ShardEntry::Intents { writes, history, is_compressed: false } => {
                Self::encode_intents(writes, history)
            }
            ShardEntry::Intents { writes, history, is_compressed: true } => {
                Compressor::default().encode_intents(&WriteBlock::of(writes), history)
            }
            ShardEntry::StagedIntents { writes, history } => {
                Self::encode_staged_intents(writes, history)
            }
            ShardEntry::DeferredWrites { writes, history } => {
                Self::encode_deferred_writes(writes, history)
            }
            ShardEntry::Decision { commit } => {
                let mut w = write_header(4, 12);
                w.option(*commit, |w, commit| w.u64(commit.0));
                w.into_bytes()
            }
            ShardEntry::Prepare { transaction, primary, final_vote, receipt, writes, history } => {
                let mut w = match (final_vote, receipt) {
                    (Some(vote), _) if !vote.shared_locks.is_empty() => {
                        format::begin_format(super::ledger::SHARED_LOCKS_SINCE)
                    }
                    (_, Some(_)) => format::begin_format(PREPARE_RECEIPTS_SINCE),
                    (_, None) => format::begin_base_format(encoded_capacity(writes) + 64),
                };
                w.u8(if receipt.is_some() { FORWARDED_PREPARE } else { 5 });
                if let Some(receipt) = receipt {
                    receipt.write(&mut w);
                }
                transaction.write(&mut w);
                primary.write(&mut w);
                final_vote.write(&mut w);
                writes.write(&mut w);
                with_history(w, history)
            }
            ShardEntry::Fill { timestamp, transaction, writes, is_compressed: true } => {
                Compressor::default().encode_fill(*timestamp, *transaction, writes)
            }
            ShardEntry::Fill { timestamp, transaction, writes, is_compressed: false } => {
                let mut w = write_header(FILL, writes.size() + 48);
                timestamp.write(&mut w);
                transaction.write(&mut w);
                writes.write(&mut w);
                w.into_bytes()
            }
            ShardEntry::Format(version) => format::frame(|w| {
                w.require(*version);
                w.u8(FORMAT);
            }),
            ShardEntry::CatalogFence(version) => format::frame(|w| {
                w.require(CATALOG_FENCE_SINCE);
                w.u8(CATALOG_FENCE);
                version.write(w);
            }),
            ShardEntry::Feed(change) => {
                let mut w = write_header(FEED, 24);
                change.write(&mut w);
                w.into_bytes()
            }
            ShardEntry::End { commit, transaction, others, stamp, receipt } => {
                let mut w = match receipt {
                    None => write_header(6, 40),
                    Some(_) => {
                        let mut w = format::begin_format(END_RECEIPTS_SINCE);
                        w.u8(FORWARDED_END);
                        w
                    }
                };
                w.option(*commit, |w, commit| w.u64(commit.0));
                transaction.write(&mut w);
                others.write(&mut w);
                stamp.write(&mut w);
                if let Some(receipt) = receipt {
                    receipt.write(&mut w);
                }
                w.into_bytes()
            }
            ShardEntry::Steps(steps) => {
                let mut entry = vec![STEPS_SINCE.0, STEPS];
                for step in steps {
                    push_step(&mut entry, &step.encode());
                }
                entry.into()
            }
            ShardEntry::Patched { entry, patches } => {
                Self::encode_patched(&entry.encode(), patches)
            }
            ShardEntry::Forget { transactions } => {
                let mut w = write_header(7, 16 * transactions.len() + 8);
                transactions.write(&mut w);
                w.into_bytes()
            }
            ShardEntry::Buckets(change) => format::frame(|w| {
                w.u8(8);
                change.write(w);
            }),
            ShardEntry::PrepareIntents { transaction, primary } => {
                let mut w = write_header(9, 24);
                transaction.write(&mut w);
                primary.write(&mut w);
                w.into_bytes()
            }
        }
    }

    pub fn decode(bytes: Bytes) -> CodecResult<ShardEntry> {
        let mut r = format::open(bytes, "shard entry")?;
        let entry = match r.u8()? {
            1 => {
                let timestamp = Timestamp(r.u64()?);
                ShardEntry::Write {
                    timestamp,
                    writes: Wire::read(&mut r)?,
                    history: read_history(&mut r)?,
                }
            }
            2 => ShardEntry::Schema { version: CatalogVersion(r.varint()?), change: r.bytes()? },
            3 => {
                let (writes, history) = (Wire::read(&mut r)?, read_history(&mut r)?);
                ShardEntry::Intents { writes, history, is_compressed: false }
            }
            COMPRESSED_INTENTS if r.format() >= COMPRESSION_SINCE => {
                let writes = read_compressed(&mut r)?.to_row_writes();
                ShardEntry::Intents { writes, history: read_history(&mut r)?, is_compressed: true }
            }
            STAGED_INTENTS => ShardEntry::StagedIntents {
                writes: Wire::read(&mut r)?,
                history: read_history(&mut r)?,
            },
            DEFERRED_WRITES if r.format() >= DEFERRED_WRITES_SINCE => ShardEntry::DeferredWrites {
                writes: Wire::read(&mut r)?,
                history: read_history(&mut r)?,
            },
            4 => {
                let commit = r.option(Reader::u64)?.map(Timestamp);
                ShardEntry::Decision { commit }
            }
            5 => read_prepare(&mut r, None)?,
            FORWARDED_PREPARE if r.format() >= PREPARE_RECEIPTS_SINCE => {
                let receipt = Receipt::read(&mut r)?;
                read_prepare(&mut r, Some(receipt))?
            }
            6 => read_end(&mut r, false)?,
            FORWARDED_END if r.format() >= END_RECEIPTS_SINCE => read_end(&mut r, true)?,
            PATCHED if r.format() >= PATCHES_SINCE => read_patched(&mut r)?,
            STEPS if r.format() >= STEPS_SINCE => ShardEntry::Steps(read_steps(&mut r)?),
            FILL => {
                let (timestamp, transaction) = Wire::read(&mut r)?;
                let writes = Wire::read(&mut r)?;
                ShardEntry::Fill { timestamp, transaction, writes, is_compressed: false }
            }
            COMPRESSED_FILL if r.format() >= COMPRESSION_SINCE => {
                let (timestamp, transaction) = Wire::read(&mut r)?;
                let writes = read_compressed(&mut r)?;
                ShardEntry::Fill { timestamp, transaction, writes, is_compressed: true }
            }
            CATALOG_FENCE if r.format() >= CATALOG_FENCE_SINCE => {
                ShardEntry::CatalogFence(Wire::read(&mut r)?)
            }
            FEED => ShardEntry::Feed(Wire::read(&mut r)?),
            FORMAT if r.format() > FormatVersion::BASE => ShardEntry::Format(r.format()),
            7 => ShardEntry::Forget { transactions: Wire::read(&mut r)? },
            8 => ShardEntry::Buckets(Wire::read(&mut r)?),
            9 => {
                let (transaction, primary) = Wire::read(&mut r)?;
                ShardEntry::PrepareIntents { transaction, primary }
            }
            FORWARDED => {
                let timestamp = Timestamp(r.u64()?);
                let (receipt, writes) = Wire::read(&mut r)?;
                ShardEntry::Forwarded { timestamp, receipt, writes, history: read_history(&mut r)? }
            }
            tag => return r.unknown_tag(tag),
        };
        r.finish()?;
        Ok(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use basalt_base::{BucketId, InstanceId, TableId};

    #[test]
    fn compressed_fill_is_shorter_and_rejects_a_wrong_size() {
        let write = |key: u8| RowWrite {
            table: TableId(9),
            bucket: BucketId(1),
            key: vec![key].into(),
            row: Some(vec![b' '; 100].into()),
        };
        let writes = WriteBlock::of(&Vec::from_iter((0..100).map(write)));
        let transaction = TransactionId { instance: InstanceId(3), number: 7 };
        let (size, timestamp) = (writes.size(), Timestamp(5));
        let entry = ShardEntry::Fill { timestamp, transaction, writes, is_compressed: true };
        let bytes = entry.encode();
        assert!(bytes.starts_with(&[4, 213]) && bytes.len() < size / 5, "{bytes:?}");
        assert!(ShardEntry::adds_rows(&bytes));
        assert_eq!(ShardEntry::timestamp(&bytes), Some(timestamp));
        assert_eq!(ShardEntry::decode(bytes.clone()).unwrap(), entry);
        // The size follows the header, the timestamp and the transaction.
        for (at, change) in [(0, 7), (19, 1), (20, 1)] {
            let mut damaged = bytes.to_vec();
            damaged[at] ^= change;
            assert!(ShardEntry::decode(damaged.into()).is_err(), "byte {at}");
        }
    }

    #[test]
    fn compressed_intents_are_shorter_and_need_format_4() {
        let write = |key: u8| RowWrite {
            table: TableId(9),
            bucket: BucketId(1),
            key: vec![key].into(),
            row: (key != 7).then(|| vec![b' '; 100].into()),
        };
        let (writes, history) = ((0..100).map(write).collect(), WriteHistory::default());
        let entry = ShardEntry::Intents { writes, history, is_compressed: true };
        let bytes = entry.encode();
        assert!(bytes.starts_with(&[4, 63]) && bytes.len() < 2_000, "{bytes:?}");
        assert!(ShardEntry::is_intents(&bytes) && ShardEntry::adds_rows(&bytes));
        assert_eq!(ShardEntry::decode(bytes.clone()).unwrap(), entry);
        assert!(ShardEntry::decode([&[3], &bytes[1..]].concat().into()).is_err());
    }

    #[test]
    fn golden_bytes() {
        let entry = ShardEntry::Write {
            timestamp: Timestamp(0x0102),
            history: WriteHistory::default(),
            writes: vec![
                RowWrite {
                    table: TableId(16_384),
                    bucket: BucketId(3_000),
                    key: Bytes::from_static(b"k"),
                    row: Some(Bytes::from_static(b"row").into()),
                },
                RowWrite {
                    table: TableId(16_384),
                    bucket: BucketId(1),
                    key: Bytes::from_static(b"l"),
                    row: None,
                },
            ],
        };
        let hex: String = entry.encode().iter().map(|b| format!("{b:02x}")).collect();
        assert_eq!(hex, "0201020100000000000002808001b817016b0103726f7780800101016c00");
        assert_eq!(ShardEntry::decode(entry.encode()).unwrap(), entry);
        assert_eq!(ShardEntry::timestamp(&entry.encode()), Some(Timestamp(0x0102)));
        let ShardEntry::Write { writes, history, .. } = entry else { unreachable!() };
        let staged = ShardEntry::StagedIntents { writes: writes.clone(), history: history.clone() };
        let deferred =
            ShardEntry::DeferredWrites { writes: writes.clone(), history: history.clone() };
        let intents = ShardEntry::Intents { writes, history, is_compressed: false };
        assert_eq!(deferred.encode(), [&[4, 61], &intents.encode()[2..]].concat());
        assert_eq!(ShardEntry::decode(deferred.encode()).unwrap(), deferred);
        assert_eq!(staged.encode(), [&[2, 60], &intents.encode()[2..]].concat());
        assert_eq!(ShardEntry::decode(staged.encode()).unwrap(), staged);
        let hex: String = intents.encode().iter().map(|b| format!("{b:02x}")).collect();
        assert_eq!(hex, "020302808001b817016b0103726f7780800101016c00");
        assert_eq!(ShardEntry::decode(intents.encode()).unwrap(), intents);
        assert!(ShardEntry::is_intents(&intents.encode()));
        for (commit, bytes) in
            [(None, &[2, 4, 0][..]), (Some(Timestamp(0x0102)), &[2, 4, 1, 2, 1, 0, 0, 0, 0, 0, 0])]
        {
            let decision = ShardEntry::Decision { commit };
            assert_eq!(decision.encode(), bytes);
            assert_eq!(ShardEntry::decode(decision.encode()).unwrap(), decision);
            assert_eq!(ShardEntry::timestamp(bytes), commit);
        }
        let transaction = TransactionId { instance: InstanceId(3), number: 0x0102 };
        let write = RowWrite {
            table: TableId(9),
            bucket: BucketId(1),
            key: Bytes::from_static(b"k"),
            row: None,
        };
        let commit = Some(Timestamp(0x0304));
        for (entry, expected) in [
            (
                ShardEntry::Prepare {
                    transaction,
                    primary: GroupId(2),
                    final_vote: None,
                    receipt: None,
                    writes: vec![write],
                    history: WriteHistory::default(),
                },
                "020503020100000000000002 00 0109010 16b00",
            ),
            (
                ShardEntry::End {
                    receipt: None,
                    commit,
                    transaction,
                    others: vec![GroupId(2)],
                    stamp: Timestamp(5),
                },
                "020601040300000000000003020100000000000001 02 0500000000000000",
            ),
            (
                ShardEntry::Fill {
                    timestamp: Timestamp(5),
                    transaction,
                    writes: WriteBlock::default(),
                    is_compressed: false,
                },
                "02d2 0500000000000000 030201000000000000 00",
            ),
            (ShardEntry::Feed(FeedChange::Tick(Timestamp(5))), "02d3 00 0500000000000000"),
            (ShardEntry::Forget { transactions: vec![transaction] }, "020701030201000000000000"),
            (
                ShardEntry::PrepareIntents { transaction, primary: GroupId(2) },
                "0209030201000000000000 02",
            ),
        ] {
            let hex: String = entry.encode().iter().map(|b| format!("{b:02x}")).collect();
            assert_eq!(hex, expected.replace(' ', ""));
            assert_eq!(ShardEntry::decode(entry.encode()).unwrap(), entry);
        }
        let schema =
            ShardEntry::Schema { version: CatalogVersion(4), change: Bytes::from_static(b"x") };
        assert_eq!(ShardEntry::decode(schema.encode()).unwrap(), schema);
        let switch = ShardEntry::Format(FormatVersion(3));
        assert_eq!(switch.encode(), [3, 212][..]);
        assert_eq!(ShardEntry::decode(switch.encode()).unwrap(), switch);
        let unknown = FormatVersion::NEWEST_READABLE.0 + 1;
        assert!(ShardEntry::decode(Bytes::from(vec![unknown, 212])).is_err());
    }
}
