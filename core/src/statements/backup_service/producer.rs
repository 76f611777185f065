//! Produces a cluster's [stream](super::stream) from its change feed and a copy of its rows.
//!
//! The copy takes no snapshot, pins no bucket and blocks no statement. Pages of the newest rows are
//! inserted between the transactions of the feed:
//!
//! ```text
//!   catalog   T1 T2   page page   T3   page page   T4 T5 │ T6 T7 …
//!                                                        consistent from here on
//! ```
//! A page may already reflect later transactions. Those still follow in the stream, and a change
//! has the whole row, so applying them again is harmless. Once the feed has passed the clocks of
//! all pages, the stream yields exactly the source's state. A table that is truncated or rewritten
//! needs no further pages, because the feed has its new contents.
//!
//! For a live copy, a batch only lists the [shares](super::share) of its changes wherever the feed
//! can be [divided](crate::topology::feed::span).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use basalt_backup::protocol::{self, Batch, Boundary, Copier, CopyAssignment, Read, Share, Start};
use basalt_base::format;
use basalt_base::{GroupId, SqlError, SqlResult, SqlState, TableId, Timestamp, Wire, wire_struct};
use basalt_catalog::catalog::Catalog;
use basalt_catalog::ddl::import::ImportRequest;
use basalt_types::schema::{TableDef, TableRef};

use super::copy::{
    BATCH_BYTES_MAX, CopyTask, Lane, batch_bytes, check_batch_size, follower_address,
};
use super::share::ShareTask;
use super::stream::{Message, Row, Rows, Shape};
use crate::context::state::{InstanceHandle, State};
use crate::foundations::message::ResponseKind;
use crate::services::wait;
use crate::topology::feed::message::FeedRequest;
use crate::topology::feed::position::Position;
use crate::topology::feed::reader::{Change, FeedEvent, FeedReader, FeedScope, is_permanent};
use crate::topology::feed::slots::{IfActive, SlotClient, call, with_ring};
use crate::topology::feed::span::Span;

/// The maximum number of lanes whose rows one batch has.
const BATCH_LANES_MAX: usize = 8;
/// The time after which a batch ends at the next commit. A backlog can take many round trips to
/// fill a batch, and a consumer that times out or loses its connection requests all of it again.
const FILL_TIME: Duration = Duration::from_secs(1);

/// Everything that is needed to continue a stream on any instance.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// The end of the last group that was sent completely.
    stamp: Timestamp,
    /// The fingerprint of the catalog that the consumer has, or `None` if it has none.
    fingerprint: Option<u64>,
    /// The lanes of the copy that may have rows left.
    lanes: Vec<Lane>,
    /// The tables that need no copy, because the feed has their whole contents.
    replaced: BTreeSet<TableId>,
    /// The highest ID of a table to copy.
    last_table: TableId,
    /// A stamp that is at least that of every transaction that the copied rows reflect.
    copy_clock: Timestamp,
    copied_rows: u64,
    expected_rows: u64,
}

impl Cursor {
    /// Returns the start of a copy of the cluster, whose catalog at `stamp` is `catalog`.
    async fn of_copy(
        instance: &InstanceHandle,
        catalog: &Catalog,
        stamp: Timestamp,
    ) -> SqlResult<Cursor> {
        let mut cursor =
            Cursor { stamp, last_table: TableId(catalog.next_oid), ..Cursor::default() };
        let map = instance.borrow().replicas.bucket_map.clone();
        cursor.lanes = Lane::divide(&cursor.tables_to_copy(catalog), &map);
        let count = |group: &GroupId| call(instance, *group, FeedRequest::CountRows);
        for response in wait::join(map.groups().iter().map(count)).await {
            if let ResponseKind::Payload(rows) = response? {
                cursor.expected_rows = cursor.expected_rows.saturating_add(protocol::decode(rows)?);
            }
        }
        Ok(cursor)
    }

    /// Returns the tables of `catalog` that the copy covers, ordered by ID.
    fn tables_to_copy(&self, catalog: &Catalog) -> Vec<TableRef> {
        let mut ids = BTreeSet::new();
        ids.extend(catalog.databases.stored_tables().map(|table| table.id));
        let covered = ids.range(..=self.last_table).filter(|id| !self.replaced.contains(id));
        covered
            .filter_map(|id| catalog.by_id(*id))
            .filter(|table| is_permanent(table))
            .cloned()
            .collect()
    }

