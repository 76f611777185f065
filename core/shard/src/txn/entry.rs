//! Entries of a replica set's log: effects, never SQL.
//!
//! ```text
//! version   u8       1
//! tag       u8       1 write · 2 schema · 3 intents · 4 decision · 5 prepare · 6 end · 7 forget · 8 buckets · 9 prepare intents
//! write     timestamp u64, writes
//! schema    catalog version varint, change bytes (the topology's encoding)
//! intents   writes
//! decision  option<timestamp u64>
//! prepare   transaction, anchor's group varint, writes
//! end       option<timestamp u64>, transaction, list<group varint>
//! forget    list<transaction>
//! prepare intents    transaction, anchor's group varint
//! buckets   a [`BucketChange`], tag first
//! writes    count varint, then: table varint, bucket varint, key bytes, row option<bytes>
//! transaction        instance varint, number u64
//! ```
//! `prepare`, `prepare intents`, `end` and `forget` are of transactions over several replica sets, see [`ledger`](super::ledger).
//!
//! A transaction with more rows than one entry should have is several `intents` and a `decision`; entries of others
//! may stand between them. An entry of a later term decides that what its leader did not end never was: that leader
//! is gone, and its decision, if there was one, stands before. Behind a `prepare intents` they wait for their `end`.
//!
//! An empty entry is the one a new leader begins its term with. Applying an entry cannot fail and
//! reads nothing but the state the log built: every replica gets the same.

use basalt_base::codec::{CodecError, CodecResult, Reader, Writer};
use basalt_base::{CatalogVersion, GroupId, Timestamp, TransactionId, Wire};
use basalt_types::RowWrite;
use bytes::Bytes;

use super::ledger::BucketChange;

const VERSION: u8 = 1;

/// One entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ShardEntry {
    /// The writes of one transaction, all visible at `timestamp`.
    Write { timestamp: Timestamp, writes: Vec<RowWrite> },
    /// The schema changes at this place of the log.
    Schema { version: CatalogVersion, change: Bytes },
    /// Some of the writes of a transaction that a later entry decides about.
    Intents { writes: Vec<RowWrite> },
    /// All intents before are visible at `commit`, or never.
    Decision { commit: Option<Timestamp> },
    /// This replica set can commit its part of a transaction; `anchor` decides whether it does.
    Prepare { transaction: TransactionId, anchor: GroupId, writes: Vec<RowWrite> },
    /// What was prepared is visible at `commit`, or never. At the anchor this is the decision, and `others` are the
    /// replica sets that have to be told.
    End { commit: Option<Timestamp>, transaction: TransactionId, others: Vec<GroupId> },
    /// Every replica set has carried out the decisions about these.
    Forget { transactions: Vec<TransactionId> },
    /// Buckets come or leave.
    Buckets(BucketChange),
    /// As [`ShardEntry::Prepare`], where all intents before are what the transaction has written here.
    PrepareIntents { transaction: TransactionId, anchor: GroupId },
}

fn write_header(tag: u8, capacity: usize) -> Writer {
    let mut w = Writer::with_capacity(capacity);
    w.u8(VERSION);
    w.u8(tag);
    w
}

/// Bytes that encoded writes take at most.
fn size_of(writes: &[RowWrite]) -> usize {
    writes.iter().map(|x| x.key.len() + x.row.as_ref().map_or(0, Bytes::len) + 16).sum()
}

impl ShardEntry {
    /// A `Write`, encoded without owning the writes.
    pub fn encode_write(timestamp: Timestamp, writes: &[RowWrite]) -> Bytes {
        let mut w = write_header(1, size_of(writes) + 24);
        w.u64(timestamp.0);
        w.list(writes, |w, write| write.write(w));
        w.into_bytes()
    }

    /// An `Intents`, encoded without owning the writes.
    pub fn encode_intents(writes: &[RowWrite]) -> Bytes {
        let mut w = write_header(3, size_of(writes) + 16);
        w.list(writes, |w, write| write.write(w));
        w.into_bytes()
    }

    /// Whether an encoded entry, or an empty one, is a `Schema`.
    pub fn is_schema(bytes: &[u8]) -> bool {
        bytes.get(1) == Some(&2)
    }

    /// Whether an encoded entry, or an empty one, is a `Buckets`.
    pub fn is_buckets(bytes: &[u8]) -> bool {
        bytes.get(1) == Some(&8)
    }

    /// Whether an encoded entry, or an empty one, is an `Intents`.
    pub fn is_intents(bytes: &[u8]) -> bool {
        bytes.get(1) == Some(&3)
    }

    /// When an encoded entry, or an empty one, makes rows visible, if it does.
    pub fn timestamp(bytes: &[u8]) -> Option<Timestamp> {
        let at = match bytes.get(1..3)? {
            [1, _] => 2,
            [4 | 6, 1] => 3,
            _ => return None,
        };
        let bytes = bytes.get(at..at + 8)?.try_into().ok()?;
        Some(Timestamp(u64::from_le_bytes(bytes)))
    }

