//! Produces a cluster's [stream](super::stream) from its change feed and a copy of its rows.
//!
//! The copy takes no snapshot, pins no bucket and blocks no statement. Pages of the newest rows are
//! inserted between the transactions of the feed:
//!
//! ```text
//!   catalog   T1 T2   page page   T3   page page   T4 T5 │ T6 T7 …
//!                                                        consistent from here on
//! ```
//! A page may already reflect later transactions. Those still follow in the stream, and a change has
//! the whole row, so applying them again is harmless. Once the feed has passed the clocks of all
//! pages, the stream yields exactly the source's state. A table that is truncated or rewritten needs
//! no further pages, because the feed has its new contents.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use basalt_backup::protocol::{self, Batch, Boundary, Read, Start};
use basalt_base::format;
use basalt_base::limits::FORWARDED_BYTES_MAX;
use basalt_base::{BucketId, SqlError, SqlResult, SqlState, TableId, Timestamp, Wire, wire_struct};
use basalt_catalog::ddl::import::ImportRequest;
use basalt_shard::feed::Previous;
use basalt_types::RowWrite;
use basalt_types::schema::{TableDef, TableRef};

use super::message::{CopyPosition, FeedRequest};
use super::position::{Position, group_end};
use super::reader::{Change, FeedEvent, FeedReader, FeedScope, is_permanent};
use super::slots::{IfActive, SlotClient, call};
use super::stream::{Message, Row, Rows, Shape};
use crate::rpc::message::ResponseKind;
use crate::state::InstanceHandle;
use crate::wait;

/// The size in bytes at which a batch ends, of changes and again of copied rows.
const BATCH_BYTES: usize = 1 << 20;
/// The maximum size of a batch in bytes (54000), which a restore must send in one statement. It
/// leaves room for the largest catalog after [`BATCH_BYTES`] of other messages.
const BATCH_BYTES_MAX: usize = FORWARDED_BYTES_MAX - (4 << 20);
/// The time after which a batch takes no further pages.
const COPY_TIME: Duration = Duration::from_millis(500);
/// The maximum number of bucket ranges of a table that are copied concurrently.
const RANGES_MAX: usize = 8;

/// Everything that is needed to continue a stream on any instance.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Cursor {
    /// The end of the last group that was sent completely.
    stamp: Timestamp,
    /// The fingerprint of the catalog that the consumer has, or `None` if it has none.
    fingerprint: Option<u64>,
    /// The table that is being copied or was copied last. Tables are copied in the order of their IDs.
    table: TableId,
    /// The parts of `table` that remain to be copied.
    ranges: Vec<BucketRange>,
    /// The highest ID of a table to copy.
    last_table: TableId,
    /// A stamp that is at least that of every transaction that the copied rows reflect.
    copy_clock: Timestamp,
    copied_rows: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct BucketRange {
    from: CopyPosition,
    last: BucketId,
}

/// An open stream. After an error, it must be dropped.
#[derive(Debug)]
pub struct Producer {
    pub reader: FeedReader,
    cursor: Cursor,
    /// The tables after `cursor.table` that remain to be copied, last first.
    tables: Vec<TableId>,
    /// The `from` and `part` of the request that continues the stream.
    next: (Start, u32),
    /// The stamp of the group that the last batch has left unfinished.
    open_group: Option<Timestamp>,
    /// The messages for the next batch.
    out: Vec<u8>,
}