    /// Records that the stream has the rows that `task` has returned.
    fn advance(&mut self, task: CopyTask) {
        self.copy_clock = self.copy_clock.max(task.clock);
        self.copied_rows = self.copied_rows.saturating_add(task.copied_rows);
        if let Some(lane) = self.lanes.iter_mut().find(|lane| lane.buckets == task.lane.buckets) {
            *lane = task.lane;
        }
    }
}

/// An open stream. After an error, it must be dropped.
#[derive(Debug)]
pub struct Producer {
    pub reader: FeedReader,
    cursor: Cursor,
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
            return Err(interrupted());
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
        // Copied rows can be newer than the position.
        resumed.iter().try_for_each(|cursor| reader.sent_limit.check(cursor.copy_clock))?;
        let (catalog, stamp) = (reader.catalog().clone(), reader.position().confirmed_stamp());
        let cursor = match resumed {
            Some(cursor) => cursor,
            None if read.from == Start::Copy => {
                Cursor::of_copy(client.instance, &catalog, stamp).await?
            }
            None => Cursor {
                stamp,
                fingerprint: Some(catalog.portable()?.fingerprint()),
                ..Cursor::default()
            },
        };
        let next = (read.from.clone(), 0);
        let mut producer = Producer { reader, cursor, next, open_group: None, out: Vec::new() };
        // A change of the catalog that concerns no rows can have a stamp that the cursor has
        // passed.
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
    pub async fn next_batch(
        &mut self,
        instance: &InstanceHandle,
        copier: &Copier,
    ) -> SqlResult<Batch> {
        let (mut is_current, mut assignments, mut shares) = (false, Vec::new(), Vec::new());
        if let Copier::Client { finished } | Copier::Cluster { finished } = copier
            && !finished.is_empty()
        {
            if !self.out.is_empty() {
                // The stream was opened again, and the rows may not fit its catalog.
                return Err(interrupted());
            }
            for task in finished {
                self.cursor.advance(protocol::decode(task.clone())?);
            }
        } else if self.out.is_empty() {
            let has_caught_up = match self.next_span(instance, copier).await? {
                Some(span) => {
                    let is_current = span.is_current;
                    shares = self.send_span(instance, span);
                    is_current
                }
                None => self.fill(instance).await?,
            };
            if has_caught_up {
                is_current = self.is_consistent();
                assignments = self.copy_rows(instance, copier).await?;
            }
        }
        check_batch_size(self.out.len())?;
        self.reader.sent_limit.raise(instance, self.cursor.copy_clock).await?;
        let clock_errors = with_ring(instance, |ring| ring.slots.clock_errors.clone())?;
        let cursor = &self.cursor;
        let end = self.open_group.is_none().then(|| Boundary {
            cursor: protocol::encode(cursor),
            stamp: cursor.stamp,
            is_consistent: self.is_consistent(),
            is_current,
            copied_rows: cursor.copied_rows,
            expected_rows: cursor.expected_rows,
            clock_errors,
        });
        let part = self.next.1;
        match &end {
            Some(end) => self.next = (Start::After(end.cursor.clone()), 0),
            None => self.next.1 += 1,
        }
        Ok(Batch { changes: std::mem::take(&mut self.out).into(), part, end, assignments, shares })
    }

    fn is_copying(&self) -> bool {
        !self.cursor.lanes.is_empty()
    }

    fn is_consistent(&self) -> bool {
        let has_passed = self.cursor.stamp >= self.cursor.copy_clock;
        !self.is_copying() && has_passed
    }

    /// Returns the next changes as a span, or `None` if the batch must contain them.
    async fn next_span(
        &mut self,
        instance: &InstanceHandle,
        copier: &Copier,
    ) -> SqlResult<Option<Span>> {
        let is_divided = matches!(copier, Copier::Cluster { .. })
            && with_ring(instance, |ring| ring.feed_sources().len() > 1)?;
        if !is_divided {
            return Ok(None);
        }
        if !self.is_consistent() {
            self.reader.skip_wait();
        }
        self.reader.next_span(instance, batch_bytes() as u64).await
    }

    /// Advances the stream to the end of `span`, and returns its shares.
    fn send_span(&mut self, instance: &InstanceHandle, span: Span) -> Vec<Share> {
        assert!(self.open_group.is_none(), "a span begins within a transaction");
        self.cursor.stamp = span.through;
        let shares = span.shares.into_iter().map(|share| {
            let address = leader_address(&instance.borrow(), share.changes.group);
            let number = share.number as u32;
            let task = ShareTask::new(self.reader.slot_name(), share, self.reader.catalog());
            Share { number, address, task: protocol::encode(&task) }
        });
        shares.collect()
    }

