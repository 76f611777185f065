//! Filling a store from a snapshot's chunks.

use std::collections::VecDeque;

use basalt_base::codec::Reader;
use basalt_base::{BucketId, LogIndex, TableId, Wire};
use basalt_types::RowWrite;
use bytes::Bytes;

use super::chunk::{Kind, open, read_row};
use super::{SnapshotDamage, SnapshotMeta};
use crate::key::Key;
use crate::store::Store;
use crate::version::{AsOf, VersionRef};

/// A snapshot being loaded: the meta chunk first, then the others in order.
#[derive(Debug)]
pub struct SnapshotLoad {
    meta: SnapshotMeta,
    next: u64,
    rows: u64,
    /// Where the last row belongs.
    last: Option<(TableId, BucketId, Key)>,
    /// What comes on top of the rows, a chunk each.
    intents: VecDeque<Vec<(LogIndex, RowWrite)>>,
}

/// A row's key, and its version.
fn version((as_of, write): &(AsOf, RowWrite)) -> (&[u8], VersionRef<'_>) {
    let AsOf { ts, log_index } = *as_of;
    (&write.key, VersionRef { ts, log_index, row: write.row.as_deref() })
}

impl SnapshotLoad {
    /// Takes the meta chunk.
    pub fn start(chunk: &Bytes) -> Result<SnapshotLoad, SnapshotDamage> {
        let (meta, intents) = (SnapshotMeta::from_chunk(chunk)?, VecDeque::new());
        Ok(SnapshotLoad { meta, next: 1, rows: 0, last: None, intents })
    }

    pub fn meta(&self) -> &SnapshotMeta {
        &self.meta
    }

    /// Rows loaded so far.
    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// Adds the next chunk's rows to `store`, which must have the tables and nothing applied. After an
    /// error the store is useless.
    pub fn chunk(&mut self, store: &mut Store, chunk: &Bytes) -> Result<(), SnapshotDamage> {
        let (header, payload) = open(chunk)?;
        if header.kind == Kind::Meta || header.number != self.next {
            return Err(SnapshotDamage::Corrupt(format!(
                "chunk {} where {} should be",
                header.number, self.next
            )));
        }
        self.next += 1;
        if header.kind == Kind::Intents {
            return self.keep_intents(store, payload);
        }
        let (mut r, mut rows) = (Reader::new(payload, "snapshot chunk"), Vec::new());
        while r.left() > 0 {
            rows.push(read_row(&mut r)?);
        }
        self.check_order(&rows)?;
        for rows in rows.chunk_by(|(_, a), (_, b)| (a.table, a.bucket) == (b.table, b.bucket)) {
            let (table, bucket) = (rows[0].1.table, rows[0].1.bucket);
            let versions: Vec<(&[u8], VersionRef<'_>)> = rows.iter().map(version).collect();
            if !store.load(table, bucket, &versions) {
                let why = format!("a row of table {table}, which is unknown");
                return Err(SnapshotDamage::Corrupt(why));
            }
        }
        self.rows += rows.len() as u64;
        Ok(())
    }

    fn keep_intents(&mut self, store: &Store, payload: Bytes) -> Result<(), SnapshotDamage> {
        let (mut r, mut intents) = (Reader::new(payload, "snapshot chunk"), Vec::new());
        let mut last = self.intents.back().and_then(|chunk| chunk.last()).map(|(at, _)| *at);
        while r.left() > 0 {
            let (at, write) = (LogIndex(r.varint()?), RowWrite::read(&mut r)?);
            if Some(at) < last || at > self.meta.index || store.table(write.table).is_none() {
                let why = format!("an intent at {at} in table {} is not in its place", write.table);
                return Err(SnapshotDamage::Corrupt(why));
            }
            last = Some(at);
            intents.push((at, write));
        }
        self.intents.push_back(intents);
        Ok(())
    }

    /// Every row is behind the one before it: a scan sees to that.
    fn check_order(&mut self, rows: &[(AsOf, RowWrite)]) -> Result<(), SnapshotDamage> {
        let mut last =
            self.last.as_ref().map(|(table, bucket, key)| (*table, *bucket, key.as_slice()));
        for (_, RowWrite { table, bucket, key, .. }) in rows {
            let place = Some((*table, *bucket, &key[..]));
            if place <= last {
                let why = format!("a row of table {table} is not in its place");
                return Err(SnapshotDamage::Corrupt(why));
            }
            last = place;
        }
        self.last = last.map(|(table, bucket, key)| (table, bucket, Key::new(key)));
        Ok(())
    }

    /// Puts up to `budget` of the rows into the indexes, once the last chunk is there, and then a chunk of intents in their
    /// places; `false` if there may be more.
    pub fn fill_indexes(&mut self, store: &mut Store, budget: usize) -> bool {
        if store.fill_loaded(budget) >= budget {
            return false;
        }
        if let Some(intents) = self.intents.pop_front() {
            store.add_intents(intents.iter().map(|(at, write)| (*at, write)));
        }
        self.intents.is_empty()
    }

    /// Everything is loaded: the store has applied the snapshot's index.
    pub fn finish(mut self, store: &mut Store) -> SnapshotMeta {
        while !self.fill_indexes(store, usize::MAX) {}
        store.loaded(self.meta.as_of());
        self.meta
    }
}