impl Producer {
    /// Opens the stream that `read` asks for, and takes over its slot.
    ///
    /// # Errors
    /// `40001` unless it starts at a boundary, `55000` if the slot has advanced beyond that, or as
    /// [`FeedReader::open`].
    pub async fn open(client: SlotClient<'_>, read: &Read) -> SqlResult<Producer> {
        if read.part > 0 {
            return Err(SqlError::new(
                SqlState::SerializationFailure,
                "the stream was interrupted",
            ));
        }
        let resumed: Option<Cursor> = match &read.from {
            Start::After(cursor) => Some(protocol::decode(cursor.clone())?),
            Start::Copy | Start::Changes => None,
        };
        let from = resumed.as_ref().map(|cursor| Position::after_group(cursor.stamp));
        let (scope, if_active) = (FeedScope::Storage, IfActive::TakeOver);
        let reader =
            FeedReader::open(client, &read.slot, from.unwrap_or_default(), scope, if_active)
                .await?;
        if from.is_some_and(|from| from != reader.position()) {
            let message = format!(
                "replication slot \"{}\" is not at the position of its consumer",
                read.slot
            );
            return Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message)
                .with_detail(
                    "The slot was advanced by another client, or dropped and created again.",
                ));
        }
        let (catalog, stamp) = (reader.catalog().clone(), reader.position().confirmed_stamp());
        let cursor = match resumed {
            Some(cursor) => cursor,
            None if read.from == Start::Copy => {
                Cursor { stamp, last_table: TableId(catalog.next_oid), ..Cursor::default() }
            }
            None => Cursor {
                stamp,
                fingerprint: Some(catalog.portable()?.fingerprint()),
                ..Cursor::default()
            },
        };
        let stored = catalog.databases.stored_tables().map(|table| table.id);
        let remaining =
            BTreeSet::from_iter(stored.filter(|id| *id > cursor.table && *id <= cursor.last_table));
        let (tables, next) = (remaining.into_iter().rev().collect(), (read.from.clone(), 0));
        let mut producer =
            Producer { reader, cursor, tables, next, open_group: None, out: Vec::new() };
        // A change of the catalog that concerns no rows can have a stamp that the cursor has passed.
        producer.send_catalog(BTreeSet::new(), from.is_none())?;
        Ok(producer)
    }

    /// Returns whether `read` asks for the batch after the last one.
    pub fn continues_with(&self, read: &Read) -> bool {
        self.next.0 == read.from && self.next.1 == read.part
    }

    /// Appends `message` to the batch as a frame.
    fn send(&mut self, message: &Message) {
        self.out = format::append_frame(std::mem::take(&mut self.out), |w| message.write(w));
    }

    /// Returns the next batch, which on an idle cluster takes about half a second.
    ///
    /// # Errors
    /// `54000` if the batch is too large to be restored.
    pub async fn next_batch(&mut self, instance: &InstanceHandle) -> SqlResult<Batch> {
        let is_current = self.out.is_empty() && self.fill(instance).await?;
        let bytes = self.out.len();
        if bytes > BATCH_BYTES_MAX {
            let message =
                format!("batch of {bytes} bytes exceeds the maximum of {BATCH_BYTES_MAX}");
            return Err(SqlError::new(SqlState::ProgramLimitExceeded, message)
                .with_hint("Shorten the largest rows, and then start a new backup or copy."));
        }
        let cursor = &self.cursor;
        let end = self.open_group.is_none().then(|| Boundary {
            cursor: protocol::encode(cursor),
            stamp: cursor.stamp,
            is_consistent: self.is_consistent(),
            is_current,
            copied_rows: cursor.copied_rows,
        });
        let part = self.next.1;
        match &end {
            Some(end) => self.next = (Start::After(end.cursor.clone()), 0),
            None => self.next.1 += 1,
        }
        Ok(Batch { changes: std::mem::take(&mut self.out).into(), part, end })
    }

    fn is_copying(&self) -> bool {
        !self.tables.is_empty() || !self.cursor.ranges.is_empty()
    }

    fn is_consistent(&self) -> bool {
        let has_passed = self.cursor.stamp >= self.cursor.copy_clock;
        !self.is_copying() && has_passed
    }

    /// Writes the messages of one batch, and returns whether there is nothing more to send for now.
    async fn fill(&mut self, instance: &InstanceHandle) -> SqlResult<bool> {
        let limit = if basalt_runtime::buggify!("feed: tiny batches") { 100 } else { BATCH_BYTES };
        if let Some(stamp) = self.open_group {
            self.send(&Message::Transaction(stamp));
        }
        // The consumer holds table locks until it has applied a batch with a schema change.
        let mut has_schema_change = false;
        loop {
            if !self.is_consistent() {
                self.reader.skip_wait();
            }
            match self.reader.next(instance).await? {
                FeedEvent::Begin(group) => {
                    let stamp = *self.open_group.insert(group.commit_end().confirmed_stamp());
                    self.send(&Message::Transaction(stamp));
                }
                FeedEvent::Catalog { replaced } => {
                    self.send_catalog(replaced.into_iter().collect(), false)?;
                    has_schema_change = true;
                }
                FeedEvent::Changes(changes) => self.send_changes(changes),
                FeedEvent::Truncate(_) => return Err(SqlError::internal("unexpected feed event")),
                FeedEvent::Commit(_) => {
                    self.cursor.stamp = self.open_group.take().unwrap_or(self.cursor.stamp);
                    if has_schema_change {
                        return Ok(false);
                    }
                }
                FeedEvent::Keepalive(position) => {
                    self.cursor.stamp = position.confirmed_stamp();
                    let is_current = self.is_consistent();
                    return self
                        .copy_rows(instance, self.out.len() + limit)
                        .await
                        .map(|()| is_current);
                }
            }
            if self.out.len() >= limit {
                return Ok(false);
            }
        }
    }

    /// Sends the reader's catalog, unless the consumer has it and `is_forced` is false.
    fn send_catalog(&mut self, replaced: BTreeSet<TableId>, is_forced: bool) -> SqlResult<()> {
        let catalog = self.reader.catalog().portable()?;
        let previous = self.cursor.fingerprint.replace(catalog.fingerprint());
        // The feed has the whole contents of a replaced table.
        self.tables.retain(|table| !replaced.contains(table));
        if replaced.contains(&self.cursor.table) {
            basalt_runtime::sometimes!("backup: a table is replaced while it is copied");
            self.cursor.ranges.clear();
        }
        if is_forced || previous != self.cursor.fingerprint || !replaced.is_empty() {
            let request = ImportRequest { catalog: Arc::new(catalog), previous, replaced };
            self.send(&Message::Catalog(request));
        }
        Ok(())
    }

    fn send_changes(&mut self, changes: Vec<Change>) {
        let row = |Change { write, previous, .. }: &Change| match (&write.row, previous) {
            (None, Previous::Row(old)) => Row { values: old.clone(), ..row_of(write.clone()) },
            _ => row_of(write.clone()),
        };
        for run in changes.chunk_by(|a, b| (a.table.id, a.is_fill) == (b.table.id, b.is_fill)) {
            self.send_rows(&run[0].table, run[0].is_fill, run.iter().map(row).collect());
        }
    }

    fn send_rows(&mut self, table: &TableDef, is_fill: bool, rows: Vec<Row>) {
        if !rows.is_empty() {
            let (shape, buckets) = (Shape::of(table), table.buckets());
            self.send(&Message::Rows(Rows { table: table.id, shape, buckets, is_fill, rows }));
        }
    }

    /// Sends pages of existing rows until the batch has `size` bytes, or until the feed must catch up
    /// with a schema change or the bucket map with a migration.
    async fn copy_rows(&mut self, instance: &InstanceHandle, size: usize) -> SqlResult<()> {
        let end = instance.borrow().now.mono + COPY_TIME;
        while self.out.len() < size
            && instance.borrow().now.mono < end
            && let Some(table) = self.table_to_copy(instance)
        {
            let map = instance.borrow().bucket_map.clone();
            let fetch = |BucketRange { from, last }: BucketRange| {
                let owner = map.owner(from.bucket);
                call(
                    instance,
                    owner,
                    FeedRequest::Copy { table: table.id, version: table.version, from, last },
                )
            };
            let ranges = std::mem::take(&mut self.cursor.ranges);
            let pages = wait::join(ranges.iter().cloned().map(fetch)).await;
            let mut must_wait = false;
            for (range, page) in ranges.into_iter().zip(pages) {
                let next = match page {
                    // Pages of very large rows could together exceed the maximum. The next batch
                    // fetches this one again.
                    Ok(_) if self.out.len() > BATCH_BYTES_MAX / 3 => Some(range.from),
                    Ok(ResponseKind::CopiedRows(page)) => {
                        instance.borrow().charge_rows(page.rows.len());
                        self.cursor.copy_clock = self.cursor.copy_clock.max(group_end(page.clock));
                        self.cursor.copied_rows += page.rows.len() as u64;
                        self.send_rows(&table, false, page.rows.into_iter().map(row_of).collect());
                        page.next
                    }
                    Ok(_) => return Err(SqlError::internal("unexpected response type")),
                    Err(error) if error.is_table_changed() || error.is_bucket_not_owned() => {
                        must_wait = true;
                        Some(range.from)
                    }
                    Err(error) => return Err(error),
                };
                self.cursor.ranges.extend(next.map(|from| BucketRange { from, last: range.last }));
                wait::yield_if_slice_spent(instance).await;
            }
            if must_wait {
                basalt_runtime::sometimes!(
                    "backup: the copy waits for a schema change or a migration"
                );
                wait::pause(instance).await;
                break;
            }
        }
        Ok(())
    }

    /// Returns the table that has ranges to copy, after moving on to the next one if necessary.
    fn table_to_copy(&mut self, instance: &InstanceHandle) -> Option<TableRef> {
        let (cursor, catalog) = (&mut self.cursor, self.reader.catalog());
        let find = |id| catalog.by_id(id).filter(|table| is_permanent(table)).cloned();
        if let Some(table) = find(cursor.table).filter(|_| !cursor.ranges.is_empty()) {
            return Some(table);
        }
        cursor.ranges.clear();
        let table = std::iter::from_fn(|| self.tables.pop()).find_map(find)?;
        let buckets: Vec<BucketId> = match table.is_global() {
            true => vec![BucketId::GLOBAL],
            false => table.buckets().ids().collect(),
        };
        let count =
            instance.borrow().bucket_map.groups_in(table.buckets()).len().clamp(1, RANGES_MAX);
        let range = |ids: &[BucketId]| {
            let from = CopyPosition { bucket: ids[0], ..CopyPosition::default() };
            BucketRange { from, last: ids[ids.len() - 1] }
        };
        cursor.table = table.id;
        cursor.ranges = buckets.chunks(buckets.len().div_ceil(count)).map(range).collect();
        Some(table)
    }
}

fn row_of(RowWrite { bucket, key, row, .. }: RowWrite) -> Row {
    Row { bucket, key, is_delete: row.is_none(), values: row.unwrap_or_default() }
}

wire_struct!(Cursor { stamp, fingerprint, table, ranges, last_table, copy_clock, copied_rows });
wire_struct!(BucketRange { from, last });