    /// Writes the messages of one batch, and returns whether it has caught up with the feed.
    async fn fill(&mut self, instance: &InstanceHandle) -> SqlResult<bool> {
        let (limit, deadline) = (batch_bytes(), instance.borrow().env.now.mono + FILL_TIME);
        // A live copy commits only where a batch ends between two transactions, and would otherwise
        // apply a whole backlog as one. A batch therefore ends at a commit if it is nearly full, or
        // if it completes a transaction of the previous one.
        let enough = if self.open_group.is_some() { 0 } else { limit - limit / 8 };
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
                FeedEvent::Truncate(..) => return Err(SqlError::internal("unexpected feed event")),
                FeedEvent::Commit(_) => {
                    self.cursor.stamp = self.open_group.take().unwrap_or(self.cursor.stamp);
                    let is_late = instance.borrow().env.now.mono >= deadline;
                    if has_schema_change || is_late || self.out.len() >= enough {
                        return Ok(false);
                    }
                }
                FeedEvent::Keepalive(position) => {
                    self.cursor.stamp = position.confirmed_stamp();
                    return Ok(true);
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
        if self.is_copying() && !replaced.is_empty() {
            basalt_runtime::sometimes!("backup: a table is replaced while it is copied");
            self.cursor.replaced.extend(replaced.range(..=self.cursor.last_table));
        }
        if is_forced || previous != self.cursor.fingerprint || !replaced.is_empty() {
            let request = ImportRequest { catalog: Arc::new(catalog), previous, replaced };
            self.send(&Message::Catalog(request));
        }
        Ok(())
    }

    fn send_changes(&mut self, changes: Vec<Change>) {
        let row = |change: &Change| Row::of_change(change.write.clone(), &change.previous);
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

    /// Advances the lanes whose rows are part of the stream, and returns assignments for the
    /// others.
    async fn copy_rows(
        &mut self,
        instance: &InstanceHandle,
        copier: &Copier,
    ) -> SqlResult<Vec<CopyAssignment>> {
        let (mut own, mut assignments) = (Vec::new(), Vec::new());
        if !self.is_copying() {
            return Ok(assignments);
        }
        let tables = self.cursor.tables_to_copy(self.reader.catalog());
        for lane in std::mem::take(&mut self.cursor.lanes) {
            instance.borrow().env.charge_rows(tables.len());
            wait::yield_if_slice_spent(instance).await;
            let Some(task) = lane.next_task(&tables) else { continue };
            // A restore needs a transaction to write all copies of a global table.
            if *copier == Copier::Source || lane.is_global() {
                own.push(task);
            } else {
                let state = instance.borrow();
                let owner =
                    state.replicas.bucket_map.owner(task.position().unwrap_or_default().bucket);
                let address = follower_address(&state, owner)
                    .unwrap_or_else(|| leader_address(&state, owner));
                assignments.push(CopyAssignment { address, task: protocol::encode(&task) });
            }
            self.cursor.lanes.push(lane);
        }
        own.truncate(BATCH_LANES_MAX);
        let size = batch_bytes() / own.len().max(1);
        let results = wait::join(own.iter_mut().map(|task| task.run(instance, size))).await;
        for (task, rows) in own.into_iter().zip(results) {
            let rows = rows?;
            // Pages of very large rows could together exceed the maximum. The next batch fetches
            // the omitted ones again.
            if self.out.len() <= BATCH_BYTES_MAX / 3 {
                self.out.extend(rows);
                self.cursor.advance(task);
            }
        }
        Ok(assignments)
    }
}

/// Returns the `host:port` at which the leader of `group` accepts clients, or an empty string if
/// that is unknown.
pub fn leader_address(state: &State, group: GroupId) -> String {
    let leader = state.replicas.leader_of(group).zip(state.replicas.ring.as_ref());
    let leader = leader.and_then(|(id, ring)| ring.state.instances.get(&id));
    leader.map(|instance| instance.endpoints.pg.clone()).unwrap_or_default()
}

fn interrupted() -> SqlError {
    SqlError::new(SqlState::SerializationFailure, "the stream was interrupted")
}

wire_struct!(Cursor {
    stamp,
    fingerprint,
    lanes,
    replaced,
    last_table,
    copy_clock,
    copied_rows,
    expected_rows
});