    pub fn encode(&self) -> Bytes {
        match self {
            ShardEntry::Write { timestamp, writes } => Self::encode_write(*timestamp, writes),
            ShardEntry::Schema { version, change } => {
                let mut w = write_header(2, change.len() + 16);
                w.varint(version.0);
                w.bytes(change);
                w.into_bytes()
            }
            ShardEntry::Intents { writes } => Self::encode_intents(writes),
            ShardEntry::Decision { commit } => {
                let mut w = write_header(4, 12);
                w.option(*commit, |w, commit| w.u64(commit.0));
                w.into_bytes()
            }
            ShardEntry::Prepare { transaction, anchor, writes } => {
                let mut w = write_header(5, size_of(writes) + 32);
                transaction.write(&mut w);
                anchor.write(&mut w);
                writes.write(&mut w);
                w.into_bytes()
            }
            ShardEntry::End { commit, transaction, others } => {
                let mut w = write_header(6, 32);
                w.option(*commit, |w, commit| w.u64(commit.0));
                transaction.write(&mut w);
                others.write(&mut w);
                w.into_bytes()
            }
            ShardEntry::Forget { transactions } => {
                let mut w = write_header(7, 16 * transactions.len() + 8);
                transactions.write(&mut w);
                w.into_bytes()
            }
            ShardEntry::Buckets(change) => {
                let mut w = write_header(8, 64);
                change.write(&mut w);
                w.into_bytes()
            }
            ShardEntry::PrepareIntents { transaction, anchor } => {
                let mut w = write_header(9, 24);
                transaction.write(&mut w);
                anchor.write(&mut w);
                w.into_bytes()
            }
        }
    }

    pub fn decode(bytes: Bytes) -> CodecResult<ShardEntry> {
        let mut r = Reader::new(bytes, "shard entry");
        let version = r.u8()?;
        if version != VERSION {
            return Err(CodecError::NewerVersion { what: "shard entry", version: version.into() });
        }
        let entry = match r.u8()? {
            1 => {
                let timestamp = Timestamp(r.u64()?);
                ShardEntry::Write { timestamp, writes: Wire::read(&mut r)? }
            }
            2 => ShardEntry::Schema { version: CatalogVersion(r.varint()?), change: r.bytes()? },
            3 => ShardEntry::Intents { writes: Wire::read(&mut r)? },
            4 => {
                let commit = r.option(Reader::u64)?.map(Timestamp);
                ShardEntry::Decision { commit }
            }
            5 => {
                let (transaction, anchor) = Wire::read(&mut r)?;
                ShardEntry::Prepare { transaction, anchor, writes: Wire::read(&mut r)? }
            }
            6 => {
                let commit = r.option(Reader::u64)?.map(Timestamp);
                let (transaction, others) = Wire::read(&mut r)?;
                ShardEntry::End { commit, transaction, others }
            }
            7 => ShardEntry::Forget { transactions: Wire::read(&mut r)? },
            8 => ShardEntry::Buckets(Wire::read(&mut r)?),
            9 => {
                let (transaction, anchor) = Wire::read(&mut r)?;
                ShardEntry::PrepareIntents { transaction, anchor }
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
    fn golden_bytes() {
        let entry = ShardEntry::Write {
            timestamp: Timestamp(0x0102),
            writes: vec![
                RowWrite {
                    table: TableId(16_384),
                    bucket: BucketId(3_000),
                    key: Bytes::from_static(b"k"),
                    row: Some(Bytes::from_static(b"row")),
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
        assert_eq!(hex, "0101020100000000000002808001b817016b0103726f7780800101016c00");
        assert_eq!(ShardEntry::decode(entry.encode()).unwrap(), entry);
        assert_eq!(ShardEntry::timestamp(&entry.encode()), Some(Timestamp(0x0102)));
        let ShardEntry::Write { writes, .. } = entry else { unreachable!() };
        let intents = ShardEntry::Intents { writes };
        let hex: String = intents.encode().iter().map(|b| format!("{b:02x}")).collect();
        assert_eq!(hex, "010302808001b817016b0103726f7780800101016c00");
        assert_eq!(ShardEntry::decode(intents.encode()).unwrap(), intents);
        assert!(ShardEntry::is_intents(&intents.encode()));
        for (commit, bytes) in
            [(None, &[1, 4, 0][..]), (Some(Timestamp(0x0102)), &[1, 4, 1, 2, 1, 0, 0, 0, 0, 0, 0])]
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
                ShardEntry::Prepare { transaction, anchor: GroupId(2), writes: vec![write] },
                "0105030201000000000000020109010 16b00",
            ),
            (
                ShardEntry::End { commit, transaction, others: vec![GroupId(2)] },
                "010601040300000000000003020100000000000001 02",
            ),
            (ShardEntry::Forget { transactions: vec![transaction] }, "010701030201000000000000"),
            (
                ShardEntry::PrepareIntents { transaction, anchor: GroupId(2) },
                "0109030201000000000000 02",
            ),
        ] {
            let hex: String = entry.encode().iter().map(|b| format!("{b:02x}")).collect();
            assert_eq!(hex, expected.replace(' ', ""));
            assert_eq!(ShardEntry::decode(entry.encode()).unwrap(), entry);
        }
        let schema =
            ShardEntry::Schema { version: CatalogVersion(4), change: Bytes::from_static(b"x") };
        assert_eq!(ShardEntry::decode(schema.encode()).unwrap(), schema);
        assert!(ShardEntry::decode(Bytes::from_static(&[2, 1])).is_err());
    }
}
