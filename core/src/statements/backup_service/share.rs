//! Serves one replica set's share of a [span](crate::topology::feed::span) of the feed to a live
//! copy.
//!
//! Like the task of an [initial copy](super::copy), a [`ShareTask`] contains its whole read
//! position, so any instance can run it. The copy sends it to the leader that has the changes.

use std::collections::BTreeMap;

use basalt_backup::protocol::{self, CopiedBatch};
use basalt_base::{
    BucketId, SqlError, SqlResult, SqlState, TableId, TierBuckets, Wire, format, wire_struct,
};
use basalt_catalog::catalog::Catalog;
use basalt_cluster::slots::slot_lost;
use basalt_shard::write_buffer::size_of_write;

use super::copy::{batch_bytes, check_batch_size};
use super::stream::{Message, Row, Rows, Shape};
use crate::context::state::InstanceHandle;
use crate::foundations::message::ResponseKind;
use crate::topology::feed::message::FeedRequest;
use crate::topology::feed::reader::is_permanent;
use crate::topology::feed::slots::{call, sync_with_ring, with_ring};
use crate::topology::feed::span::{SpanCursor, SpanShare, UnreadRecords};

/// The unread part of a share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareTask {
    /// The slot that keeps the changes.
    slot: String,
    changes: SpanCursor,
    has_global: bool,
    /// The tables whose changes are sent, as they are defined throughout the span.
    tables: BTreeMap<TableId, (Shape, TierBuckets)>,
}

impl ShareTask {
    /// Returns the task for all of `share`, which was read from `slot` and has the tables of
    /// `catalog`.
    pub fn new(slot: &str, share: SpanShare, catalog: &Catalog) -> ShareTask {
        let tables = share.tables.iter().filter_map(|id| catalog.by_id(*id));
        let tables = (tables.filter(|table| is_permanent(table)))
            .map(|table| (table.id, (Shape::of(table), table.buckets())))
            .collect();
        let SpanShare { changes, has_global, .. } = share;
        ShareTask { slot: slot.to_owned(), changes, has_global, tables }
    }

    /// Returns the stream messages with the next changes, and the task for the rest.
    ///
    /// # Errors
    /// `55000` or `42704` if the slot no longer has the changes, `57P03` if there is no leader, or
    /// as [`check_batch_size`].
    pub async fn run(mut self, instance: &InstanceHandle) -> SqlResult<CopiedBatch> {
        self.check_span(instance).await?;
        let mut by_table: BTreeMap<TableId, Vec<Row>> = BTreeMap::new();
        let (mut unread, mut bytes, limit) = (UnreadRecords::default(), 0, batch_bytes());
        while bytes < limit && self.changes.has_more() {
            for (_, change) in self.changes.next_page(instance, &mut unread).await? {
                let table = change.write.table;
                if self.has_global || change.write.bucket != BucketId::GLOBAL {
                    let written = size_of_write(&change.write);
                    let row = Row::of_change(change.write, &change.previous);
                    bytes += written.max(row.values.len());
                    by_table.entry(table).or_default().push(row);
                }
            }
        }
        let mut out = Vec::with_capacity(bytes + bytes / 4);
        for (table, rows) in by_table {
            let Some(&(shape, buckets)) = self.tables.get(&table) else { continue };
            let message = Message::Rows(Rows { table, shape, buckets, is_fill: false, rows });
            out = format::append_frame(out, |w| message.write(w));
        }
        check_batch_size(out.len())?;
        let is_last = !self.changes.has_more();
        if is_last {
            // A replica set that has lost changes since its survey has invalidated the slot.
            sync_with_ring(instance).await?;
            if with_ring(instance, |ring| ring.slots.get(&self.slot).map(|slot| slot.is_lost))?? {
                return Err(slot_lost(&self.slot));
            }
        }
        Ok(CopiedBatch { rows: out.into(), task: protocol::encode(&self), is_last })
    }

    /// Checks that the replica set has reached the end of the span. A read advances its clock to
    /// that stamp, which a client must not be able to choose.
    async fn check_span(&self, instance: &InstanceHandle) -> SqlResult<()> {
        let SpanCursor { group, through, .. } = self.changes;
        let is_source = || with_ring(instance, |ring| ring.feed_sources().contains(&group));
        if !is_source()? {
            sync_with_ring(instance).await?;
        }
        if is_source()?
            && let ResponseKind::Stamp(clock) = call(instance, group, FeedRequest::Clock).await?
            && through <= clock
        {
            return Ok(());
        }
        let message = "the replica set does not have the requested share of the changes";
        Err(SqlError::new(SqlState::ObjectNotInPrerequisiteState, message))
    }
}

wire_struct!(ShareTask { slot, changes, has_global, tables });
